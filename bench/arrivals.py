"""The requests that arrive at a gateway, in bursts of a millisecond, answered or not.

A gateway has no caller for each request, so it cannot use the loops of `holdfast bench`. Latency counts from
the time at which a request was due (no coordinated omission). The lateness of the generator itself is
reported separately.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator, Callable

from bench.tally import Tally

BURST_S = 0.001


def due_at(number: int, rate: float) -> float:
    """The time in seconds at which a request is due: the end of its millisecond."""
    return math.floor(number / rate / BURST_S + 1) * BURST_S


def due_until(elapsed: float, rate: float) -> int:
    """The number of requests that are due after some seconds."""
    return math.ceil(math.floor(elapsed / BURST_S) * BURST_S * rate - 1e-6)


async def arrivals(
    rate: float, seconds: float, tally: Tally, pause: Callable[[float], float]
) -> AsyncIterator[tuple[range, float]]:
    """Yields the numbers of the requests that became due since the last time, and the start time.

    Args:
        rate: requests per second.
        seconds: duration.
        tally: records how late the caller was.
        pause: returns the time to wait, given the elapsed seconds.
    """
    clock, total = time.perf_counter, int(rate * seconds)
    began, issued = clock(), 0
    while issued < total:
        elapsed = clock() - began
        until = min(total, due_until(elapsed, rate))
        if until > issued:
            tally.late.append(elapsed - due_at(issued, rate))
            yield range(issued, until), began
            issued = until
        await asyncio.sleep(pause(clock() - began))
