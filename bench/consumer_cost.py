"""What a consumer costs the writers of its namespace: `python -m bench.consumer_cost`.

Two clusters take turns at going first. One has a consumer: first its queue is only filled, then another
process drains it. Each round gives one ratio of their rates, and one of all nodes' CPU time for a write.
With `--before COMMIT` neither has a consumer, and the nodes of the second are those of that commit.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import random
import sys
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from pathlib import Path

import grpc
import holdfast
from holdfast.v1 import cache_pb2
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast_chaos.cluster import releases

from bench import spread
from bench.bench import Bench
from bench.eviction_cost import BATCH, key_of, measure
from bench.holdfast_side import Holdfast
from bench.processes import CpuMeter

KEYS, VALUE, CONSUMER = 50_000, b"v" * 256, "bench"
LOADS = {"sdk_put": 1, "sdk_put_many": BATCH, "stub_put": 1, "stub_put_many": BATCH}
READS = {"sdk_get": 1, "stub_get": 1}
SETTLE_S = 0.25
"""In this time the consumer takes the last page, whose CPU time counts too."""


class Writers:
    """Each load overwrites or reads `count` random keys."""

    def __init__(self, client: holdfast.Client, channel: grpc.aio.Channel) -> None:
        self.client, self._stub = client, CacheStub(channel)
        self._random = random.Random(1)
        self._keys = [key_of(number) for number in range(KEYS)]

    async def fill(self) -> None:
        for first in range(0, KEYS, 1000):
            await self.client.put_many(dict.fromkeys(self._keys[first : first + 1000], VALUE))

    async def sdk_put(self, _: int) -> None:
        await self.client.put(self._random.choice(self._keys), VALUE)

    async def sdk_put_many(self, count: int) -> None:
        await self.client.put_many(dict.fromkeys(self._random.sample(self._keys, count), VALUE))

    async def stub_put(self, _: int) -> None:
        key = cache_pb2.Key(key=self._random.choice(self._keys))
        await self._stub.Put(cache_pb2.PutRequest(key=key, put=cache_pb2.Put(value=VALUE)), timeout=30)

    async def stub_put_many(self, count: int) -> None:
        request = cache_pb2.PutManyRequest()
        for key in self._random.sample(self._keys, count):
            request.rows.add(key=key).put.value = VALUE
        await self._stub.PutMany(request, timeout=30)

    async def sdk_get(self, _: int) -> None:
        await self.client.get(self._random.choice(self._keys))

    async def stub_get(self, _: int) -> None:
        key = cache_pb2.Key(key=self._random.choice(self._keys))
        await self._stub.Get(cache_pb2.GetRequest(key=key), timeout=30)


async def drain(endpoints: str) -> None:
    """Confirms every page, until the process is ended."""

    async def handle(_: object) -> None:
        pass

    async with holdfast.connect(endpoints, timeout_s=30) as client:
        await client.changes.follow(CONSUMER, handle, once=True)
        print("drained", flush=True)
        await client.changes.follow(CONSUMER, handle)


@asynccontextmanager
async def draining(endpoints: str) -> AsyncIterator[None]:
    command = sys.executable, "-m", "bench.consumer_cost", "--drain", endpoints
    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    try:
        assert process.stdout is not None
        await process.stdout.readline()
        yield
        assert process.returncode is None, "the consumer has ended"
    finally:
        if process.returncode is None:
            process.terminate()
        await process.wait()


async def compare(
    both: Sequence[tuple[Writers, CpuMeter]],
    label: str,
    loads: Mapping[str, int],
    options: argparse.Namespace,
    settle_s: float = 0.0,
) -> None:
    """Prints a line for each load."""
    for load, count in loads.items():
        pairs = []
        for order in itertools.islice(itertools.cycle((1, -1)), options.rounds):
            pair = []
            for writers, meter in both[::order]:
                per_second, each_s = await measure(meter, options.seconds, count, getattr(writers, load), sum)
                so_far_s = sum(meter.seconds().values())
                await asyncio.sleep(settle_s)
                pair.append((per_second, each_s * sum(meter.seconds().values()) / so_far_s))
            pairs.append(pair[::order])
        rate, used = (spread.of([mine[at] / other[at] for mine, other in pairs]) for at in (0, 1))
        print(f"{load:14} {label}: rate {rate}, CPU {used}", flush=True)


async def run(sides: Sequence[Holdfast], options: argparse.Namespace) -> None:
    async with AsyncExitStack() as stack:
        both = []
        for side in sides:
            client = await stack.enter_async_context(holdfast.connect(side.endpoints, timeout_s=30))
            channel = await stack.enter_async_context(
                grpc.aio.insecure_channel(side.cluster.leader().address)
            )
            both.append((Writers(client, channel), CpuMeter(side.pids())))
            await both[-1][0].fill()
        if options.before:
            await compare(both, f"now / {options.before}", READS | LOADS, options)
            return
        await both[0][0].client.changes.create(CONSUMER, stores=True)
        await compare(both, "filled queue / no consumer", LOADS, options)
        async with draining(sides[0].endpoints):
            await compare(both, "drained queue / no consumer", LOADS, options, SETTLE_S)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.consumer_cost", description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=0.8, help="of each side in a round")
    parser.add_argument("--before", metavar="COMMIT", help="compare with its nodes, without any consumer")
    parser.add_argument("--drain", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.drain:
        asyncio.run(drain(options.drain))
        return
    with ExitStack() as stack:
        bench = Bench(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        earlier = releases.extract(options.before, bench.folder / "before") if options.before else None
        sides = [stack.enter_context(bench.ours(environment=each)) for each in (None, earlier)]
        asyncio.run(run(sides, options))


if __name__ == "__main__":
    main()
