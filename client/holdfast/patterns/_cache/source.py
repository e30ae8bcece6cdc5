"""Protects the database behind a cache with a circuit breaker, a concurrency limit and a timeout."""

from __future__ import annotations

import asyncio
import contextvars
from collections import Counter
from collections.abc import Callable
from typing import Any

from holdfast._shared.threads import Threads
from holdfast.patterns._errors import BadValueError, CircuitOpenError, LoadError, LoadTimeoutError

_loading: contextvars.ContextVar[tuple[Source, ...]] = contextvars.ContextVar("loading", default=())
"""The sources whose `load` or `store` has called the current code."""


class Source:
    """The breaker opens for all keys when loads of `failures` different keys have failed in a row.

    It opens for one key when that key has failed this often, so one bad row does not stop the others.
    While it is open, one probe passes in each pause. A success closes it.
    """

    def __init__(
        self,
        clock_ms: Callable[[], float],
        concurrency: int,
        timeout_ms: int,
        failures: int,
        pause_ms: int,
        passes: tuple[type[Exception], ...],
    ) -> None:
        self._passes = passes
        self.threads = Threads()
        self.slots = asyncio.Semaphore(concurrency)
        self.timeout_s = timeout_ms / 1000
        self._clock_ms = clock_ms
        self._failures_max = failures
        self._pause_ms = pause_ms
        self._failed: Counter[bytes] = Counter()
        self._last = ""
        self._probe_at = 0.0

    def _is_open(self, key: bytes) -> bool:
        return max(len(self._failed), self._failed[key]) >= self._failures_max

    def refusal(self, key: bytes) -> CircuitOpenError | None:
        """The error to raise if the breaker is open for the key; otherwise None."""
        left_s = (self._probe_at - self._clock_ms()) / 1000
        if key in self._failed and len(self._failed) >= self._failures_max:
            left_s += self._pause_ms / 2000  # or one bad key could take every probe
        if left_s <= 0 or not self._is_open(key):
            return None
        return CircuitOpenError(
            f"{key!r} is not loaded for another {left_s:.1f} s; the last failure: {self._last}"
        )

    def lend_slot(self) -> None:
        """Lets nested loads use the slot of the current task. Otherwise they could wait for it for ever."""
        _loading.set((*_loading.get(), self))

    async def load(
        self, key: bytes, function: Callable[[], Any], encode: Callable[[Any], bytes]
    ) -> bytes | Exception:
        """Returns the encoded value, or an exception in `passes`. Needs its own task. Raises LoadError."""
        slots = asyncio.Semaphore() if self in _loading.get() else self.slots
        self.lend_slot()
        try:
            async with asyncio.timeout(self.timeout_s):
                await slots.acquire()
        except TimeoutError:
            message = f"the load of {key!r} waited {self.timeout_s:g} s for others: see `concurrency`"
            raise self._failure(key, LoadTimeoutError(message)) from None
        if refusal := self.refusal(key):
            slots.release()
            raise refusal
        if self._is_open(key):
            self._probe_at = self._clock_ms() + self._pause_ms
        try:
            async with asyncio.timeout(self.timeout_s) as limit:
                value = await self.threads.call(function, slots.release)
        except (Exception, asyncio.CancelledError) as problem:
            if (task := asyncio.current_task()) and task.cancelling():
                raise
            if limit.expired():
                late = LoadTimeoutError(f"the load of {key!r} took more than {self.timeout_s:g} s")
                raise self._failure(key, late) from None
            if isinstance(problem, self._passes):
                self._failed.clear()
                return problem
            raise self._failure(key, LoadError(f"the load of {key!r} raised {problem!r}")) from problem
        try:
            data = encode(value)
        except BadValueError as problem:
            self._failure(key, problem)
            raise
        self._failed.clear()
        return data

    def _failure(self, key: bytes, problem: LoadError) -> LoadError:
        if not self._is_open(key):
            self._failed[key] += 1
            self._probe_at = self._clock_ms() + self._pause_ms
        self._last = str(problem)
        return problem
