"""Measures device documents: `python -m bench.fleet return|memory [--devices N]`.

The documents are made by the product's code and written as keys, which is many times faster than Update.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import tempfile
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import holdfast
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.patches import dumps
from holdfast_cli.devices.fleet import SETTINGS

from bench import holdfast_side, percentiles
from bench.holdfast_side import Holdfast, elections
from bench.processes import CpuMeter, StealMeter, peak_rss_bytes, rss_bytes
from bench.quiet import wait
from tests.integration.example_programs import compile_go
from tests.integration.process_cluster import ProcessCluster
from tests.integration.secured_cluster import command

BATCH, PEAK_DEVICES, WINDOW_S = 1000, 10_000, 5
TEN = {name: values[0] for name, values in SETTINGS.items()}
LABELS = {
    "site": "oslo", "floor": "3", "room": "312", "model": "lamp-2", "vendor": "acme", "owner": "facilities",
    "batch": "2026-11", "ring": "stable", "region": "eu-north", "tier": "standard",
}  # fmt: skip
MISSED = {"brightness": 80}


def patched(document: Document, **given) -> Document:
    for name, patch in given.items():
        document.section(name).patch(patch, document.now_ms, replace=False)
    return document


def filled(client: holdfast.BlockingClient, count: int, value: bytes):
    """Yields the name and revision of each device, in batches."""
    for first in range(0, count, BATCH):
        names = [f"lamp-{n:07}" for n in range(first, min(count, first + BATCH))]
        written = client.put_many(dict.fromkeys(names, value))
        yield [(name, result.revision) for name, result in zip(names, written, strict=True)]


def memory(side: Holdfast, client: holdfast.BlockingClient, options) -> None:
    """The document is that of a real device: created, synced, and three times changed and reported."""
    client.devices.update("model", TEN, labels=LABELS)
    point = client.devices.sync("model", None, TEN).point
    for name in [*SETTINGS][:3]:
        client.devices.update("model", change := {name: SETTINGS[name][1]})
        point = client.devices.sync("model", point, change).point
    stored, count = client.get("model"), options.devices or 1_000_000
    document = Document("model", stored.value, stored.revision, 0)
    del document.record.receipts[:-2]  # the others are more than a minute old in real life
    size = sum(len(dumps(document.values(name))) for name in SECTIONS)
    before = [rss_bytes(node.pid) for node in side.nodes]
    for _ in filled(client, count, document.encoded()):
        pass
    side.come_to_rest()
    assert client.devices.get(f"lamp-{count - 1:07}").labels == LABELS
    grown = [round((rss_bytes(node.pid) - at) / count) for node, at in zip(side.nodes, before, strict=True)]
    print(f"JSON {size} B, stored {len(document.encoded())} B, allowed {1.5 * size + 200:.0f} B")
    print(f"growth of each node's RSS, per device: {grown} B")


def returning(side: Holdfast, client: holdfast.BlockingClient, options) -> None:
    home, now_ms, lines = side.cluster.home, int(1000 * time.time()), []
    compile_go(home, Path(__file__).with_name("fleetload"))
    settings = {name + "_2345"[n].strip("_"): value for n in range(5) for name, value in TEN.items()}
    settings = dict([*settings.items()][: options.fields])
    value = patched(
        Document("", b"", 0, now_ms), desired=settings, reported=settings, labels=LABELS
    ).encoded()
    for batch in filled(client, options.devices or 100_000, value):
        documents = [Document(name, value, revision, now_ms) for name, revision in batch]
        lines += [f"{d.device} {d.changes('desired', '')['point']} {dumps(MISSED)}\n" for d in documents]
        client.put_many({each.device: patched(each, desired=MISSED).encoded() for each in documents})
    side.come_to_rest()

    pids = side.pids()

    def run(devices: list[str], *flags: str) -> float:
        words = ["env", "GOMAXPROCS=1", "GOGC=400", home / "bin/fleetload", *flags, options.ports]
        terms, meter, stolen = side.terms(), CpuMeter(pids), StealMeter()
        with ThreadPoolExecutor() as pool:
            load = pool.submit(subprocess.check_output, words, input="".join(devices), text=True)
            calls = {
                "put": lambda: client.put("other", "x"),
                "devices.get": lambda: client.devices.get("none"),
            }
            others = {name: pool.submit(times_ms, call, load.done) for name, call in calls.items()}
        counts, ends = json.loads(load.result()).values()
        windows, rate = Counter(int(at / WINDOW_S) for at in ends), len(ends) / ends[-1]
        sizes = [round(counts.pop(f"{part} bytes") / len(ends)) for part in ("request", "response")]
        print(f"{' '.join(flags) or 'at once'}: {len(ends)} in {ends[-1]:.1f} s, {rate:.0f}/s; {counts}")
        print(f"  by {WINDOW_S} s: {[windows[n] // WINDOW_S for n in range(max(windows) + 1)]}")
        print(f"  bytes {sizes}; elections {elections(terms, side.terms())};", end=" ")
        print(f"nodes {sum(meter.seconds().values()) / len(ends) * 1e6:.0f} us a sync;", end=" ")
        print(f"{stolen}; others, ms:")
        for name, found in others.items():
            took = sorted(ms for window in found.result() for ms in window)
            p50, p99 = (percentiles.at(took, point) for point in (50, 99))
            print(f"  {name}: p50 {p50}, p99 {p99}; longest by {WINDOW_S} s: {[*map(max, found.result())]}")
        return rate

    print(f"desired {len(dumps(settings))} B, whole document {len(dumps(settings) * 2 + dumps(LABELS))} B")
    peaks = [run(lines[:PEAK_DEVICES], "-window=256")]
    for jitter in options.jitter:
        rate = run(lines, *[f"-jitter={jitter}s"] * bool(jitter))
        peaks.append(run(lines[:PEAK_DEVICES], "-window=256"))
        print(f"share of the peak before and after: {2 * rate / sum(peaks[-2:]):.2f}")
    print("most memory, MB:", {name: peak_rss_bytes(pid) // 10**6 for name, pid in pids.items()})


def times_ms(call, is_over) -> list[list[int]]:
    """Of 20 calls a second, by window. They do not wait for each other. A failed one counts as a minute."""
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


def main() -> None:
    parts = {"return": returning, "memory": memory}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=parts)
    parser.add_argument("--devices", type=int)
    parser.add_argument("--fields", type=int, default=20, choices=range(10, 51, 10), help="of return")
    parser.add_argument("--jitter", type=int, nargs="*", default=[0], help="seconds; a run for each")
    parser.add_argument("--main-port", action="store_true", help="without `device_port`")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, closing(ProcessCluster(Path(folder))) as cluster:
        options.ports = cluster.endpoints if options.main_port else ",".join(cluster.add_device_ports())
        cluster.start(init=True)
        side = Holdfast(cluster, 1)
        command(cluster, f"plan pause balance {' '.join(holdfast_side.PAUSED)}")  # each would begin a term
        command(side.cluster, "namespace create fleet --hashed --noevict --shards 3 --budget 1GiB")
        with holdfast.connect_blocking(side.endpoints, namespace="fleet", timeout_s=120) as client:
            parts[options.part](side, client, options)


if __name__ == "__main__":
    main()
