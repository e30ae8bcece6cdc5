"""Distributes the operations of an open loop: each is due at a fixed time, and a free caller starts it then.

A caller that becomes free takes an overdue operation, or waits. One timer, for the next due time, serves all
waiting callers.

Latency counts from the due time, except that a late timer is not the cluster's fault: for a caller that
waited, latency counts from at most TIMER_S after the due time.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol

# Resolution of the event loop's timers.
TIMER_S: Final = 0.001
# An operation that was due before the end of the run may still start up to this long after that end.
GRACE_S: Final = 0.02


class Pace(NamedTuple):
    """The evenly spaced times, from `start`, at which a fixed-rate load's operations are due.

    `phase` is an offset, as a fraction of an interval, that interleaves the processes of a benchmark.
    """

    start: float
    rate: float
    phase: float = 0.0

    def due(self, number: int) -> float:
        """Returns the due time of an operation, numbered from 0."""
        return self.start + (number + self.phase) / self.rate

    def due_before(self, end: float) -> int:
        """Returns the number of operations that are due before `end`."""
        return max(math.ceil((end - self.start) * self.rate - self.phase), 0)


class DueOperation(NamedTuple):
    """An operation to start: its due time, and the time from which its latency counts."""

    due: float
    counts_from: float


class Loop(Protocol):
    """The methods of an event loop that `Schedule` uses."""

    def create_future(self) -> asyncio.Future[DueOperation | None]:
        """Creates a future on which a caller task can wait for its next operation."""

    def call_later(self, delay: float, callback: Callable[[], object], /) -> Any:
        """Schedules `callback` to run after `delay` seconds."""


class Schedule:
    """Assigns each operation of a fixed-rate load to an idle caller task when it is due."""

    def __init__(
        self, pace: Pace, end: float, last: int | None, loop: Loop, clock: Callable[[], float]
    ) -> None:
        """Schedules the operations that are due before `end`, but at most `last` unless that is None."""
        self._pace = pace
        self._end = end
        self._last = last
        self._loop = loop
        self._clock = clock
        self._started = 0
        self._due = pace.due(0)
        self._waiting: list[asyncio.Future[DueOperation | None]] = []
        self._has_timer = False

    def overdue(self) -> DueOperation | None:
        """Claims an operation whose due time has passed, or returns None if there is none."""
        due, now = self._due, self._clock()
        if due > now or due >= self._end or now >= self._end + GRACE_S:
            return None
        self._advance()
        return DueOperation(due, due)

    def wait(self) -> asyncio.Future[DueOperation | None]:
        """Returns a future for the next due operation, which resolves to None if there are no more."""
        operation = self._loop.create_future()
        now = self._clock()
        if self._due >= self._end or now >= self._end + GRACE_S:
            operation.set_result(None)
            return operation
        self._waiting.append(operation)
        if not self._has_timer:
            self._set_timer(now)
        return operation

    def stop(self, end: float) -> None:
        """Ends the schedule at `end`, unless it already ends earlier."""
        self._end = min(self._end, end)
        self._release_callers()

    def skip_before(self, before: float) -> None:
        """Drops the operations due before `before`, so that no warm-up backlog delays the measurement."""
        self._started = max(self._started, self._pace.due_before(before)) - 1
        self._advance()
        self._release_callers()

    def count_not_begun(self) -> int:
        """Returns how many operations were due before the end but never got a free caller."""
        if self._end == float("inf"):
            return 0
        due = self._pace.due_before(self._end)
        return max((due if self._last is None else min(due, self._last)) - self._started, 0)

    def _advance(self) -> None:
        self._started += 1
        self._due = float("inf") if self._started == self._last else self._pace.due(self._started)

    def _set_timer(self, now: float) -> None:
        self._has_timer = True
        self._loop.call_later(max(self._due - now, TIMER_S), self._wake)

    def _wake(self) -> None:
        self._has_timer = False
        now = self._clock()
        while self._waiting and self._due <= now and self._due < self._end:
            operation = self._waiting.pop()
            if not operation.done():
                operation.set_result(DueOperation(self._due, min(now, self._due + TIMER_S)))
                self._advance()
        self._release_callers()
        if self._waiting:
            self._set_timer(now)

    def _release_callers(self) -> None:
        if self._due >= self._end:
            for operation in self._waiting:
                if not operation.done():
                    operation.set_result(None)
            self._waiting.clear()

    def __repr__(self) -> str:
        return f"<Schedule, {self._started} started, {len(self._waiting)} callers waiting>"
