"""Measures devices: `python -m bench.fleet return|idle`.

    return    a fleet returns at once; with --tls, each device makes a handshake of its own
    idle      what an idle gRPC connection costs a node

The documents are made by the product's code and written as keys, which is many times faster than Update.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import tempfile
import threading
import time
import zlib
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import holdfast
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.home import SEAL, Home
from holdfast._shared.documents.patches import dumps
from holdfast._shared.revised import ending_with
from holdfast.v1.cache_pb2 import Operation
from holdfast_chaos.cluster import releases
from holdfast_cli.tools.fleet.fleet import SETTINGS

from bench import driving, go_driver, percentiles, spread
from bench.bench import exit_on_sigterm
from bench.holdfast_side import Holdfast
from bench.processes import CpuMeter, StealMeter, peak_rss_bytes, rss_bytes
from bench.quiet import wait
from bench.turns import elections
from tests.integration.process_cluster import ProcessCluster
from tests.integration.secured_cluster import SecuredCluster, all_connected, command

BATCH, PEAK_DEVICES, WINDOW_S = 1000, 10_000, 5
SHARED_CONNS = 100
"""The number of shared connections to each node."""
DEADLINE_S, IDLE_S = 120, 5
TEN = {name: values[0] for name, values in SETTINGS.items()}
LABELS = {
    "site": "oslo", "floor": "3", "room": "312", "model": "lamp-2", "vendor": "acme", "owner": "facilities",
    "batch": "2026-11", "ring": "stable", "region": "eu-north", "tier": "standard",
}  # fmt: skip
MISSED = {"brightness": 80}


class Fleet(NamedTuple):
    """A cluster for devices, with the addresses that they call and goload's TLS flags."""

    name: str
    side: Holdfast
    client: holdfast.BlockingClient
    ports: list[str]
    tls: dict[str, str]

    def pids(self) -> dict[str, int]:
        """Returns the process ids by name."""
        return {f"node {node.number}": node.pid for node in self.side.nodes}

    def goload(self, load: str, **flags: object) -> list[str]:
        return go_driver.command(load, self.ports, deadline=DEADLINE_S, **self.tls, **flags)


@contextmanager
def running(name: str, home: Path, environment: dict[str, str], options) -> Iterator[Fleet]:
    with closing((SecuredCluster if options.tls else ProcessCluster)(home)) as cluster:
        cluster.environment |= environment
        ports = cluster.endpoints.split(",") if options.main_port else cluster.add_device_ports()
        cluster.start(init=True)
        all_connected(cluster)
        command(cluster, "plan pause balance split-by-load merge")  # each would cause elections
        command(cluster, "plan limits --split-bytes 1GiB")
        command(cluster, "namespace create fleet --hashed --noevict --shards 3 --budget 1GiB")
        tls = cluster.nodes[1].tls
        flags = {"ca": tls.ca, "cert": tls.cert, "key": tls.key} if tls else {}
        with holdfast.connect_blocking(
            cluster.endpoints, namespace="fleet", timeout_s=120, tls=tls
        ) as client:
            yield Fleet(name, Holdfast(cluster, 1), client, ports, flags)


def patched(document: Document, **given) -> Document:
    for name, patch in given.items():
        document.section(name).patch(patch, document.now_ms, replace=False)
    return document


def home_in(device: str, value: bytes) -> Home:
    """Returns the home that sealed a document."""
    return Home(SEAL.unpack(value[-SEAL.size :])[1] ^ zlib.crc32(device.encode()))


async def create_sealed(names: list[str], value: bytes, home: Home, client: holdfast.Client) -> None:
    swaps = (
        {"value": value[: -SEAL.size] + home.seal(name, 0), "ends_with_revision": True} for name in names
    )
    kinds = (Operation(compare_and_set=swap).SerializeToString() for swap in swaps)
    await asyncio.gather(*(client._write(name, kind, None) for name, kind in zip(names, kinds, strict=True)))


def filled(client: holdfast.BlockingClient, count: int, value: bytes, home: Home | None = None) -> list[str]:
    """Stores one document for `count` devices, sealed by `home` if given, and returns their names."""
    names = [f"lamp-{n:07}" for n in range(count)]
    for first in range(0, count, BATCH):
        if home:
            client.run(partial(create_sealed, names[first : first + BATCH], value, home))
        else:
            client.put_many(dict.fromkeys(names[first : first + BATCH], value))
    return names


def idle(fleet: Fleet, options) -> None:
    """Measures what idle connections cost the first node, after one health check on each."""

    def connected(count: int):
        return driving.warm(lambda *_: fleet.goload("idle", conns=count), 1)

    count = options.devices or 10_000
    with connected(1):  # allocates what the first call needs, which is not the cost of connections
        pids = {name: pid for name, pid in fleet.pids().items() if name.startswith("node 1")}
        empty, terms = sum(map(rss_bytes, pids.values())), fleet.side.terms()
    with connected(count):
        meter = CpuMeter(pids)
        wait(IDLE_S)
        share, full = sum(meter.seconds().values()) / IDLE_S, sum(map(rss_bytes, pids.values()))
        files = sum(len([*Path(f"/proc/{pid}/fd").iterdir()]) for pid in pids.values())
    print(
        f"{fleet.name}: {count} idle connections, {(full - empty) / count / 1000:.1f} KB each;"
        f" {full // 10**6} MB in all, {files} open files, {share:.1%} of a core;"
        f" elections {elections(terms, fleet.side.terms())}"
    )


def left_behind(fleet: Fleet, options) -> list[str]:
    """Writes documents with one change that their devices have missed. Returns goload's line for each."""
    settings = {name + "_2345"[n].strip("_"): value for n in range(5) for name, value in TEN.items()}
    settings = dict([*settings.items()][: options.fields])
    print(f"desired {len(dumps(settings))} B, whole document {len(dumps(settings) * 2 + dumps(LABELS))} B")
    now_ms = int(1000 * time.time())
    fleet.client.devices.sync("home")
    home = home_in("home", fleet.client.get("home").value)
    fleet.client.delete("home")
    value = patched(
        Document("", b"", 0, now_ms, home), desired=settings, reported=settings, labels=LABELS
    ).encoded()
    # All devices know revision 1, so one value serves for all. The first batch raises each shard above it.
    filled(fleet.client, BATCH, value)
    fleet.client.delete_range(prefix="lamp-")
    known, changed = (
        Document("", ending_with(value, 1) if home else value, 1, now_ms, home) for _ in range(2)
    )
    count = options.devices or (10_000 if options.tls else 100_000)
    lines, missed = [], dumps(MISSED)
    for name in filled(fleet.client, count, patched(changed, desired=MISSED).encoded(), home):
        known.device = name
        lines.append(f"{name} {known.point('desired')} {missed}\n")
    fleet.side.come_to_rest(calm_s=1)
    return lines


def returned(fleet: Fleet, lines: list[str], **flags: object) -> float:
    """Lets these devices sync, while others call too. Prints what happened, and returns syncs a second."""
    side, client, is_over = fleet.side, fleet.client, threading.Event()
    (devices := side.cluster.home / "devices").write_text("".join(lines))
    words = fleet.goload("fleet", devices=devices, conns=0 if fleet.tls else SHARED_CONNS, **flags)
    calls = {"put": lambda: client.put("other", "x"), "devices.get": lambda: client.devices.get("none")}
    terms, stolen, others = side.terms(), StealMeter(), {}
    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        stack.callback(is_over.set)
        one_core = {**os.environ, "GOMAXPROCS": "1"}
        with driving.driven(
            lambda _, file: [*words, f"-samples={file}"], 1, fleet.pids(), one_core
        ) as driver:
            run = driver.measure(
                meanwhile=lambda: others.update(
                    {n: pool.submit(times_ms, calls[n], is_over.is_set) for n in calls}
                )
            )
    counts, windows = run.said[0]["counts"], Counter(int(at / WINDOW_S) for at in run.samples)
    sizes = [round(counts.pop(f"{part} bytes") / run.operations) for part in ("request", "response")]
    devices_us = run.cpu_us.pop("generator")
    nodes_us = sum(run.cpu_us.values())
    print(f"{fleet.name}, {flags}: {run.operations} in {run.seconds:.1f} s, {run.rate:.0f} syncs/s")
    print(
        f"  failures {run.errors}; elections {elections(terms, side.terms())}; {counts}",
        run.said[0]["last_error"],
    )
    print(f"  a second, by {WINDOW_S} s: {[windows[n] // WINDOW_S for n in range(max(windows) + 1)]}")
    print(f"  a sync: bytes {sizes}, nodes {nodes_us:.0f} us, devices {devices_us:.0f} us; {stolen}")
    for name, future in others.items():
        took = sorted(ms for window in future.result() for ms in window)
        p50, p99 = (percentiles.at(took, point) for point in (50, 99))
        longest = [*map(max, future.result())]
        print(
            f"  {len(took)} of {name}, ms: p50 {p50}, p99 {p99}; longest by {WINDOW_S} s: {longest}",
            flush=True,
        )
    return run.rate


def returning(fleets: list[Fleet], options) -> None:
    """Measures the clusters one after the other. The one that goes first changes with each round."""
    lines = {fleet.name: left_behind(fleet, options) for fleet in fleets}
    for jitter in options.jitter:
        rates = defaultdict(list)
        for number in range(options.rounds):
            for fleet in fleets[:: -1 if number % 2 else 1]:
                rates[fleet.name].append(rate := returned(fleet, lines[fleet.name], jitter=jitter))
                if options.peak:
                    peak = returned(fleet, lines[fleet.name][:PEAK_DEVICES], window=256)
                    print(f"share of the peak: {rate / peak:.2f}")
        if options.before:
            print(f"syncs a second, now / before: {spread.of_ratios(rates['now'], rates['before'])}")
    for fleet in fleets:
        peaks = {name: peak_rss_bytes(pid) // 10**6 for name, pid in fleet.pids().items()}
        print(f"{fleet.name}, most memory, MB: {peaks}")


def times_ms(call, is_over) -> list[list[int]]:
    """Makes 20 calls a second in an open loop, and returns their latencies by time window.

    A failed call counts as a minute.
    """
    took, began = defaultdict(list), time.monotonic()

    def timed(due: float) -> None:
        window = took[(due - began) // WINDOW_S]
        try:
            call()
            window.append(round(1000 * (time.monotonic() - due)))
        except holdfast.HoldfastError:
            window.append(60_000)

    with ThreadPoolExecutor(32) as pool:
        while not is_over():
            pool.submit(timed, time.monotonic())
            wait(0.05)
    return [window for _, window in sorted(took.items())]


def options_of(arguments: list[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.fleet",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("part", choices=("return", "idle"))
    parser.add_argument("--devices", type=int, help="default: 100000; with --tls or idle 10000")
    parser.add_argument("--tls", action="store_true", help="mutual TLS, and a connection for each device")
    parser.add_argument("--main-port", action="store_true", help="without `device_port`")
    parser.add_argument(
        "--before", metavar="VERSION", help="also measure the nodes of this version or commit"
    )
    parser.add_argument("--rounds", type=int, default=1, help="returns to each cluster")
    group = parser.add_argument_group("of return")
    group.add_argument(
        "--fields", type=int, default=20, choices=range(10, 51, 10), help="settings of a device"
    )
    group.add_argument("--jitter", type=int, nargs="*", default=[0], help="seconds; a run for each")
    group.add_argument("--peak", action="store_true", help="compare each return with 256 devices at a time")
    options = parser.parse_args(arguments)
    if options.before and (obstacle := releases.obstacle(options.before)):
        parser.error(obstacle)
    return options


def main() -> None:
    options = options_of()
    exit_on_sigterm()
    go_driver.built()
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        sides = {"now": {}}
        if options.before:
            sides["before"] = releases.environment(options.before)
        fleets = [stack.enter_context(running(name, home / name, sides[name], options)) for name in sides]
        if options.part == "return":
            returning(fleets, options)
        else:
            for fleet in fleets:
                idle(fleet, options)


if __name__ == "__main__":
    main()
