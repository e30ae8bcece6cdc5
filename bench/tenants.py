"""How a neighbour moves the latency of a tenant, and how well limits hold: `python -m bench.tenants`.

The victim is an SDK client that puts at a steady rate. The neighbour is flood.py, which ignores refusals.
Each pair has the same admitted load:
- a neighbour that offers ten times its limit, against one that offers exactly its limit;
- a neighbour that floods without a limit, against the load that it got, offered evenly in the victim's own
  namespace.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import grpc
import holdfast
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast_node.tenants.tenants import ACTIVE_S

from bench import holdfast_side, percentiles
from bench.driving import Generator
from bench.flood import Asked
from bench.holdfast_side import Holdfast
from bench.quiet import wait
from tests.integration.command_line import Holdfast as Commands

VICTIM = "default"
VICTIM_PER_S = 300
LIMIT = 4000
UNARY_LIMIT = 1000
FLOOD_PER_S = {100: 300_000, 20_000: 8000}
"""By the size of the values: more than a node can take."""
KEYS = 1000
SETTLE_S = 0.7
SUM_S = 10.0


class Measured(NamedTuple):
    """The victim's latency in ms and its errors, and the neighbour's puts a second."""

    p50: float
    p99: float
    errors: int
    admitted: float


async def victim(endpoints: str, seconds: float, begin: Callable[[], None]) -> tuple[list[float], int]:
    """Puts at random moments, whether or not earlier ones are answered. Returns latencies and errors."""
    took: list[float] = []
    errors = 0

    async def put(counts: bool) -> None:
        nonlocal errors
        began = time.perf_counter()
        try:
            await client.put(f"victim/{random.randrange(KEYS)}", b"v" * 100)
        except holdfast.HoldfastError:
            errors += 1
        if counts:
            took.append(time.perf_counter() - began)

    async with holdfast.connect(endpoints, namespace=VICTIM) as client, asyncio.TaskGroup() as tasks:
        await put(False)
        begin()
        began = time.perf_counter()
        while (elapsed := time.perf_counter() - began) < seconds:
            tasks.create_task(put(elapsed > SETTLE_S))
            await asyncio.sleep(random.expovariate(VICTIM_PER_S))
    return sorted(took), errors


class Trial:
    """One cluster, with the namespaces of all measurements."""

    def __init__(self, side: Holdfast, seconds: float) -> None:
        self._side = side
        self._seconds = seconds
        Commands(side.endpoints)("plan", "pause", "--all")  # flood.py does not follow a leader
        for options in (
            ("free",),
            ("limited", "--max-rate", str(LIMIT)),
            ("unary", "--max-rate", str(UNARY_LIMIT)),
            ("generous", "--max-rate", "100M"),
        ):
            made = Commands(side.endpoints)("namespace", "create", *options)
            assert made.status == 0, made.err

    def _leader(self, namespace: str) -> str:
        replicas = self._side.nodes[0].replicas()
        group = next(each.shard.group for each in replicas if each.shard.namespace == namespace)
        return self._side.cluster.leader(group).address

    def _flood(self, asked: Asked, meanwhile: Callable[[Callable[[], None]], Any]) -> tuple[float, Any]:
        """The admitted rate, and the result of `meanwhile`, which is given the function that starts."""
        generator = Generator([sys.executable, "-m", "bench.flood", asked.text()], os.environ)
        try:
            generator.expect("warm")
            result = meanwhile(generator.go)
            said = generator.expect("measured")
        finally:
            generator.close()
        assert set(said["reasons"]) <= {"BUSY"}, f"the neighbour's errors: {said['reasons']}"
        return said["good"] / said["seconds"], result

    def beside(self, namespace: str, rate: float, value_bytes: int = 100) -> Measured:
        """The victim beside a neighbour that offers this rate."""
        asked = Asked(self._leader(namespace), rate, self._seconds, 5000, namespace, value_bytes, KEYS)
        admitted, (took, errors) = self._flood(
            asked, lambda go: asyncio.run(victim(self._side.endpoints, self._seconds, go))
        )
        return Measured(1e3 * percentiles.at(took, 50), 1e3 * percentiles.at(took, 99), errors, admitted)

    def alone(self, namespace: str) -> float:
        """The rate of a closed loop, once all other namespaces are inactive."""
        wait(ACTIVE_S + 1)
        return self._flood(Asked(self._leader(namespace), 0, 2, 5000, namespace), lambda go: go())[0]

    async def unary_sum(self, nodes: int) -> float:
        """The puts a second of 60 callers that ignore refusals, spread over this many nodes."""
        request, good = pb.PutRequest(key=pb.Key(namespace="unary", key=b"k"), value_text="v"), 0
        end = time.perf_counter() + SUM_S

        async def caller(stub: Any) -> None:
            nonlocal good
            while time.perf_counter() < end:
                try:
                    await stub.Put(request, timeout=5)
                except grpc.aio.AioRpcError:
                    continue
                good += time.perf_counter() < end

        channels = [grpc.aio.insecure_channel(node.address) for node in self._side.nodes[:nodes]]
        await asyncio.gather(*(caller(CacheStub(channels[at % nodes])) for at in range(60)))
        await asyncio.gather(*(channel.close() for channel in channels))
        return good / SUM_S


def show(title: str, pairs: list[tuple[Measured, Measured]]) -> None:
    print(title)
    for name, runs in zip(("baseline", "neighbour"), zip(*pairs, strict=True), strict=True):
        p50, p99, _, admitted = map(median, zip(*runs, strict=True))
        errors = sum(run.errors for run in runs)
        print(f"  {name:10} p50 {p50:6.2f} ms  p99 {p99:7.2f} ms  {errors} errors  admitted {admitted:.0f}/s")
    changes = [100 * (loud.p99 / calm.p99 - 1) for calm, loud in pairs]
    print(f"  p99 moves by {median(changes):+.0f} % ({', '.join(f'{c:+.0f}' for c in changes)})", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.5, help="of each half of a pair")
    options = parser.parse_args()
    rounds = range(options.pairs)
    with tempfile.TemporaryDirectory() as home, holdfast_side.running(Path(home)) as side:
        trial = Trial(side, options.seconds)
        free, generous = trial.alone("free"), trial.alone("generous")
        print(f"alone: {free:.0f} puts/s without a limit, {generous:.0f} with one that it never reaches")
        pairs = [(trial.beside("limited", LIMIT), trial.beside("limited", 10 * LIMIT)) for _ in rounds]
        show(f"ten times a limit of {LIMIT}/s, against exactly that limit", pairs)
        for value_bytes, rate in FLOOD_PER_S.items():
            floods = (trial.beside("free", rate, value_bytes) for _ in rounds)
            pairs = [(trial.beside(VICTIM, loud.admitted, value_bytes), loud) for loud in floods]
            show(f"a flood of {value_bytes} B values, against its load in the victim's namespace", pairs)
        for nodes in (1, 3):
            rate = asyncio.run(trial.unary_sum(nodes))
            print(
                f"a limit of {UNARY_LIMIT}/s at {nodes} of 3 nodes: {rate:.0f}/s over {SUM_S:g} s", flush=True
            )


if __name__ == "__main__":
    main()
