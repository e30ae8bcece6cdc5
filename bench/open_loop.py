"""An open loop: requests are sent at their time, whether or not earlier ones were answered.

Latency counts from the time at which a request was due, not from when it was sent. So a stall of the cluster
or of this generator affects all requests that were due in that time (no coordinated omission). Requests are
sent in bursts, one per millisecond, because timers are not more precise. The lateness of the generator itself
is reported separately.

The number of open requests is limited: above `OUTSTANDING_MAX` they are dropped and counted. Such a run has
failed anyway.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable

import holdfast

from bench.closed_loop import Tally

BURST_S = 0.001
OUTSTANDING_MAX = 100_000

NumberedCall = Callable[[int], Awaitable[object]]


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


async def open_loop(call: NumberedCall, rate: float, seconds: float) -> Tally:
    """Sends `rate` requests per second for some seconds, then waits for all answers."""
    tally = Tally()
    clock = time.perf_counter
    outstanding: set[asyncio.Task[None]] = set()
    loop = asyncio.get_running_loop()

    async def one(number: int, due: float) -> None:
        try:
            await call(number)
        except holdfast.HoldfastError as problem:
            tally.failed(problem)
        else:
            tally.samples.append(clock() - due)

    async for numbers, began in arrivals(rate, seconds, tally, lambda _: BURST_S):
        for number in numbers:
            if len(outstanding) >= OUTSTANDING_MAX:
                tally.dropped += 1
                continue
            task = loop.create_task(one(number, began + due_at(number, rate)))
            outstanding.add(task)
            task.add_done_callback(outstanding.discard)
    while outstanding:
        await asyncio.gather(*outstanding)
    return tally
