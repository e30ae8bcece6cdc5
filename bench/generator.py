"""One load generator: `python -m bench.generator LOAD`, LOAD being `load.Load` as JSON.

It uses the same protocol on stdin and stdout as goload (see its main.go): it prints `warm` and waits for a
line; it prints `measured` when the time is up; then it writes its samples and prints `written`. Each
further line starts another measurement. A line has its seconds, or is empty for those of the load.

It imports only public names of the SDK, so it also runs with the SDK of an earlier commit.
"""

from __future__ import annotations

import asyncio
import gc
import json
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import holdfast
import uvloop

from bench import percentiles, traffic
from bench.load import Load
from bench.tally import Tally, tallied


async def wait_for_start() -> str:
    """Waits for a line from the parent process, and returns it."""
    line = await asyncio.get_running_loop().run_in_executor(None, sys.stdin.readline)
    if not line:
        raise SystemExit("stdin was closed before the start")
    return line.strip()


def prepared(client: holdfast.Client, load: Load) -> Callable[[float], Awaitable[Tally]]:
    """Returns a function that sends the load for some seconds. Creates the keys now, not while measuring."""
    placed = traffic.by_place(client, load)
    places = traffic.places(load)
    return lambda seconds: tallied(placed, places, seconds, callers=load.callers)


async def run(load: Load) -> None:
    async with holdfast.connect(load.endpoints, timeout_s=load.timeout_s, name="bench") as client:
        if load.fill:
            await traffic.fill(client, load)
        work = prepared(client, load)
        if load.warmup:
            await work(load.warmup)
        settle()
        say({"event": "warm"})
        while True:
            seconds = float(await wait_for_start() or load.seconds)
            began = time.perf_counter()
            tally = await work(seconds)
            took = time.perf_counter() - began
            say(measured(tally, took, load.batch))
            if load.samples:
                percentiles.write(tally.samples, Path(load.samples))
            say({"event": "written"})


def settle() -> None:
    """Excludes existing objects from garbage collection, and collects five times less often than a node."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(100_000, 20, 50)


def measured(tally: Tally, seconds: float, batch: int) -> dict[str, Any]:
    """Builds the event that reports the end of a measurement."""
    return {
        "event": "measured",
        "operations": len(tally.samples) * batch,
        "errors": sum(tally.reasons.values()),
        "last_error": ", ".join(tally.reasons),
        "seconds": seconds,
        "sdk": holdfast.__file__,
    }


def say(event: dict[str, Any]) -> None:
    print(json.dumps(event), flush=True)


if __name__ == "__main__":
    uvloop.run(run(Load.parsed(sys.argv[1])))
