"""Spaces out the starts of jobs on a worker that keeps losing its leases.

Starting is the most expensive part of a job. An overloaded worker that restarted all its jobs at once would
lose their leases again.
"""

from __future__ import annotations

import math
import random
from typing import Final

FIRST_S, LAST_S = 2.0, 30.0
CALM_S: Final = 60.0
"""The time without a lost lease after which earlier losses are forgotten."""


class Backoff:
    """Tracks lost leases, and derives a start delay from them. Times are monotonic, in seconds."""

    def __init__(self) -> None:
        self._lost_at, self._limit_s = -math.inf, 0.0

    def record_loss(self, claimed_at: float, now: float) -> None:
        """Records a lost lease, and doubles the maximum delay if losses recur.

        A single stall causes no delay, however many leases it ends.
        """
        if now - self._lost_at >= CALM_S:
            self._limit_s = 0.0
        elif claimed_at > self._lost_at:
            self._limit_s = min(max(FIRST_S, 2 * self._limit_s), LAST_S)
        self._lost_at = now

    def delay_s(self, now: float) -> float:
        """Returns the delay before one job starts, which is random so that jobs do not start together."""
        return random.uniform(0, self._limit_s) if now - self._lost_at < CALM_S else 0.0
