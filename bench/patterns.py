"""Measures the cache patterns: `python -m bench.patterns [stampede] [outage] [near] [hot]`."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import holdfast
import redis
import uvloop
from holdfast.patterns import Cached

from bench import percentiles
from bench.bench import Bench
from bench.driving import Generator
from bench.generator import say, settle
from bench.holdfast_side import Holdfast
from bench.processes import CpuMeter
from bench.quiet import wait
from bench.tally import tallied
from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import command

PROCESSES, CALLERS, ROUNDS = 100, 20, 7
LOAD_S = 0.5
VALUE = bytes(256)


async def burst_process(endpoints: str, loads: str) -> None:
    """Reads the key with `CALLERS` callers at the time that each line on stdin gives."""

    async def load(_: str) -> str:
        Path(loads, f"{os.getpid()}-{time.time_ns()}").touch()  # noqa: ASYNC240
        await asyncio.sleep(LOAD_S)
        return "new"

    async def timed(due: float) -> tuple[float, bool]:
        fetched = await rows.fetch("key")
        return time.time() - due, fetched.stale

    async with holdfast.connect(endpoints, timeout_s=120) as client:
        rows = Cached(client, prefix="row/", load=load, ttl=600, stale_for=600)
        settle()
        say({"event": "warm"})
        while line := await asyncio.to_thread(sys.stdin.readline):
            await asyncio.sleep(float(line) - time.time())
            readings = await asyncio.gather(*(timed(float(line)) for _ in range(CALLERS)))
            say({"event": "read", "found": readings})


def stampede(bench: Bench, side: Holdfast) -> None:
    loads = bench.folder / "loads"
    loads.mkdir()
    with ExitStack() as stack, holdfast.connect_blocking(side.endpoints, timeout_s=120) as client:
        words = [sys.executable, "-m", "bench.patterns", "--burst", side.endpoints, str(loads)]
        crowd = [Generator(words, os.environ) for _ in range(PROCESSES)]
        for each in crowd:
            stack.callback(each.close)
            each.expect("warm")

        def burst(ttl_s: int = 0) -> tuple[float, int]:
            if ttl_s:
                client.put("row/key", json.dumps("old"), ttl=ttl_s)
                for file in loads.iterdir():
                    file.unlink()
            due = time.time() + 0.3
            for each in crowd:
                print(due, file=each.process.stdin, flush=True)
            readings = [pair for each in crowd for pair in each.expect("read")["found"]]
            return 1000 * percentiles.at(sorted(s for s, _ in readings), 99), sum(
                stale for _, stale in readings
            )

        burst(1200)
        wait(2)
        ratios = []
        for _ in range(ROUNDS):
            (fresh, _), (stale, count) = burst(1200), burst(600)
            wait(LOAD_S + 1.5)
            ratios.append(stale / fresh)
            print(f"p99 {fresh:.0f} ms, {stale:.0f} ms with {count} stale; {len([*loads.iterdir()])} loads")
        print(f"median ratio {statistics.median(ratios):.2f}")
        burst(600)
        eventually(lambda: any(loads.iterdir()), "a load")
        pid = int(next(loads.iterdir()).name.partition("-")[0])
        crowd.pop([each.pid for each in crowd].index(pid)).process.kill()
        killed = time.monotonic()
        while burst()[1]:
            pass
        print(
            f"loader killed: {len([*loads.iterdir()])} loads, fresh after {time.monotonic() - killed:.1f} s"
        )


def outage(_: Bench, side: Holdfast) -> None:
    calls, ages = [], []

    async def load(key: int) -> int:
        calls.append(time.monotonic())
        if len(calls) > 200:
            raise ConnectionError("the database is down")
        return key

    async def run() -> None:
        async with holdfast.connect(side.endpoints) as client:
            rows = Cached(client, prefix="outage/", load=load, ttl=1, stale_for=600)
            await rows.get_many(range(200))

            async def read(key: int) -> None:
                ages.append((await rows.fetch(key)).age_s)
                await asyncio.sleep(0.01)

            await tallied(read, itertools.cycle(range(200)), 61, callers=CALLERS)
            await rows.settled()

    uvloop.run(run())
    first = sum(at < calls[200] + 1 for at in calls[200:])
    print(f"{len(ages)} reads, none failed, age up to {max(ages):.0f} s")
    print(f"{first} loads until the breaker opened, then {len(calls) - 200 - first} probes")


def near(bench: Bench, side: Holdfast) -> None:
    def blocking_us(read, count=2000) -> float:
        began = time.perf_counter()
        for _ in range(count):
            read()
        return (time.perf_counter() - began) / count * 1e6

    async def async_us(client: holdfast.Client, count=2000) -> float:
        began = time.perf_counter()
        for _ in range(count):
            await client.get("near", bound_ms=1000)
        return (time.perf_counter() - began) / count * 1e6

    connected = holdfast.connect_blocking(side.endpoints, near_cache=holdfast.NearCache("near"))
    with connected as ours, bench.redis() as server, redis.Redis(port=server.port) as theirs:
        ours.put("near", VALUE)
        theirs.set("near", VALUE)
        rounds = [
            (
                ours.run(async_us),
                blocking_us(lambda: ours.get("near", bound_ms=1000)),
                blocking_us(lambda: theirs.get("near")),
            )
            for _ in range(21)
        ]
    print(
        "hit {:.1f} us, blocking {:.1f} us; redis-py GET {:.0f} us".format(
            *map(statistics.median, zip(*rounds, strict=True))
        )
    )


def hot(_: Bench, side: Holdfast) -> None:
    async def leader_us(near_cache: holdfast.NearCache | None, bound_ms: int | None) -> float:
        async def read(_: int) -> None:
            if (await client.get("hot", bound_ms=bound_ms)).served.path == "memory":
                await asyncio.sleep(0)

        async with holdfast.connect(side.endpoints, near_cache=near_cache) as client:
            await client.put("hot", VALUE)
            await tallied(read, itertools.repeat(0), 1, callers=256)
            meter = CpuMeter(side.pids())
            reads = len((await tallied(read, itertools.repeat(0), 3, callers=256)).samples)
            return meter.seconds()["leader"] / reads * 1e6

    async def detected_s() -> float:
        async with holdfast.connect(side.endpoints) as client:
            began, busy = (
                time.monotonic(),
                asyncio.create_task(tallied(lambda _: client.get("new"), itertools.repeat(0), 3, callers=4)),
            )
            while "new" not in str(await asyncio.to_thread(command, side.cluster, "shard top --keys")):
                pass
            busy.cancel()
            return time.monotonic() - began

    command(side.cluster, "shard top --keys")
    print(f"`shard top --keys` lists a new hot key after {uvloop.run(detected_s()):.2f} s")
    for _round in range(3):
        ways = ((None, None), (None, 1000), (holdfast.NearCache(), 1000))
        alone, spread, cached = (uvloop.run(leader_us(*way)) for way in ways)
        print(f"leader: {alone:.2f} us a read; spread {spread / alone:.2f}, near {cached / alone:.3f}")


def main(names: list[str]) -> None:
    parts = {part.__name__: part for part in (stampede, outage, near, hot)}
    with tempfile.TemporaryDirectory() as folder, (bench := Bench(Path(folder))).ours() as side:
        for name in names or parts:
            print(f"--- {name}", flush=True)
            parts[name](bench, side)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--burst"]:
        uvloop.run(burst_process(*sys.argv[2:]))
    else:
        main(sys.argv[1:])
