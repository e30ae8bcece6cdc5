"""Measures how a noisy neighbour affects a tenant, and how well limits hold: `python -m bench.tenants`.

Two equal clusters run on this machine. A victim, an SDK client, puts at a steady rate into both at the same
time. A neighbour floods one of them, in turns, and sends the other as much as the flooded one admits. So both
do the same work at the same moments, and the difference is what the flood costs. With --idle the other has no
neighbour, and the difference includes the admitted work. The neighbours ignore every refusal:
- frames: flood.py, an open loop, at ten times the limit or at more than a node can take;
- sdk, stubs: closed loops of many callers, through the SDK or as plain unary calls.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import random
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import holdfast
import uvloop
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast_node.quotas.tenants.tenants import ACTIVE_S

from bench import holdfast_side, percentiles
from bench.driving import Generator
from bench.flood import Asked
from bench.generator import say, settle, wait_for_start
from bench.holdfast_side import Holdfast
from bench.quiet import wait
from tests.integration.command_line import Holdfast as Commands

VICTIMS = ("default", "victim-1", "victim-2")
"""The candidates for the victim's namespace. A measurement picks the one with a suitable leader."""
VICTIM_PER_S = 300
LIMITS = {100: 4000, 20_000: 400}
"""The rate limit for each value size."""
FLOOD_PER_S = {100: 300_000, 20_000: 8000}
CALLERS = {"sdk": 2000, "stubs": 256}
UNARY_LIMIT = 1000
KEYS = 1000
SETTLE_S = 0.7
SUM_S = 10.0
TRIAL_S = 3.0
"""The duration of the run that finds out how much a flooded cluster admits."""


async def neighbour(kind: str, options: Asked) -> None:
    """Runs a neighbour's closed loop in this process, with the protocol of generator.py."""
    value, good = b"v" * options.value_bytes, 0

    async def caller(key: bytes, end: float) -> None:
        nonlocal good
        request = pb.PutRequest(key=pb.Key(namespace=options.namespace, key=key), put=pb.Put(value=value))
        due = time.perf_counter()
        while time.perf_counter() < end:
            if options.rate:
                due += random.expovariate(options.rate / CALLERS[kind])
                await asyncio.sleep(due - time.perf_counter())
            try:
                await (client.put(key, value) if kind == "sdk" else stub.Put(request, timeout=5))
                good += 1
            except (holdfast.HoldfastError, grpc.aio.AioRpcError):
                await asyncio.sleep(0)

    async with (
        holdfast.connect(options.address, namespace=options.namespace) as client,
        grpc.aio.insecure_channel(options.address) as channel,
    ):
        stub: Any = CacheStub(channel)
        settle()
        say({"event": "warm"})
        await wait_for_start()
        end = time.perf_counter() + options.seconds
        callers = [asyncio.create_task(caller(b"%d" % (n % KEYS), end)) for n in range(CALLERS[kind])]
        await asyncio.wait(callers, timeout=options.seconds)
        for task in callers:
            task.cancel()
        say({"event": "measured", "good": good, "seconds": options.seconds})


async def victim(
    sides: list[tuple[str, str]], seconds: float, begin: Callable[[], object]
) -> tuple[list[list[float]], int]:
    """Puts at random moments into each (endpoints, namespace) of `sides`.

    Returns the latencies of each side, and the number of errors.
    """
    took: list[list[float]] = [[] for _ in sides]
    errors = 0

    async def put(side: int, counts: bool) -> None:
        nonlocal errors
        began = time.perf_counter()
        try:
            await clients[side].put(f"victim/{random.randrange(KEYS)}", b"v" * 100)
        except holdfast.HoldfastError:
            errors += 1
        if counts:
            took[side].append(time.perf_counter() - began)

    async with contextlib.AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(holdfast.connect(at, namespace=name)) for at, name in sides
        ]
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        await asyncio.gather(*(put(side, False) for side in range(len(sides))))
        settle()
        begin()
        began = time.perf_counter()
        while (elapsed := time.perf_counter() - began) < seconds:
            tasks.create_task(put(random.randrange(len(sides)), elapsed > SETTLE_S))
            await asyncio.sleep(random.expovariate(len(sides) * VICTIM_PER_S))
    return took, errors


def flood(
    kind: str, floods: list[Asked], meanwhile: Callable[[Callable[[], object]], Any]
) -> tuple[list[float], Any]:
    """Runs the neighbours, and returns their admitted rates and the result of `meanwhile`.

    That callback receives the function that starts the flood.
    """
    program = ["bench.flood"] if kind == "frames" else ["bench.tenants", "--as-neighbour", kind]
    generators = [Generator([sys.executable, "-m", *program, each.text()], os.environ) for each in floods]
    try:
        for generator in generators:
            generator.expect("warm")
        result = meanwhile(lambda: [generator.go() for generator in generators])
        reports = [generator.expect("measured") for generator in generators]
    finally:
        for generator in generators:
            generator.close()
    return [each["good"] / each["seconds"] for each in reports], result


class Trial:
    """One cluster, with the namespaces of all measurements."""

    def __init__(self, side: Holdfast) -> None:
        self._side = side
        Commands(side.endpoints)("plan", "pause", "--all")  # flood.py does not follow a leader
        for options in (
            *((name,) for name in (*VICTIMS[1:], "free")),
            *((f"limited-{size}", "--max-rate", str(limit)) for size, limit in LIMITS.items()),
            ("unary", "--max-rate", str(UNARY_LIMIT)),
            ("generous", "--max-rate", "100M"),
        ):
            made = Commands(side.endpoints)("namespace", "create", *options)
            assert made.status == 0, made.err

    def leader(self, namespace: str) -> str:
        replicas = self._side.nodes[0].replicas()
        group = next(each.shard.group for each in replicas if each.shard.namespace == namespace)
        return self._side.cluster.leader(group).address

    def victim_of(self, namespace: str, *, is_apart: bool) -> tuple[str, str]:
        """Returns the endpoints, and a victim namespace that has the same leader as `namespace`.

        With `is_apart`, the victim has another leader.
        """
        leader = self.leader(namespace)
        fitting = [name for name in VICTIMS if (self.leader(name) != leader) == is_apart]
        if not fitting:
            print(f"no victim has the wanted leader beside {namespace}")
        return self._side.endpoints, (fitting or VICTIMS)[0]

    def alone(self, namespace: str) -> float:
        """Measures the rate of a closed loop, once all other namespaces are inactive."""
        wait(ACTIVE_S + 1)
        return flood("frames", [Asked(self.leader(namespace), 0, 2, 5000, namespace)], lambda go: go())[0][0]

    async def unary_sum(self, nodes: int) -> float:
        """Measures the puts per second of 60 callers that ignore refusals, spread over `nodes` nodes."""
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


def compare(trials: list[Trial], kind: str, size: int, is_limited: bool, options: argparse.Namespace) -> None:
    """Prints the victim's latency in the quiet cluster and in the flooded one."""
    namespace = f"limited-{size}" if is_limited else "free"
    rate = 0 if kind in CALLERS else 10 * LIMITS[size] if is_limited else FLOOD_PER_S[size]
    sides = [trial.victim_of(namespace, is_apart=options.apart) for trial in trials]
    calm: list[float] = []
    loud: list[float] = []
    errors, admitted = 0, [0.0, 0.0]

    def run(rates: dict[int, float], seconds: float) -> tuple[list[float], Any]:
        floods = [
            Asked(trials[side].leader(namespace), each, seconds, 5000, namespace, size, KEYS)
            for side, each in rates.items()
        ]
        return flood(kind, floods, lambda go: uvloop.run(victim(sides, seconds, go)))

    modest = 0.0 if options.idle else run({0: rate, 1: rate}, TRIAL_S)[0][0]
    modest = min(modest, LIMITS[size]) if is_limited else modest
    for side in (0, 1) * options.pairs:
        got, (took, failed) = run({side: rate} | ({1 - side: modest} if modest else {}), options.seconds)
        loud += took[side]
        calm += took[1 - side]
        errors += failed
        for at, each in enumerate(got):
            admitted[at] += each / (2 * options.pairs)
    (calm_50, calm_99), (loud_50, loud_99) = (
        [1e3 * percentiles.at(sorted(samples), point) for point in (50, 99)] for samples in (calm, loud)
    )
    print(
        f"{kind:6} {size:5} B {'limited' if is_limited else 'free':7}"
        f" admitted {admitted[1]:5.0f} -> {admitted[0]:5.0f}/s"
        f"  p50 {calm_50:5.2f} -> {loud_50:5.2f} ms  p99 {calm_99:6.2f} -> {loud_99:6.2f} ms"
        f" {100 * (loud_99 / calm_99 - 1):+4.0f} %  {len(loud)} samples, {errors} errors",
        flush=True,
    )


def check_limits(trial: Trial, pairs: int) -> None:
    """Prints what a limit costs, and how well it holds."""
    for _ in range(pairs):
        free, generous = trial.alone("free"), trial.alone("generous")
        print(f"alone: {free:.0f} puts/s without a limit, {generous:.0f} with one that it never reaches")
    for nodes in (1, 3):
        rate = asyncio.run(trial.unary_sum(nodes))
        print(f"a limit of {UNARY_LIMIT}/s at {nodes} of 3 nodes: {rate:.0f}/s over {SUM_S:g} s", flush=True)


def main() -> None:
    kinds = ["frames", *CALLERS]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--neighbours", nargs="+", choices=kinds, default=kinds[:1])
    parser.add_argument("--values", nargs="+", type=int, choices=list(LIMITS), default=list(LIMITS))
    parser.add_argument("--modes", nargs="+", choices=("limited", "free"), default=("limited", "free"))
    parser.add_argument("--apart", action="store_true", help="another node leads the victim's shard")
    parser.add_argument("--idle", action="store_true", help="the other cluster has no neighbour")
    parser.add_argument("--pairs", type=int, default=1)
    parser.add_argument("--seconds", type=float, default=9, help="of each half of a pair")
    parser.add_argument("--limits", action="store_true", help="instead: what limits cost, and how they hold")
    parser.add_argument("--as-neighbour", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.as_neighbour:
        uvloop.run(neighbour(options.as_neighbour[0], Asked(**json.loads(options.as_neighbour[1]))))
        return
    with contextlib.ExitStack() as stack:

        def trial() -> Trial:
            home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            return Trial(stack.enter_context(holdfast_side.running(home)))

        if options.limits:
            check_limits(trial(), options.pairs)
            return
        trials = [trial(), trial()]
        for kind, size, mode in itertools.product(options.neighbours, options.values, options.modes):
            compare(trials, kind, size, mode == "limited", options)


if __name__ == "__main__":
    main()
