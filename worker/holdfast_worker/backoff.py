"""Spaces out the starts of jobs on a worker that keeps losing its leases.

Starting is the most expensive part of a job. An overloaded worker that restarted all its jobs at once would
lose their leases again.
"""

from __future__ import annotations

import asyncio
import math
import random
import time
from typing import Final

FIRST_S, LAST_S = 2.0, 30.0
STARTING_MAX: Final = 16
"""The most jobs that start at a time. A file of groups may bring a thousand, whose leases would all lapse."""
CALM_S: Final = 60.0
"""The time without a lost lease after which earlier losses are forgotten."""


class Backoff:
    """Tracks lost leases, and derives from them a start delay and how many jobs start at a time.

    Times are monotonic, in seconds.
    """

    def __init__(self) -> None:
        self._lost_at, self._limit_s = -math.inf, 0.0
        self._reacted_at = -math.inf
        self._starting, self._queue, self._released = 0, asyncio.Lock(), asyncio.Event()

    def record_loss(self, claimed_at: float, now: float) -> None:
        """Records a lost lease, and doubles the maximum delay if losses recur.

        A single stall causes no delay, however many leases it ends.
        """
        if now - self._lost_at >= CALM_S:
            self._limit_s, self._reacted_at = 0.0, now
        elif claimed_at > self._reacted_at:
            self._limit_s, self._reacted_at = min(max(FIRST_S, 2 * self._limit_s), LAST_S), now
        self._lost_at = now

    def delay_s(self, now: float) -> float:
        """Returns the delay before one job starts, which is random so that jobs do not start together."""
        return random.uniform(0, self._limit_at(now))

    def _limit_at(self, now: float) -> float:
        return self._limit_s if now - self._lost_at < CALM_S else 0.0

    async def acquire(self) -> None:
        """Waits until one more job may start. Each doubling of the delay halves their number, down to one."""
        async with self._queue:
            while self._starting >= max(1, STARTING_MAX // max(1, self._limit_at(time.monotonic()))):
                self._released.clear()
                await self._released.wait()
            self._starting += 1

    def release(self) -> None:
        """Records that a start has ended."""
        self._starting -= 1
        self._released.set()
