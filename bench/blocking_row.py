"""The row `blocking-1`, which compares the latency of the blocking and the asyncio client."""

from __future__ import annotations

import statistics
import time

import holdfast

from bench.bench import Bench
from bench.load import VALUE_BYTES
from bench.result import RowResult, measure

ROW = "blocking-1"
TURN_CALLS = 200
TURNS_A_SECOND = 5
ARGUMENTS = {"put": (b"key", bytes(VALUE_BYTES)), "get": (b"key",)}


def blocking_ms(client: holdfast.BlockingClient, method: str) -> float:
    times = [time.perf_counter()]
    for _ in range(TURN_CALLS):
        getattr(client, method)(*ARGUMENTS[method])
        times.append(time.perf_counter())
    return median_step_ms(times)


async def async_ms(client: holdfast.Client, method: str) -> float:
    times = [time.perf_counter()]
    for _ in range(TURN_CALLS):
        await getattr(client, method)(*ARGUMENTS[method])
        times.append(time.perf_counter())
    return median_step_ms(times)


def median_step_ms(times: list[float]) -> float:
    return 1000 * statistics.median(map(float.__sub__, times[1:], times))


def beside_async(bench: Bench) -> RowResult:
    """Measures how much slower the blocking client is than the asyncio client."""
    measures = []
    with bench.ours() as side, holdfast.connect_blocking(side.endpoints) as blocking:
        for method in ARGUMENTS:
            pairs = [
                (blocking_ms(blocking, method), blocking.run(lambda client, m=method: async_ms(client, m)))
                for _ in range(int(TURNS_A_SECOND * bench.rounds * bench.turn_seconds))
            ]
            measures.append(measure(f"{method}, slower by", "ms", [ours - other for ours, other in pairs]))
            measures.append(measure(f"{method}, p50", "ms", *zip(*pairs, strict=True), "asyncio"))
    return RowResult(ROW, measures)
