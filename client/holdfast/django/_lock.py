"""Implements `cache.lock`, which has the interface of redis-py's lock, with `holdfast.patterns`."""

from __future__ import annotations

import inspect
import math
import sys
import threading
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, Final, Self

from holdfast._process.home_loop import running_loop
from holdfast._shared.logged_keys import logged_key
from holdfast._shared.protocol.argument_types import real
from holdfast.blocking import BlockingClient
from holdfast.django._values import in_django_thread
from holdfast.patterns import LeaseLostError, LockTimeoutError, PatternError
from holdfast.patterns._arguments import duration_ms
from holdfast.patterns._locks.blocks import ThreadBlock
from holdfast.patterns._locks.claims import Permits
from holdfast.patterns._locks.holds import B, F, Hold
from holdfast.patterns._locks.leases import Lease, check_never_evicts
from holdfast.patterns._outages.callers import caller_of, run_blocking

try:  # a program that came from Redis catches these
    from redis.exceptions import LockError as RedisLockError
    from redis.exceptions import LockNotOwnedError as RedisNotOwnedError
except ImportError:
    RedisLockError = type("LockError", (ValueError,), {})  # type: ignore[misc, assignment]
    RedisNotOwnedError = type("LockNotOwnedError", (RedisLockError,), {})  # type: ignore[misc, assignment]

RENEWED_MS: Final = 10_000  # without a `timeout`, a lock is free this long after its holder has died


class LockError(PatternError, RedisLockError):
    """The operation is not valid in the lock's current state."""


class NotFreeError(LockTimeoutError, LockError):
    """A `with` statement could not acquire the lock."""


class NotOwnedError(LeaseLostError, LockError, RedisNotOwnedError):
    """The lock has expired."""


class _HoldPerCall(Hold):
    """A lock decorator that computes the lock's name on every acquisition."""

    def __init__(self, client: BlockingClient, make_permits: Callable[[], Permits], wait_s: float) -> None:
        super().__init__(client, Permits(b"", [], 0), wait_s, may_block=True)
        self._blocking_client, self._make_permits = client, make_permits

    def _again(self) -> Hold:
        return _HoldPerCall(self._blocking_client, self._make_permits, self._wait_s)

    def _new_block(self, kind: type[B]) -> B:
        if kind is ThreadBlock:
            self._permits = self._make_permits()
        return super()._new_block(kind)

    async def __aenter__(self) -> Lease:
        self._permits = await in_django_thread(self._make_permits)
        return await super().__aenter__()


class Lock:
    """The lock returned by `HoldfastCache.lock`. While held, it also has the attributes of its `Lease`.

    `name` is a function if it depends on the application's code, and so perhaps on the request's tenant. The
    function is called right away, except on an event loop: there it is called at the lock's first use.
    """

    def __init__(
        self,
        client: BlockingClient,
        name: bytes | Callable[[], bytes],
        timeout: float | None,
        *,
        blocking: bool,
        blocking_timeout: float | None,
        thread_local: bool,
    ) -> None:
        self.timeout, self.blocking = timeout, blocking
        self.blocking_timeout, self._client = blocking_timeout, client
        self._ttl_ms = duration_ms(timeout, "timeout") if timeout else RENEWED_MS
        self._local = threading.local() if thread_local else SimpleNamespace()
        self._given_name = name
        self._name = name() if callable(name) and not running_loop() else name
        self._hold: Hold | None = None
        self._default_wait_s = self._wait_s(None, None)

    @property
    def name(self) -> bytes:
        """The lock's key in the cluster."""
        if callable(self._name):
            self._name = self._name()
        return self._name

    def _permits(self, name: bytes) -> Permits:
        return Permits(name, [name], self._ttl_ms, is_renewed=not self.timeout)

    def _wait_s(self, blocking: bool | None, limit: float | None) -> float:
        limit = self.blocking_timeout if limit is None else limit
        if not (self.blocking if blocking is None else blocking):
            return 0
        return math.inf if limit is None else duration_ms(limit, "blocking_timeout", 0) / 1000

    def acquire(
        self, sleep: float | None = None, blocking: bool | None = None, blocking_timeout: float | None = None
    ) -> bool:
        """Tries to acquire the lock, and returns whether it did. Raises HoldfastError during an outage."""
        del sleep
        try:
            self._acquire(self._wait_s(blocking, blocking_timeout), in_generator=False)
        except NotFreeError:
            return False
        return True

    def _acquire(self, wait_s: float, *, in_generator: bool) -> None:
        block = ThreadBlock(caller_of(self._client, blocks=True), self._permits(self.name))
        try:
            block.enter(wait_s, in_generator=in_generator)
        except LockTimeoutError as error:
            raise NotFreeError(str(error)) from None
        self._local.block = block

    def release(self) -> None:
        """Releases the lock. Raises LockError if the caller does not hold it."""
        self._leave(None)

    def _leave(self, error: BaseException | None) -> None:
        if (block := vars(self._local).pop("block", None)) is None:
            raise LockError(f"{logged_key(self.name)} is not released: this thread has not acquired it")
        try:
            block.leave(error)
        except LeaseLostError as lost:
            raise NotOwnedError(str(lost)) from None

    def _lease(self) -> Lease | None:
        block: ThreadBlock | None = getattr(self._local, "block", None)
        return block.claim.lease if block else None

    def locked(self) -> bool:
        """Returns whether anyone holds the lock."""
        self._client.run(check_never_evicts)
        return bool(self._client.get(self.name))

    def owned(self) -> bool:
        """Returns whether the caller holds the lock."""
        return (lease := self._lease()) is not None and lease.is_held

    def extend(self, additional_time: float, replace_ttl: bool = False) -> bool:
        """Adds seconds to the lock's remaining time, or with `replace_ttl` replaces that time.

        Raises LockError if the lock is not held or has no `timeout`.
        """
        if (lease := self._lease()) is None or not self.timeout:
            name = logged_key(self.name)
            raise LockError(f"{name} is not extended: it must be acquired, and have a `timeout`")
        seconds = real(additional_time, "additional_time") + (0 if replace_ttl else max(0, lease._left_s()))
        ttl_ms = duration_ms(seconds, "additional_time") if lease.is_held else 0
        if not (ttl_ms and run_blocking(caller_of(self._client, blocks=True).run(lease._restart(ttl_ms)))):
            raise NotOwnedError(f"{logged_key(self.name)} is not extended: it has expired")
        return True

    def reacquire(self) -> bool:
        """Restarts the lock's `timeout`. Raises LockError if the lock is not held or has no `timeout`."""
        return self.extend(self.timeout or 0, replace_ttl=True)

    def __enter__(self) -> Self:
        in_generator = bool(sys._getframe(1).f_code.co_flags & inspect.CO_GENERATOR)
        self._acquire(self._wait_s(None, None), in_generator=in_generator)
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._leave(error)

    async def __aenter__(self) -> Lease:
        name = await in_django_thread(lambda: self.name) if callable(self._name) else self._name
        self._hold = self._hold or self._hold_of(name)
        return await self._hold.__aenter__()

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        assert self._hold is not None
        await self._hold.__aexit__(kind, error, trace)

    def _hold_of(self, name: bytes) -> Hold:
        return Hold(self._client, self._permits(name), self._default_wait_s, may_block=True)

    def __call__(self, function: F) -> F:
        """Decorates a function to run under the lock.

        A name that depends on application code is computed for each call, because calls come from different
        requests.
        """
        make_name = self._given_name
        if not callable(make_name):
            return self._hold_of(make_name)(function)
        return _HoldPerCall(self._client, lambda: self._permits(make_name()), self._default_wait_s)(function)

    def __getattr__(self, name: str) -> Any:
        if name == "is_held":
            return self.owned()
        if name in {"token", "fence", "check"} and (lease := self._lease()):
            return getattr(lease, name)
        raise AttributeError(f"this lock has no {name!r}")
