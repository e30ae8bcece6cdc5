"""Detects a pause of the process or its machine. After one, sockets may hold requests of any age."""

from __future__ import annotations

import asyncio
import math
from typing import Final

from holdfast._shared import system

from holdfast_node import limits

TICK_S: Final = 1.0
BACKLOG_S: Final = 3.0
"""The kernel opens connections during a pause. The node has accepted them within this time."""


class Pauses:
    """See the module docstring. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._seen = system.monotonic(), system.wall()
        self._ended_at = -math.inf
        self._tick()

    def _tick(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)
        self._look()

    def _look(self) -> None:
        """Only the wall clock shows that a machine was suspended."""
        before, self._seen = self._seen, (system.monotonic(), system.wall())
        if max(self._seen[0] - before[0], self._seen[1] - before[1]) > limits.IDEMPOTENCY_PAUSE_S:
            self._ended_at = self._seen[0]

    def affects(self, accepted_at: float) -> bool:
        """Whether a connection may have been open during a long pause."""
        self._look()  # after a pause, sockets may be read before the timer runs
        return accepted_at <= self._ended_at + BACKLOG_S

    def close(self) -> None:
        self._timer.cancel()
