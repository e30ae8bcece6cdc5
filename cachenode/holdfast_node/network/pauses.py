"""Measures the time in which the node's event loop has not run, so that it counts against waiting requests.

A request does not say when it was sent. So input that is waiting when a pause ends is taken to have arrived
before the pause began. Input carries a *mark*: the total of all pauses before its arrival.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from holdfast._shared import system

from holdfast_node import limits

TICK_S: Final = 0.1
PAUSE_S_MIN: Final = 0.25
"""The gap between two clock readings beyond which the node counts as having paused."""
BACKLOG_S: Final = 3.0
"""Connections that the network has held back during a long pause are accepted within this time."""


class Pauses:
    """Detects pauses of the process or its machine. `total_s` is the sum of all pauses so far."""

    def __init__(self, on_pause: Callable[[float], None]) -> None:
        """Starts the timer. `on_pause` is called after each pause, with the mark for the waiting input."""
        self.total_s = 0.0
        self._on_pause = on_pause
        self._seen_at, self._seen_wall = system.elapsed(), system.wall()
        self._long_pause_ended_at = -math.inf
        self._tick()

    def _tick(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)
        self._check_both_clocks()

    def check(self) -> None:
        """Records a pause of the node if too much time has passed since the last check.

        Call it before reading a socket, which may happen before the timer runs.
        """
        before, self._seen_at = self._seen_at, system.elapsed()
        if (gap_s := self._seen_at - before) > PAUSE_S_MIN:
            mark = self.total_s
            self.total_s += gap_s
            if gap_s > limits.IDEMPOTENCY_PAUSE_S:
                self._long_pause_ended_at = system.monotonic()
            self._on_pause(mark)
            self._seen_at = system.elapsed()  # or the work of `on_pause` could count as the next pause

    def _check_both_clocks(self) -> None:
        """Checks for a pause on the wall clock too, since only that clock shows some VM suspensions."""
        self.check()
        before, self._seen_wall = self._seen_wall, system.wall()
        if self._seen_wall - before > limits.IDEMPOTENCY_PAUSE_S:
            self._long_pause_ended_at = system.monotonic()

    def since(self, mark: float) -> float:
        """Returns how many seconds the node has been paused since `total_s` had the value `mark`."""
        self.check()
        return self.total_s - mark

    def affects(self, accepted_at: float) -> bool:
        """Returns whether a connection may have been open during a long pause.

        Its sender may then be holding requests of any age, which no mark covers. `accepted_at` is in
        monotonic seconds.
        """
        self._check_both_clocks()
        return accepted_at <= self._long_pause_ended_at + BACKLOG_S

    def close(self) -> None:
        self._timer.cancel()


class Marks:
    """Tracks how long the node had paused, in total, when each byte of a stream's buffer arrived."""

    __slots__ = ("_marks", "_sizes")

    def __init__(self) -> None:
        self._marks: list[float] = []
        self._sizes: list[int] = []

    def add(self, size_bytes: int, mark: float) -> None:
        """Records the pause mark of bytes that were appended to the stream's buffer."""
        if self._marks and self._marks[-1] == mark:
            self._sizes[-1] += size_bytes
        elif size_bytes:
            self._marks.append(mark)
            self._sizes.append(size_bytes)

    def pop(self, size_bytes: int) -> float:
        """Drops the first `size_bytes` bytes (at least one), and returns the first byte's pause mark."""
        first = self._marks[0]
        self._sizes[0] -= size_bytes
        while self._sizes and self._sizes[0] <= 0:
            del self._marks[0]
            if excess := -self._sizes.pop(0):
                self._sizes[0] -= excess
        return first
