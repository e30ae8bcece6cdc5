"""One load generator: `python -m bench.generator LOAD`, LOAD being `load.Load` as JSON.

It uses the same protocol on stdin and stdout as peerload (see its main.go): it prints `warm` and waits for a
line; it prints `measured` when the time is up; then it writes its samples and prints `written`.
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
from holdfast._shared.link.direct_dial import DirectDialer, DirectTarget
from holdfast._shared.network import channels, direct

from bench import percentiles, traffic
from bench.closed_loop import Tally, closed_loop
from bench.load import Load
from bench.open_loop import open_loop

LATE_POINTS = (50.0, 99.0)


class Counted:
    """Counts the frames of an SDK stream, so that the echo row can use similar ones."""

    totals = dict.fromkeys(("frames_out", "bytes_out", "frames_in", "bytes_in"), 0)

    def __init__(self, stream: channels.BytesStream) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    async def read(self) -> Any:
        data = await self._stream.read()
        if data is not direct.EOF:
            self.totals["frames_in"] += 1
            self.totals["bytes_in"] += len(data)
        return data

    async def write(self, data: bytes) -> None:
        self.totals["frames_out"] += 1
        self.totals["bytes_out"] += len(data)
        await self._stream.write(data)


def count_frames() -> None:
    """Counts the frames of every stream that the SDK opens from now on."""
    opened = channels.Channels.open_stream
    channels.Channels.open_stream = lambda self, address: Counted(opened(self, address))
    dial = DirectDialer.dial

    async def counted(self: DirectDialer, target: DirectTarget) -> Counted | None:
        connection = await dial(self, target)
        return connection and Counted(connection)

    DirectDialer.dial = counted


async def wait_for_start() -> None:
    """Waits for a line from the parent process."""
    loop = asyncio.get_running_loop()
    if not await loop.run_in_executor(None, sys.stdin.readline):
        raise SystemExit("stdin was closed before the start")


def prepared(client: holdfast.Client, load: Load) -> Callable[[float], Awaitable[Tally]]:
    """Returns a function that sends the load for some seconds. Creates the keys now, not while measuring."""
    if load.rate:
        numbered = traffic.by_number(client, load)
        return lambda seconds: open_loop(numbered, load.rate, seconds)
    placed = traffic.by_place(client, load)
    return lambda seconds: closed_loop(placed, load.callers, load.first, load.keys, seconds)


async def run(load: Load) -> None:
    count_frames()
    async with holdfast.connect(load.endpoints, timeout_s=load.timeout_s, name="bench") as client:
        if load.fill:
            await traffic.fill(client, load)
        work = prepared(client, load)
        if load.warmup:
            await work(load.warmup)
        settle()
        say({"event": "warm"})
        await wait_for_start()
        before = dict(Counted.totals)
        began = time.perf_counter()
        tally = await work(load.seconds)
        took = time.perf_counter() - began
        say(measured(tally, took, load.batch, {k: v - before[k] for k, v in Counted.totals.items()}))
        if load.samples:
            percentiles.write(tally.samples, Path(load.samples))
        say({"event": "written"})


def settle() -> None:
    """Excludes existing objects from garbage collection, and collects five times less often than a node."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(100_000, 20, 50)


def measured(tally: Tally, seconds: float, batch: int, frames: dict[str, int]) -> dict[str, Any]:
    """The event at the end of the measurement."""
    return {
        "event": "measured",
        "operations": len(tally.samples) * batch,
        "errors": sum(tally.reasons.values()) + tally.dropped,
        "last_error": ", ".join(tally.reasons),
        "seconds": seconds,
        "frames": frames,
        "late_ms": percentiles.summary_ms(sorted(tally.late), LATE_POINTS),
    }


def say(event: dict[str, Any]) -> None:
    print(json.dumps(event), flush=True)


if __name__ == "__main__":
    uvloop.run(run(Load.parsed(sys.argv[1])))
