"""What an eviction policy costs, against clock: `python -m bench.eviction_cost [POLICY]`.

Two full namespaces of one cluster take turns, and each round gives one ratio of their rates and one of the
nodes' CPU time for an operation. The memory of the policies is traced in this process.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import sys
import tempfile
import time
import tracemalloc
from collections.abc import Awaitable, Callable
from pathlib import Path

import holdfast
from holdfast_node.eviction.policies import DEFAULT, POLICIES
from holdfast_node.limits import KEY_OVERHEAD_BYTES

from bench import spread
from bench.bench import Bench
from bench.holdfast_side import Holdfast
from bench.processes import CpuMeter
from tests.integration import command_line

KEYS, VALUE, BATCH, CALLERS = 50_000, b"v" * 256, 100, 4
ROUNDS, SECONDS = 7, 0.8
TRACED_KEYS = 100_000


def key_of(number: int) -> bytes:
    return b"device/%012d" % number


class Loads:
    """Each method does some operations on a full cache, and returns how many."""

    def __init__(self, client: holdfast.Client) -> None:
        self._client = client
        self._random = random.Random(1)
        self._new = itertools.count()
        self._keys = [key_of(number) for number in range(4 * KEYS)]
        self._present = self._keys[: KEYS // 2]
        self._zipf = list(itertools.accumulate(1 / rank**0.9 for rank in range(1, 4 * KEYS + 1)))

    async def new_keys(self) -> int:
        await self._client.put_many({key_of(next(self._new)): VALUE for _ in range(BATCH)})
        return BATCH

    async def hits(self) -> int:
        await self._client.get_many(self._random.choices(self._present, k=BATCH))
        return BATCH

    async def overwrites(self) -> int:
        await self._client.put_many(dict.fromkeys(self._random.sample(self._present, BATCH), VALUE))
        return BATCH

    async def zipf(self, count: int = BATCH) -> int:
        keys = self._random.choices(self._keys, cum_weights=self._zipf, k=count)
        found = await self._client.get_many(keys)
        if missing := {key: VALUE for key, item in zip(keys, found, strict=True) if item is None}:
            await self._client.put_many(missing)
        return count

    async def zipf_singly(self) -> int:
        return await self.zipf(1)


async def measure(load: Callable[[], Awaitable[int]], cpu: CpuMeter) -> tuple[float, float]:
    """Operations a second, and the nodes' CPU seconds for each."""

    async def caller() -> int:
        count = 0
        while time.monotonic() < start + SECONDS:
            count += await load()
        return count

    cpu.start()
    start = time.monotonic()
    count = sum(await asyncio.gather(*(caller() for _ in range(CALLERS))))
    return count / (time.monotonic() - start), sum(cpu.seconds().values()) / count


async def compare(side: Holdfast, policy: str) -> None:
    budget = KEYS * (len(key_of(0)) + len(VALUE) + KEY_OVERHEAD_BYTES)
    for name in (policy, "clock"):
        create = ("namespace", "create", name, "--eviction", name, "--budget", str(budget))
        command_line.Holdfast(side.endpoints).json(*create)
    cpu = CpuMeter(side.pids())
    async with (
        holdfast.connect(side.endpoints, namespace=policy, timeout_s=30) as ours,
        holdfast.connect(side.endpoints, namespace="clock", timeout_s=30) as clock,
    ):
        both = Loads(ours), Loads(clock)
        for loads, _ in itertools.product(both, range(KEYS // BATCH)):
            await loads.new_keys()
        for kind in ("hits", "overwrites", "zipf", "zipf_singly", "new_keys"):
            rounds = [[await measure(getattr(loads, kind), cpu) for loads in both] for _ in range(ROUNDS)]
            rate, used = (spread.of([mine[at] / other[at] for mine, other in rounds]) for at in (0, 1))
            print(f"{kind:12} {policy} / clock: rate {rate}, CPU of the nodes {used}", flush=True)


def bytes_a_key(name: str) -> float:
    """Of a full policy, after half of its keys were read and half were replaced. Without the keys."""
    keys = [key_of(number) for number in range(TRACED_KEYS * 3 // 2)]
    tracemalloc.start()
    policy = POLICIES[name]()
    for count, key in enumerate(keys):
        while len(policy) >= TRACED_KEYS:
            policy.step()
        policy.add(key, 100)
        if count % 100 == 0:
            policy.read(keys[count // 3 : count // 3 + 33])
    size = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    return size / len(policy)


def main() -> None:
    policy = sys.argv[1] if sys.argv[1:] else DEFAULT
    print(f"{policy}: {bytes_a_key(policy):.1f} bytes a key", flush=True)
    with tempfile.TemporaryDirectory() as folder, Bench(Path(folder)).ours() as side:
        asyncio.run(compare(side, policy))


if __name__ == "__main__":
    main()
