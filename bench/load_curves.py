"""Measures scaling curves for shards, keys, value sizes, callers and a hot key.

Each yields a point as soon as it is measured. Each point uses a fresh cluster, except for keys, where filling
the cluster would take longer than measuring.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from holdfast_node.monitoring.heap_trim import TRIM_EVERY_S

from bench.bench import Bench
from bench.cuts import cuts
from bench.driving import Run
from bench.holdfast_side import CALM_S, Holdfast
from bench.load import KEYS, VALUE_BYTES, Load
from bench.processes import rss_bytes
from bench.quiet import wait
from bench.scale_record import Figures

MANY = 256
FEW = 64
BIG_BUDGET = 2 << 30
FILLED_BYTES = 64 << 20
HOT_RATE = 8_000.0
Points = Iterator[tuple[float, Figures]]


def figures_of(prefix: str, run: Run) -> Figures:
    """Returns the rate, latencies, errors and CPU times of a run, under names that start with `prefix`."""
    if not run.samples:
        return {f"{prefix}_errors": float(run.errors)}
    return {
        f"{prefix}_rate": run.rate,
        f"{prefix}_p50_ms": run.ms(50),
        f"{prefix}_p99_ms": run.ms(99),
        f"{prefix}_errors": float(run.errors),
        **{f"{prefix}_us_{name.replace(' ', '_')}": us for name, us in run.cpu_us.items()},
    }


def both(bench: Bench, side: Holdfast, load: Load) -> Figures:
    """Measures puts, then gets, on a cluster that `load` fills first."""
    load = replace(load, seconds=bench.seconds, warmup=bench.warmup)
    puts = side.run(replace(load, kind="put"))
    gets = side.run(replace(load, kind="lget", fill=False))
    return {**figures_of("put", puts), **figures_of("get", gets)}


def shards(bench: Bench, points: Sequence[float]) -> Points:
    """Measures puts and gets for each number of shards, with the keys spread evenly over them."""
    load = Load("put", "", callers=MANY, fill=True)
    for count in points:
        with bench.ours(splits=cuts(int(count), load)) as side:
            yield count, both(bench, side, load)


def keys(bench: Bench, points: Sequence[float]) -> Points:
    """Measures one shard as its keys grow, letting the cluster come to rest after each fill."""
    there = 0
    with bench.ours(budget_bytes=BIG_BUDGET) as side:
        for count in sorted(points):
            load = Load("put", "", callers=MANY, keys=int(count), fill=True, fill_from=there)
            side.run(replace(load, kind="lget", callers=1, warmup=0.0, seconds=0.1))
            side.come_to_rest()
            before = side.snapshots()
            figures = both(bench, side, replace(load, fill=False))
            there = int(count)
            # A snapshot during the measurement costs CPU time, and each changed bucket is copied.
            figures["snapshots_meanwhile"] = float(side.snapshots() != before or any(side.writes_snapshot()))
            wait(TRIM_EVERY_S + CALM_S)
            figures["rss_mb"] = max(rss_bytes(node.pid) for node in side.nodes) / 1e6
            yield count, figures


def values(bench: Bench, points: Sequence[float]) -> Points:
    """Measures each value size, with fewer keys for large values so that the data stays near 64 MiB."""
    for size in points:
        count = int(min(KEYS, max(100, FILLED_BYTES // size)))
        load = Load("put", "", callers=FEW, keys=count, value_bytes=int(size), fill=True)
        with bench.ours() as side:
            figures = both(bench, side, load)
        for kind in ("put", "get"):
            figures[f"{kind}_mb_s"] = figures.get(f"{kind}_rate", 0.0) * size / 1e6
        yield size, figures


def callers(bench: Bench, points: Sequence[float]) -> Points:
    """Measures each number of callers, which share one SDK session for each generator."""
    for count in points:
        load = Load("put", "", callers=int(count), fill=True)
        with bench.ours() as side:
            yield count, both(bench, side, load)


def hot(bench: Bench, points: Sequence[float]) -> Points:
    """Measures an open loop with 95 % reads, of which each point's percentage goes to one key."""
    for percent in points:
        load = Load("mixed", "", keys=KEYS, value_bytes=VALUE_BYTES, rate=HOT_RATE, hot=percent / 100)
        load = replace(load, seconds=2 * bench.seconds, warmup=bench.warmup, fill=True)
        with bench.ours() as side:
            yield percent, figures_of("mixed", side.run(load))
