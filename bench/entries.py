"""What one log entry and one read round cost: `python -m bench.entries [--profile]`.

Three nodes run in one event loop, with their real sockets, threads and files. Operations go straight to the
leaders' shards, so no client and no request path is counted. The figures are sums over the three replicas.
They include the heartbeats of that time.
"""

from __future__ import annotations

import argparse
import asyncio
import cProfile
import gc
import itertools
import pstats
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import uvloop
from holdfast.errors import HoldfastError
from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb
from holdfast_chaos.cluster.layout import free_ports
from holdfast_node import limits
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.config import from_mapping
from holdfast_node.shard.reads import Read
from holdfast_node.shard.shard import Shard

from tests.one_node import one_node

SHARDS, VALUE, SESSION = 64, bytes(256), bytes(16)
SAMPLES, ENTRIES_A_SAMPLE = 5, 2048
"""Followers apply late. A sample leaves a few entries, and has those that the one before has left."""
SEQUENCES = itertools.count(1)
Start = Callable[[Callable[..., None]], None]


@asynccontextmanager
async def leaders(home: Path) -> AsyncIterator[list[Shard]]:
    """The leading replica of each shard of a new cluster."""
    ports = free_ports(6)
    nodes = [
        {"id": n + 1, "address": f"127.0.0.1:{ports[n]}", "http": f"127.0.0.1:{ports[3 + n]}"}
        for n in range(3)
    ]
    namespaces = [{"name": "default", "splits": [f"{n:02}" for n in range(1, SHARDS)]}]
    common = {"cluster_id": "bench", "init": True, "nodes": nodes, "namespaces": namespaces}
    async with AsyncExitStack() as stack:
        configs = [from_mapping({**common, "node": n, "data_dir": str(home / str(n))}) for n in (1, 2, 3)]
        await asyncio.gather(*(stack.enter_async_context(one_node(config)) for config in configs))
        shards = [each for each in gc.get_objects() if isinstance(each, Shard)]
        # Polls, because a shard has no event for its first leader.
        while len(led := [each for each in shards if each.is_leader and each.state.level]) < SHARDS:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        gc.freeze()
        gc.set_threshold(10_000, 0, 1200)  # as a node does
        yield led


def write(shard: Shard, rows: int) -> Start:
    keys = [shard.entry.range.start + b"/%d" % row for row in range(rows)]
    sequences, not_after = [next(SEQUENCES) for _ in keys], shard.stamp_ms() + 20_000
    if rows == 1:
        operation = pb.Operation(key=keys[0], not_after_ms=not_after, put={"value": VALUE})
    else:
        many = pb.PutMany(
            keys=keys, values=[VALUE] * rows, sequences=sequences, not_after_ms=[not_after] * rows
        )
        operation = pb.Operation(put_many=many)
    operation.sequence = sequences[0]
    ops = [decode_operation(data := operation.SerializeToString())]
    return lambda done: shard.write(SESSION, sequences[0], [data], ops, time.monotonic() + 5, done)


def read(shard: Shard, rows: int) -> Start:
    keys = [shard.entry.range.start + b"/%d" % row for row in range(rows)]
    kind = {"key": keys[0], "get": {}} if rows == 1 else {"get_many": {"keys": keys}}
    ops = [decode_operation(pb.Operation(sequence=1, **kind).SerializeToString())]

    def start(done: Callable[..., None]) -> None:
        def take(read: Read) -> None:
            done(read.outcome or shard.reads.take(read, limits.RESPONSE_BYTES))

        now = time.monotonic()
        shard.reads.start(Read(None, shard, ops, Level.LINEARIZABLE, now + 5, take), 0, False, now)

    return start


async def together(starts: list[Start]) -> None:
    outcomes, ended = [], asyncio.get_running_loop().create_future()

    def done(outcome: object, *_: object) -> None:
        outcomes.append(outcome)
        if len(outcomes) == len(starts):
            ended.set_result(None)

    for start in starts:
        start(done)
    await ended
    assert not any(isinstance(outcome, HoldfastError) for outcome in outcomes), outcomes


async def sample(make, shards: list[Shard], rows: int, profile: cProfile.Profile | None = None) -> float:
    """Microseconds of CPU for one operation."""
    rounds = [[make(shard, rows) for shard in shards] for _ in range(ENTRIES_A_SAMPLE // len(shards))]
    began = time.process_time()
    if profile is not None:
        profile.enable()
    for starts in rounds:
        await together(starts)
    if profile is not None:
        profile.disable()
    return 1e6 * (time.process_time() - began) / ENTRIES_A_SAMPLE


async def measure(home: Path, lines: int) -> None:
    async with leaders(home) as led:
        print(f"{'':11} shards at once  rows  calls      us")
        for make, (count, rows) in itertools.product((write, read), ((1, 1), (SHARDS, 1), (SHARDS, 4))):
            took = [await sample(make, led[:count], rows) for _ in range(SAMPLES)]
            await sample(make, led[:count], rows, profile := cProfile.Profile())
            counted = pstats.Stats(profile)
            name, calls = (
                "log entry" if make is write else "read round",
                counted.total_calls / ENTRIES_A_SAMPLE,
            )
            print(f"{name:11} {count:14} {rows:5} {calls:6.0f} {statistics.median(took):7.0f}")
            if lines:
                counted.strip_dirs().sort_stats("tottime").print_stats(lines)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.entries", description=__doc__)
    parser.add_argument("--profile", type=int, default=0, metavar="LINES", help="the dearest functions too")
    with tempfile.TemporaryDirectory() as home:
        uvloop.run(measure(Path(home), parser.parse_args().profile))


if __name__ == "__main__":
    main()
