"""Protects the database behind a cache with a circuit breaker and a limit on concurrent calls."""

from __future__ import annotations

import asyncio
import socket
from collections import Counter, OrderedDict
from collections.abc import Callable
from typing import Final

from holdfast._shared.logged_errors import logged_error
from holdfast.patterns._errors import CircuitOpenError
from holdfast.patterns._loading.settings import WAIT_S, Settings

BYPASSING_MAX: Final = 32
"""The limit on concurrent loads that bypass the cache, if `concurrency` is None.

Other loads are then unlimited, and a load that times out waiting for a slot runs anyway.
"""
_FAILURE_NAMES: Final = frozenset({
    "OperationalError", "InterfaceError",  # the drivers of PEP 249, and the ORMs above them
    "PostgresConnectionError", "OperatorInterventionError", "InsufficientResourcesError",  # asyncpg
    "ConnectionError", "ConnectionFailure", "ClientConnectionError", "NetworkError",  # other clients
    "TimeoutError", "Timeout", "TimeoutException",
})  # fmt: skip


def is_failure(error: BaseException, settings: Settings) -> bool:
    """Returns whether an exception means that the database failed, rather than being a result or a bug."""
    if isinstance(error, settings.passes):
        return False
    if isinstance(error, (socket.gaierror, *settings.failures)):
        return True
    if isinstance(error, BaseExceptionGroup):
        return any(is_failure(each, settings) for each in error.exceptions)
    return any(kind.__name__ in _FAILURE_NAMES for kind in type(error).__mro__)


class Slots:
    """Limits concurrent calls. Unlike a semaphore, it tracks its holders, so `release` is always safe."""

    def __init__(self, settings: Settings) -> None:
        self.wait_s = settings.timeout_s or WAIT_S
        self._is_for_all = settings.concurrency is not None
        self._most = settings.concurrency or BYPASSING_MAX
        self._holders: set[object] = set()
        self._waiting: OrderedDict[object, asyncio.Future[None]] = OrderedDict()

    @property
    def are_taken(self) -> bool:
        return len(self._holders) >= self._most

    async def acquire(self, holder: object, *, is_bypassing: bool = False) -> bool:
        """Acquires a slot, or returns False on timeout. The caller must call `release` in every case."""
        if not (self._is_for_all or is_bypassing):
            return True
        if not self.are_taken:
            self._holders.add(holder)
            return True
        self._waiting[holder] = admitted = asyncio.get_running_loop().create_future()
        await asyncio.wait([admitted], timeout=self.wait_s)
        return admitted.done() or not self._is_for_all

    def let_in(self, holder: object) -> None:
        """Gives a concurrency slot to a waiting caller, even if that exceeds the limit."""
        if holder in self._waiting:
            self._holders.add(holder)
            self._waiting.pop(holder).set_result(None)

    def release(self, holder: object) -> None:
        self._waiting.pop(holder, None)
        self._holders.discard(holder)
        while self._waiting and not self.are_taken:
            self.let_in(next(iter(self._waiting)))


class Source:
    """The circuit breaker and concurrency limit for a cache's database.

    The breaker opens for all keys when loads of `breaker_failures` different keys have failed in a row. It
    opens for a single key when that key has failed as often, so that one bad row does not stop the others.
    While it is open, one probe passes per pause, and a success closes it.
    """

    def __init__(self, clock_ms: Callable[[], float], settings: Settings) -> None:
        self.slots = Slots(settings)
        self._clock_ms, self._settings = clock_ms, settings
        self._failures_max = settings.breaker_failures
        self._pause_ms = settings.breaker_pause_ms
        self._failed: Counter[bytes] = Counter()
        self._last = ""
        self._probe_at = 0.0

    def _is_open(self, key: bytes) -> bool:
        return max(len(self._failed), self._failed[key]) >= self._failures_max

    def refusal(self, key: bytes) -> CircuitOpenError | None:
        """Returns the error to raise if the breaker is open for the key, or None. Any thread may call it."""
        left_s = (self._probe_at - self._clock_ms()) / 1000
        if key in self._failed and len(self._failed) >= self._failures_max:
            left_s += self._pause_ms / 2000  # or one bad key could take every probe
        if left_s <= 0 or not self._is_open(key):
            return None
        name = self._settings.logged(key)
        return CircuitOpenError(
            f"{name} is not loaded for another {left_s:.1f} s; the last failure: {self._last}"
        )

    def admit(self, key: bytes) -> None:
        """Lets a load through the breaker, or raises CircuitOpenError. Call it just before the load."""
        if refusal := self.refusal(key):
            raise refusal
        if self._is_open(key):
            self._probe_at = self._clock_ms() + self._pause_ms

    def succeeded(self) -> None:
        self._failed.clear()

    def failed(self, key: bytes, error: BaseException) -> None:
        if not self._is_open(key):
            self._failed[key] += 1
            self._probe_at = self._clock_ms() + self._pause_ms
        self._last = logged_error(error)
