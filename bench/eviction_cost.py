"""What an eviction policy costs, against clock: `python -m bench.eviction_cost [POLICY]`.

Two clusters with a full namespace take turns at going first. Each round gives one ratio of their rates, and
one of the CPU time for an operation on the busiest node: the policy runs only on the leader. Every load runs
in batches and with single keys. `mixed` overwrites keys and adds one in ten, so that all are looked up.
The memory of the policies is traced in this process.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import random
import tempfile
import time
import tracemalloc
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import ExitStack
from pathlib import Path

import holdfast
from holdfast_node.eviction.policies import DEFAULT, POLICIES
from holdfast_node.limits import KEY_OVERHEAD_BYTES

from bench import spread
from bench.bench import Bench
from bench.holdfast_side import Holdfast
from bench.processes import CpuMeter
from tests.integration import command_line

KEYS, VALUE, BATCH = 50_000, b"v" * 256, 100
CALLERS = {BATCH: 4, 1: 32}
LOADS = ("hits", "overwrites", "mixed", "zipf", "new_keys")
TRACED_KEYS = 100_000


def key_of(number: int) -> bytes:
    return b"device/%012d" % number


class Loads:
    """Each method does `count` operations on a full cache."""

    def __init__(self, client: holdfast.Client) -> None:
        self._client = client
        self._random = random.Random(1)
        self._new = itertools.count()
        self._keys = [key_of(number) for number in range(4 * KEYS)]
        self._present = self._keys[: KEYS // 2]
        self._zipf = list(itertools.accumulate(1 / rank**0.9 for rank in range(1, 4 * KEYS + 1)))

    async def fill(self) -> None:
        """Until keys are evicted. Then stores and reads those that hits and overwrites use."""
        for _ in range(KEYS // 1000):
            await self.new_keys(1000)
        for first in range(0, len(self._present), 1000):
            await self._put(self._present[first : first + 1000])
            await self._get(self._present[first : first + 1000])

    async def new_keys(self, count: int) -> None:
        await self._put([self._new_key() for _ in range(count)])

    async def hits(self, count: int) -> None:
        await self._get(self._random.choices(self._present, k=count))

    async def overwrites(self, count: int) -> None:
        await self._put(self._random.sample(self._present, count))

    async def mixed(self, count: int) -> None:
        keys = self._random.sample(self._present, count)
        await self._put([self._new_key() if self._random.random() < 0.1 else key for key in keys])

    async def zipf(self, count: int) -> None:
        keys = self._random.choices(self._keys, cum_weights=self._zipf, k=count)
        found = await self._get(keys)
        if missing := [key for key, item in zip(keys, found, strict=True) if item is None]:
            await self._put(missing)

    def _new_key(self) -> bytes:
        """In no order: CLOCK's hand would find ascending keys all next to each other."""
        return key_of(4 * KEYS + next(self._new) * 2_654_435_761 % 10**11)

    async def _get(self, keys: list[bytes]) -> Sequence[object]:
        return await self._client.get_many(keys) if keys[1:] else [await self._client.get(keys[0])]

    async def _put(self, keys: list[bytes]) -> None:
        if keys[1:]:
            await self._client.put_many(dict.fromkeys(keys, VALUE))
        else:
            await self._client.put(keys[0], VALUE)


async def measure(
    cpu: CpuMeter,
    seconds: float,
    count: int,
    load: Callable[[int], Awaitable[None]],
    of_nodes: Callable[[Iterable[float]], float] = max,
) -> tuple[float, float]:
    """Operations a second, and the CPU seconds for each: by default those of the busiest node."""

    async def caller() -> int:
        done = 0
        while not done or time.monotonic() < start + seconds:
            await load(count)
            done += count
        return done

    cpu.start()
    start = time.monotonic()
    total = sum(await asyncio.gather(*(caller() for _ in range(CALLERS[count]))))
    return total / (time.monotonic() - start), of_nodes(cpu.seconds().values()) / total


async def compare(sides: Sequence[Holdfast], policy: str, rounds: int, seconds: float) -> None:
    budget = KEYS * (len(key_of(0)) + len(VALUE) + KEY_OVERHEAD_BYTES)
    for side, eviction in zip(sides, (policy, "clock"), strict=True):
        run = command_line.Holdfast(side.endpoints).json
        run("plan", "pause", "--all")  # or the load would split one side
        run("namespace", "create", "full", "--eviction", eviction, "--budget", str(budget))
    async with (
        holdfast.connect(sides[0].endpoints, namespace="full", timeout_s=30) as ours,
        holdfast.connect(sides[1].endpoints, namespace="full", timeout_s=30) as clock,
    ):
        both = Loads(ours), Loads(clock)
        meters = {loads: CpuMeter(side.pids()) for loads, side in zip(both, sides, strict=True)}
        for loads in both:
            await loads.fill()
        for kind, count in itertools.product(LOADS, CALLERS):
            pairs = []
            for order in itertools.islice(itertools.cycle((1, -1)), rounds):
                pair = [
                    await measure(meters[each], seconds, count, getattr(each, kind)) for each in both[::order]
                ]
                pairs.append(pair[::order])
            rate, used = (spread.of([mine[at] / other[at] for mine, other in pairs]) for at in (0, 1))
            print(f"{kind:10} {count:3} at a time, {policy} / clock: rate {rate}, CPU {used}", flush=True)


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
    parser = argparse.ArgumentParser(prog="python -m bench.eviction_cost", description=__doc__)
    parser.add_argument("policy", nargs="?", default=DEFAULT, choices=POLICIES)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=0.6, help="of each side in a round")
    options = parser.parse_args()
    print(f"{options.policy}: {bytes_a_key(options.policy):.1f} bytes a key", flush=True)
    with ExitStack() as stack:
        homes = [Path(stack.enter_context(tempfile.TemporaryDirectory())) for _ in range(2)]
        sides = [stack.enter_context(Bench(home).ours()) for home in homes]
        asyncio.run(compare(sides, options.policy, options.rounds, options.seconds))


if __name__ == "__main__":
    main()
