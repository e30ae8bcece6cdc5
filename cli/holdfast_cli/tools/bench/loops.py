"""Decides when the concurrent callers of a load start their operations.

Closed loop (no rate): a caller starts its next operation when the last one is answered.

Open loop (a rate): operations are due at equal intervals, and a free caller starts each of them when it is
due. Latency counts from the due time, so operations that wait behind a slow one are measured too (no
coordinated omission). Operations for which no caller was free until the end are counted as not begun.

This module imports nothing of the SDK, so `make bench` can run the same loops with the SDK of any commit.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

from holdfast_cli.tools.bench.pacing import Pace, Schedule

clock: Final = time.perf_counter

# Runs one operation. It gets the time from which the latency counts, and whether the warm-up has ended.
Operate = Callable[[float, bool], Awaitable[None]]


class Loops:
    """Runs the concurrent tasks that issue a benchmark's operations.

    The arguments mean the same as in `plan.Plan` and `Pace`.
    """

    def __init__(
        self,
        operate: Operate,
        *,
        callers: int,
        seconds: float | None,
        rate: float | None = None,
        total: int | None = None,
        warmup_s: float = 0.0,
        phase: float = 0.0,
    ) -> None:
        self._operate = operate
        self._callers = callers
        self._seconds = seconds
        self._rate = rate
        self._total = total
        self._warmup_s = warmup_s
        self._phase = phase
        self._measure_from = 0.0
        self._end = float("inf")
        self._started = 0
        self._schedule: Schedule | None = None

    def stop(self) -> None:
        """Stops starting new operations."""
        self._end = min(self._end, clock())
        if self._schedule is not None:
            self._schedule.stop(self._end)

    async def run(self, start: float) -> int:
        """Runs the load from the time `start` until all operations have completed.

        Returns the number of operations that were due but never started.
        """
        self._measure_from = start + self._warmup_s
        if self._seconds is not None:
            self._end = min(self._end, self._measure_from + self._seconds)
        if self._rate is None:
            await asyncio.gather(*(self._closed_loop() for _ in range(self._callers)))
            return 0
        pace = Pace(start, self._rate, self._phase)
        last = None if self._total is None else pace.due_before(self._measure_from) + self._total
        loop = asyncio.get_running_loop()
        self._schedule = schedule = Schedule(pace, self._end, last, loop, clock)
        if self._warmup_s:
            loop.call_later(self._warmup_s, schedule.skip_before, self._measure_from)
        await asyncio.gather(*(self._open_loop(schedule) for _ in range(self._callers)))
        return schedule.count_not_begun()

    async def _closed_loop(self) -> None:
        while (now := clock()) < self._end:
            if is_counted := now >= self._measure_from:
                if self._started == self._total:
                    return
                self._started += 1
            await self._operate(now, is_counted)

    async def _open_loop(self, schedule: Schedule) -> None:
        while (operation := schedule.overdue() or await schedule.wait()) is not None:
            await self._operate(operation.counts_from, operation.due >= self._measure_from)
