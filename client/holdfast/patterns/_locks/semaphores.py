"""The public lock and semaphore classes. `holds.py` acquires and releases them."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, Never, NoReturn

from holdfast._shared.protocol.argument_types import invalid
from holdfast.patterns._arguments import Seconds, count, duration_ms, name_of
from holdfast.patterns._locks.awaited import must_be_awaited
from holdfast.patterns._locks.claims import Permits
from holdfast.patterns._locks.holds import Hold, misuse
from holdfast.patterns._outages.callers import AnyClient, caller_of, check_client, run_blocking

TTL_MS_MIN: Final = 500
PERMITS_MAX: Final = 1000


class _Semaphore:
    """The shared implementation of `Semaphore` and `BlockingSemaphore`."""

    _blocks = False

    def __init__(self, client: AnyClient, name: str | bytes, permits: int, *, ttl: Seconds = 10) -> None:
        check_client(client, blocks=self._blocks)
        if ttl is None:
            raise invalid(
                "ttl",
                "must not be None, or a holder that dies would keep the lock for ever. It does not limit"
                " the work: a live holder renews it",
            )
        self._client, raw = client, name_of(name, "name")
        keys = self._keys_of(raw, count(permits, "permits", PERMITS_MAX))
        self._permits = Permits(raw, keys, duration_ms(ttl, "ttl", TTL_MS_MIN))

    def _keys_of(self, name: bytes, permits: int) -> list[bytes]:
        return [b"%b/%d" % (name, number) for number in range(permits)]

    def hold(self, *mistaken: Never, wait: Seconds | None = 30) -> Hold:
        """Returns a context manager or decorator that holds the lock or a permit. It is not reentrant.

        As a context manager, it yields a `Lease`.

        Args:
            *mistaken: Do not pass this. It detects `@lock.hold` written without parentheses.
            wait: How many seconds to wait for the lock. Pass 0 to try once, or None to wait indefinitely.

        Raises:
            LockTimeoutError: The lock did not become free in time.
            LeaseLostError: The lock was lost while it was held. Async code is cancelled when that happens. A
                thread cannot be cancelled, so it should call `lease.check()` between steps.
            NamespaceEvictsError: The namespace evicts keys.
        """
        if mistaken:
            raise misuse("`hold` takes only `wait=`: write `@lock.hold()` or `lock.hold(wait=5)`")
        wait_s = math.inf if wait is None else duration_ms(wait, "wait", 0) / 1000
        return Hold(self._client, self._permits, wait_s, may_block=self._blocks)

    async def _locked(self) -> bool:
        caller = caller_of(self._client, blocks=self._blocks)
        return all(await caller.run(self._permits.read(caller.cluster.client)))

    if not TYPE_CHECKING:  # hidden, so that type checkers report these mistakes too

        def _needs_hold(self, *_: object) -> NoReturn:
            block = "with" if self._blocks else "async with"
            raise misuse(f"`.hold()` is missing: write `{block} lock.hold():` or `@lock.hold()`")

        __call__ = __enter__ = __exit__ = __aenter__ = __aexit__ = _needs_hold


class Semaphore(_Semaphore):
    """A distributed semaphore with at most `permits` holders at a time. Waiters are served in any order.

    ```python
    async with Semaphore(client, "exports", permits=3).hold():
        await export()
    ```

    Args:
        client: A client of a namespace that never evicts, or a function that returns one for the current
            process.
        name: The semaphore's name. Its permits are the keys `NAME/0`, `NAME/1` and so on.
        permits: The number of permits, from 1 to 1000. All processes must use the same number.
        ttl: How many seconds after its holder dies a permit becomes free. A live holder keeps renewing it.
    """

    @must_be_awaited
    async def locked(self) -> bool:
        """Returns whether the lock, or every permit, is held by any process. This can change at any time."""
        return await self._locked()


class BlockingSemaphore(_Semaphore):
    """The blocking form of `Semaphore`, with the same arguments. Threads and async code may share it."""

    _blocks = True

    def locked(self) -> bool:
        """Returns whether the lock, or every permit, is held by any process. This can change at any time."""
        return run_blocking(self._locked())


class _Lock(_Semaphore):
    def __init__(self, client: AnyClient, name: str | bytes, *, ttl: Seconds = 10) -> None:
        super().__init__(client, name, 1, ttl=ttl)

    def _keys_of(self, name: bytes, permits: int) -> list[bytes]:
        return [name] * permits


class Lock(_Lock, Semaphore):
    """A distributed lock with one holder at a time across all processes.

    ```python
    async with Lock(client, "job/7/lock").hold() as lease:
        await client.txn([lease.fence], [Step.put("job/7/state", "done")])
    ```

    This fenced transaction needs a namespace created with `--unit 2`, so that a split cannot separate its
    keys.

    Args:
        client: A client of a namespace that never evicts, or a function that returns one for the current
            process.
        name: The lock's key.
        ttl: How many seconds after its holder dies the lock becomes free. A live holder keeps renewing it.
    """


class BlockingLock(_Lock, BlockingSemaphore):
    """The blocking form of `Lock`, with the same arguments. Threads and async code may share it."""
