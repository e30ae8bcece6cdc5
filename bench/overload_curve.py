"""Measures goodput, refusals, memory and leader changes under overload, and the time to recover.

The peak is the rate of a closed loop of the same clients (flood.py). Then the clients send one, two and three
times as much in an open loop, and give up after a second. A few other requests, sent by the SDK, show how
other users are affected before, during and after the overload.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import holdfast

from bench import percentiles
from bench.bench import Bench
from bench.driving import Generator
from bench.flood import Asked
from bench.holdfast_side import Holdfast
from bench.load_curves import Points
from bench.processes import peak_rss_bytes, rss_bytes
from bench.scale_record import Figures
from bench.turns import elections

Said = Mapping[str, Any]
PROBES_A_SECOND = 50.0
PATIENCE_S = 1.0
AFTER_S = 6.0
NORMAL_FACTOR = 3.0
"""The p90 in a window may be this many times higher than before and still count as normal."""
NORMAL_MS_MIN = 10.0
WINDOW_S = 0.5


class Probe(NamedTuple):
    """One request of another user: when it was sent, its duration, and whether it succeeded."""

    asked: float
    took: float
    good: bool


async def probe(endpoints: str, seconds: float) -> list[Probe]:
    """Sends a put and a get in turn for some seconds, at a low rate."""
    probes: list[Probe] = []
    async with holdfast.connect(endpoints, timeout_s=PATIENCE_S) as client, asyncio.TaskGroup() as tasks:

        async def one(number: int) -> None:
            began = time.monotonic()
            key = b"probe/%d" % (number % 100)
            try:
                await (client.put(key, b"v") if number % 2 else client.get(key))
            except holdfast.HoldfastError:
                probes.append(Probe(began, time.monotonic() - began, good=False))
            else:
                probes.append(Probe(began, time.monotonic() - began, good=True))

        for number in range(int(seconds * PROBES_A_SECOND)):
            tasks.create_task(one(number))
            await asyncio.sleep(1 / PROBES_A_SECOND)
    return sorted(probes)


def p90_ms(probes: Sequence[Probe]) -> float:
    """Returns the p90 latency of the probes. A failed request counts with the whole timeout."""
    took = sorted(each.took if each.good else PATIENCE_S for each in probes)
    return percentiles.at(took, 90) * 1e3 if took else 0.0


def recovered_after(probes: Sequence[Probe], ended: float, normal_ms: float) -> float:
    """Returns the time from `ended` to the end of the last abnormal window, or 0 if all were normal."""
    last = 0.0
    for probe in probes:
        window = int((probe.asked - ended) / WINDOW_S)
        if (window + 1) * WINDOW_S <= last:  # also skips windows before `ended`
            continue
        inside = [p for p in probes if window <= (p.asked - ended) / WINDOW_S < window + 1]
        if p90_ms(inside) > normal_ms:
            last = (window + 1) * WINDOW_S
    return last


def overload(bench: Bench, points: Sequence[float]) -> Points:
    """Measures an overload at each multiple of the peak rate in `points`."""
    for times in points:
        with bench.ours() as side:
            flood(side, 0.0, bench.warmup)
            peak = flood(side, 0.0, bench.seconds)
            yield times, overloaded(bench, side, peak["good"] / peak["seconds"], times)


def flood(side: Holdfast, rate: float, seconds: float, meanwhile: Callable[[], None] = lambda: None) -> Said:
    """Runs flood.py once, and returns its report."""
    options = Asked(side.cluster.leader().address, rate, seconds, int(PATIENCE_S * 1000))
    generator = Generator([sys.executable, "-m", "bench.flood", options.text()], os.environ)
    try:
        generator.expect("warm")
        generator.go()
        meanwhile()
        return generator.expect("measured")
    finally:
        generator.close()


def overloaded(bench: Bench, side: Holdfast, peak: float, times: float) -> Figures:
    before = asyncio.run(probe(side.endpoints, 2.0))
    normal_ms = max(NORMAL_MS_MIN, NORMAL_FACTOR * p90_ms(before))
    terms = side.terms()
    rss = [rss_bytes(node.pid) for node in side.nodes]
    seconds = 2 * bench.seconds
    probes: list[Probe] = []
    ended = 0.0

    def meanwhile() -> None:
        nonlocal ended
        ended = time.monotonic() + seconds
        probes.extend(asyncio.run(probe(side.endpoints, seconds + AFTER_S)))

    report = flood(side, times * peak, seconds, meanwhile)
    during = [each for each in probes if each.asked < ended]
    return {
        "peak_rate": peak,
        "asked_rate": times * peak,
        "goodput": report["good"] / report["seconds"],
        "goodput_of_peak": report["good"] / report["seconds"] / peak,
        **refusals(report),
        "rss_mb": max(peak_rss_bytes(node.pid) for node in side.nodes) / 1e6,
        "rss_before_mb": max(rss) / 1e6,
        "leader_changes": elections(terms, side.terms()),
        "probe_before_ms": p90_ms(before),
        "probe_during_ms": p90_ms(during),
        "recovered_s": recovered_after(probes, ended, normal_ms),
    }


def refusals(report: Said) -> Figures:
    """Summarizes how requests failed: the reasons, the delay of refusals, and the unsent requests."""
    refused = report["refused_ms"]
    return {
        **{f"errors_{reason.lower()}": count for reason, count in report["reasons"].items()},
        "errors": sum(report["reasons"].values()),
        "unsent": report["unsent"],
        "unanswered": report["unanswered"],
        "took_p50_ms": report["took_ms"].get("p50", 0.0),
        "took_p99_ms": report["took_ms"].get("p99", 0.0),
        "refused_p50_ms": refused.get("p50", 0.0),
        "refused_p99_ms": refused.get("p99", 0.0),
    }
