"""Runs the faults at full length, and measures cost and overload. Prints each figure beside its target.

The variable CLIENTS selects among python, go, node, java, rust and curl. Exit status 1: a target was missed,
or a client could not be installed.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import shutil
import statistics
import tempfile
import time
from functools import partial
from pathlib import Path

from holdfast_chaos.cluster.cluster import Cluster

from tests.clients import faults, gateways, half_broken, near, services
from tests.clients.driving import PACKAGES, Client, Driver, build_service, chosen, install, plant
from tests.clients.histories import History
from tests.clients.languages import Installed
from tests.integration.example_programs import Missing
from tests.integration.process_cluster import running
from tests.integration.secured_cluster import command

FAULTS = faults.FAULTS | half_broken.FAULTS
PARTS = (*FAULTS, "devices", "services", "near", "hit", "cost", "burst", "flood")
BARE = ("python", "rust", "curl")
PAIRS = 40
CALLS = 50
WARM_UP_CALLS = 3000
BURST_PUTS = 20_000
FLOOD_S = 8
VALUE = "v" * 256
FLOOD_VALUE = "v" * 4096
"""With small values, one core cannot make calls at ten times the cluster's rate."""
FLOOD_KEYS = 2000

missed: list[str] = []


def report(part: str, client: str, figure: str, target: str, is_met: bool) -> None:
    print(f"{part:16}{client:12}{figure:62} {target:22}{'ok' if is_met else 'MISSED'}", flush=True)  # noqa: T201
    if not is_met:
        missed.append(part)


def figures(fault, stage: faults.Stage, name: str, load: faults.Load):
    """Yields figure, target, and whether that is met."""
    if fault in half_broken.FAULTS.values():
        yield from half_broken.figures(stage, load)
        return
    problems, ends = faults.problems(name, load), [end for _, end in load.calls]
    counts = f"{len(ends)} calls, {len(load.failures)} failed, {len(load.wrong_counters)} wrong counters"
    if fault is not faults.outage:
        problems = problems or list(map(str, load.failures))
    target = "exact, no gap" if fault is faults.outage else "none"
    yield counts if load.is_bare else f"{counts}, {len(load.gaps)} gaps", target, not problems
    yield from ((problem, "", False) for problem in problems[:3])
    if fault is faults.freeze and not load.is_bare:
        pause = max(later - earlier for earlier, later in itertools.pairwise(ends))
        slowest = max(end - began for began, end in load.calls)
        yield f"longest pause {pause:.2f} s (slowest call {slowest:.2f} s)", "at most 3 s", pause <= 3
    elif fault is faults.cut_off:
        rate = sum(stage.began + 3 <= end < stage.ended for end in ends) / (stage.ended - stage.began - 3)
        share = rate * faults.PACE_S / faults.CALLERS
        before = sum(stage.began - faults.BEFORE_S <= end < stage.began for end in ends) / faults.BEFORE_S
        yield (
            f"{share:.0%} of the pace after 3 s: {rate:.1f}/s, before {before:.1f}/s",
            "at least 90%",
            share >= 0.9,
        )
    elif fault is faults.outage:
        late = min(end for end in ends if end > stage.began) - stage.ended
        yield f"first success {late:+.2f} s after a majority was ready", "at most 2 s", late <= 2


async def run_faults(home: Path, commands: dict[str, list[str]], titles: list[str]) -> None:
    packages, bare = (
        {n: c for n, c in commands.items() if n in kind} for kind in (("python", *PACKAGES), BARE)
    )
    async with faults.staged(Cluster(home), packages, bare, is_full=True) as stage:
        for title in titles:
            for name, load in (await stage.run(FAULTS[title])).items():
                for figure in figures(FAULTS[title], stage, name, load):
                    report(title, name, *figure)
            report_history(title, "history", stage.history, [*packages, faults.BARE_STREAM])


async def run_device_faults(home: Path, packages: dict[str, list[str]]) -> None:
    async with faults.staged(Cluster(home), packages, {}, is_full=True, evicts=False) as stage:
        for fault in faults.FOR_DEVICES:
            report_history("devices", fault.__name__, await stage.run_with_devices(fault), [*packages])
            for name, gateway in (await gateways.run(stage, fault)).items():
                figure = f"{sum(gateway.reports.values())} syncs, {len(gateway.problems)} failed or missed"
                report(f"syncs {fault.__name__}", name, figure, "none", not gateway.problems)


def report_history(part: str, title: str, history: History, sessions: list[str]) -> None:
    problems = history.problems()
    counts = ", ".join(f"{history.succeeded(name)} {name}" for name in sessions)
    report(part, title, counts, "valid", not problems)
    for problem in problems[:3]:
        report(part, title, problem, "", False)


def check_services(home: Path, clients: dict[str, Installed]) -> None:
    commands = {name: build_service(name, installed, home) for name, installed in clients.items()}
    for part, bound_ms in (("services", 0), ("services near", near.BOUND_MS)):
        asyncio.run(services.check(home / f"services-{bound_ms}", commands, bound_ms, partial(report, part)))


def check_near_caches(home: Path, clients: dict[str, Installed]) -> None:
    drivers = {name: installed.driver for name, installed in clients.items()}
    planted = {name: plant(name, installed, home) for name, installed in clients.items()}
    for name, reader in asyncio.run(near.check(home / "near", drivers, planted, rounds=4)).items():
        is_planted, wrong = name.startswith("planted"), len(reader.problems)
        figure = f"{name}: {reader.reads} reads, {reader.stale_reads} stale, {wrong} too old"
        is_met = bool(wrong) == is_planted and reader.stale_reads > 0  # Only a hit can be stale.
        report("near", "", figure, "caught" if is_planted else "none too old", is_met)


def measure_hits(home: Path, clients: dict[str, Installed]) -> None:
    """Compares a hit in the near cache, which is not linearizable, with a lone get from three nodes."""
    with running(home / "hit") as cluster:
        for name in filter(clients.__contains__, PACKAGES):
            with Driver(clients[name].driver, cluster.endpoints) as driver:
                client = driver.connect(None, near={"prefixes": ["key"]})
                hit_us = partial(call_us, client, "get", 200_000, level="BOUNDED", bound_ms=near.BOUND_MS)
                call_us(client, "put")
                call_us(client, "get", WARM_UP_CALLS)
                pairs = [(hit_us(), call_us(client, "get", 300)) for _ in range(9)]
            hit, get = map(statistics.median, zip(*pairs, strict=True))
            figure = f"hit {hit:.2f} us (not linearizable), get {get:.0f} us: {get / hit:.0f} times"
            report("hit", name, figure, "at least 20", get >= 20 * hit)


def call_us(client: Client, call: str, count: int = CALLS, **level) -> float:
    began = time.perf_counter()
    client("repeat", call=call, key="key", value="v" * 100, count=count, **level)
    return 1e6 * (time.perf_counter() - began) / count


def measure_cost(name: str, command: list[str], endpoint: str) -> None:
    """One caller and one node, where the client's share of a call is greatest."""
    with Driver(command, endpoint) as driver:
        both = driver.connect(None), driver.connect_bare(endpoint)
        for client in both:
            call_us(client, "put", WARM_UP_CALLS // 10)
            call_us(client, "get", WARM_UP_CALLS)
        for call in ("get", "put"):
            orders = [1, -1] * (PAIRS // 2)
            pairs = [[call_us(client, call) for client in both[::order]][::order] for order in orders]
            low, more, high = statistics.quantiles(package / stub - 1 for package, stub in pairs)
            stub_us = statistics.median(stub for _, stub in pairs)
            figure = (
                f"{call} {more:+.1%} over the stub's {stub_us:.0f} us (quartiles {low:+.0%}, {high:+.0%})"
            )
            report("cost", name, figure, "at most +10%", more <= 0.1)


def measure_burst(name: str, driver: Driver) -> None:
    client = driver.connect(30_000, namespace="load")
    for which in ("first", "second"):
        began = time.perf_counter()
        found = client("burst", count=BURST_PUTS, prefix="burst/", value=VALUE)
        took_s = time.perf_counter() - began
        figure = (
            f"{which}: {found['succeeded']} of {BURST_PUTS} puts in {took_s:.1f} s {found['failed'] or ''}"
        )
        report("burst", name, figure, "all", found["succeeded"] == BURST_PUTS)


def peak_rate(client: Client) -> float:
    """Of puts in bursts that the cluster serves in time, for as long as a flood lasts."""
    began, succeeded = time.perf_counter(), 0
    while time.perf_counter() < began + FLOOD_S:
        succeeded += client("burst", count=FLOOD_KEYS, prefix="flood/", value=FLOOD_VALUE)["succeeded"]
    return succeeded / (time.perf_counter() - began)


def measure_flood(name: str, driver: Driver) -> None:
    """Offers ten times the peak rate, with the default timeout."""
    client = driver.connect(None, namespace="load")
    peak_rate(client)  # until the nodes take snapshots, they are faster than they can stay
    peak = peak_rate(client)
    found = client(
        "flood", rate=int(10 * peak), seconds=FLOOD_S, prefix="flood/", value=FLOOD_VALUE, keys=FLOOD_KEYS
    )
    share = found["in_time"] / FLOOD_S / peak
    offered = (found["succeeded"] + sum(found["failed"].values())) / FLOOD_S / peak
    report(
        "flood",
        name,
        f"{share:.2f} of {peak:.0f} puts/s, offered {offered:.1f}",
        "at least 0.8",
        share >= 0.8,
    )
    figure = (
        f"refusals take {found['refusal_p50_ms']:.0f} ms, {found['peak_rss_mb']:.0f} MB, {found['failed']}"
    )
    report("flood", name, figure, "at most 100 ms", found["refusal_p50_ms"] <= 100)


def measure_overload(home: Path, commands: dict[str, list[str]], *, with_flood: bool) -> None:
    """Nodes and clients have half of the cores each, so that a flood does not take the CPU of the nodes."""
    cores = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, cores[::2])
    with running(home) as cluster:
        os.sched_setaffinity(0, cores[1::2] or cores)
        command(cluster, "namespace create load --hashed --shards 48 --timeout 60s")
        for name, words in commands.items():
            with Driver(words, cluster.endpoints) as driver:
                measure_burst(name, driver)
                if with_flood and name in PACKAGES:
                    measure_flood(name, driver)


def main() -> None:
    parser = argparse.ArgumentParser(prog="make clients ARGS=", description=__doc__)
    parser.add_argument("parts", nargs="*", help=f"of {', '.join(PARTS)}; default: all")
    parts = parser.parse_args().parts or PARTS
    if unknown := set(parts) - set(PARTS):
        parser.error(f"{', '.join(unknown)}: the parts are {', '.join(PARTS)}")
    titles = [title for title in FAULTS if title in parts]
    home, installed = Path(tempfile.mkdtemp(prefix="holdfast-clients-")), {}
    for name in chosen(*PACKAGES, *(BARE if titles else ("python",))):
        try:
            installed[name] = install(name, home)
        except Missing as missing:
            report("install", name, str(missing), "", False)
    commands = {name: each.driver for name, each in installed.items()}
    if titles:
        asyncio.run(run_faults(home / "faults", commands, titles))
    clients = {name: words for name, words in commands.items() if name in ("python", *PACKAGES)}
    if "devices" in parts:
        asyncio.run(run_device_faults(home / "devices", clients))
    for part, run in (("services", check_services), ("near", check_near_caches), ("hit", measure_hits)):
        if part in parts:
            run(home, {name: installed[name] for name in clients})
    if "cost" in parts:
        with running(home / "cost", nodes=1) as cluster:
            for name in filter(commands.__contains__, PACKAGES):
                measure_cost(name, commands[name], cluster.endpoints)
    if {"burst", "flood"} & set(parts):
        measure_overload(home / "overload", clients, with_flood="flood" in parts)
    if missed:
        raise SystemExit(f"{len(missed)} missed. The logs of the nodes are in {home}")
    shutil.rmtree(home)


if __name__ == "__main__":
    main()
