"""Shows whether a node's capacity depends on how its data arrived: `python -m bench.capacity`.

For each data set, `orders` writes the same records sorted, shuffled, over other values and by a restore, and
prints the memory for keys once it has settled. `full` fills a small node to 96 %, and restores its backup
onto an equal node. Both read every record back. `cache` writes far more than a small node holds into a cache.
The real data is the package index of a Debian or Ubuntu host.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import random
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from itertools import count, islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import holdfast
from holdfast_node.limits import KEPT_SHARE, MIB
from holdfast_node.quotas.memory import capacity

from bench.quiet import wait
from bench.whole_fleet.records import device_of
from tests.integration.process_cluster import ProcessCluster

Records = Iterator[tuple[bytes, bytes]]

BATCH_KEYS, TIMEOUT_S = 1000, 120
SETTLED_S = 8
"""The memory has settled when it has not changed for this long."""
SMALL_NODE_BYTES, FULL_SHARE = 256 * MIB, 0.96


def devices() -> Records:
    for device in map(device_of, count()):
        yield device.pop("device").encode(), json.dumps(device).encode()


def tokens() -> Records:
    for number in count():
        yield b"token/%09d" % number, hashlib.shake_128(b"%d" % number).digest(32)


def packages() -> Records:
    """Repeats the index under other prefixes, if more records are needed than it has."""
    index = subprocess.run(["apt-cache", "dumpavail"], check=True, capture_output=True).stdout
    records = {record.split()[1]: record for record in index.split(b"\n\n") if record.strip()}
    assert records, "the package index is empty: run `apt-get update`"
    for copy in count():
        yield from ((b"%d/%b" % (copy, name), records[name]) for name in sorted(records))


DATA_SETS: dict[str, tuple[Callable[[], Records], int]] = {
    "devices": (devices, 100_000),
    "tokens": (tokens, 300_000),
    "packages": (packages, 60_000),
}


class Node:
    """A cluster of one node, and the namespace `data` in it."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._endpoints = cluster.endpoints

    def run(self, *words: str) -> Any:
        line = [sys.executable, "-m", "holdfast_cli", *words, "--endpoints", self._endpoints, "-o", "json"]
        return json.loads(subprocess.run(line, check=True, stdout=subprocess.PIPE).stdout)

    def create(self, eviction: str = "noevict") -> None:
        self.run("namespace", "create", "data", "--eviction", eviction, "--replicas", "1")

    def write(self, records: list[tuple[bytes, bytes]]) -> None:
        with holdfast.connect_blocking(self._endpoints, namespace="data", timeout_s=TIMEOUT_S) as client:
            for first in range(0, len(records), BATCH_KEYS):
                client.put_many(dict(records[first : first + BATCH_KEYS]))

    def check(self, records: list[tuple[bytes, bytes]]) -> None:
        with holdfast.connect_blocking(self._endpoints, namespace="data", timeout_s=TIMEOUT_S) as client:
            assert {item.key: item.value for item in client.scan()} == dict(records), "a record is wrong"

    def settled_bytes(self) -> int:
        size_bytes, since = 0, time.monotonic()
        while not size_bytes or time.monotonic() < since + SETTLED_S:
            wait(1)
            if (now_bytes := self.run("namespace", "show", "data")["memory_bytes"]) != size_bytes:
                size_bytes, since = now_bytes, time.monotonic()
        return size_bytes


@contextmanager
def new_node(limit_bytes: int = 4096 * MIB) -> Iterator[Node]:
    with TemporaryDirectory() as folder, closing(ProcessCluster(Path(folder), nodes=1)) as cluster:
        config = cluster.nodes[1].config
        config.write_text(f"memory_limit_bytes = {limit_bytes}\n{config.read_text()}")
        cluster.start(init=True)
        yield Node(cluster)


def other_values(name: str, records: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """Returns the same keys with the values of another data set."""
    others = packages() if name == "devices" else devices()
    return [(key, value) for (key, _), (_, value) in zip(records, others, strict=False)]


def compare_orders(name: str, backups: str) -> None:
    source, key_count = DATA_SETS[name]
    records = list(islice(source(), key_count))
    shuffled = random.Random(1).sample(records, key_count)
    histories = {"sorted": [records], "shuffled": [shuffled]}
    histories |= {"over other values": [other_values(name, records), shuffled], "restored": []}
    sizes = {}
    for order, rounds in histories.items():
        with new_node() as node:
            if rounds:
                node.create()
            else:
                node.run("backup", "restore", backups, "-n", "data")
            for written in rounds:
                node.write(written)
            sizes[order] = node.settled_bytes() / key_count
            node.check(records)
            if order == "sorted":
                node.run("backup", "create", backups, "--load", "100")
    mean_bytes = sum(len(key) + len(value) for key, value in records) / key_count
    figures = ", ".join(f"{order} {size:.0f}" for order, size in sizes.items())
    spread = max(sizes.values()) / min(sizes.values()) - 1
    print(f"{name}, {key_count} of {mean_bytes:.0f} bytes: {figures} bytes each; spread {spread:.1%}")


def restore_full_node(name: str, backups: str) -> None:
    source, usable_bytes = DATA_SETS[name][0](), KEPT_SHARE * capacity(SMALL_NODE_BYTES)
    records: list[tuple[bytes, bytes]] = []
    with new_node(SMALL_NODE_BYTES) as node:
        node.create()
        more, share = 20_000, 0.0
        while share < FULL_SHARE:
            added = list(islice(source, more))
            node.write(random.Random(1).sample(added, more))
            records += added
            share = node.settled_bytes() / usable_bytes
            missing = int(len(records) * ((FULL_SHARE + 0.003) / share - 1))
            more = missing if share > 0.8 else missing * 4 // 5
        node.run("backup", "create", backups, "--load", "100")
    with new_node(SMALL_NODE_BYTES) as node:
        began = time.monotonic()
        node.run("backup", "restore", backups, "-n", "data")
        took_s = time.monotonic() - began
        restored = node.settled_bytes() / usable_bytes
        node.check(records)
    print(
        f"{name}, {len(records)} keys: {share:.1%} full, and {restored:.1%} after a restore of {took_s:.0f} s"
    )


def fill_cache(name: str, _backups: str) -> None:
    source, written = DATA_SETS[name][0](), 0
    with new_node(SMALL_NODE_BYTES) as node:
        node.create("adaptive")
        while 3 * node.run("namespace", "show", "data")["keys"] >= 2 * written:
            node.write(list(islice(source, 50_000)))
            written += 50_000
        print(f"{name}: a full cache holds {node.settled_bytes() / MIB:.0f} MiB of {SMALL_NODE_BYTES // MIB}")


def main() -> None:
    parts = {"orders": compare_orders, "full": restore_full_node, "cache": fill_cache}
    parser = argparse.ArgumentParser(prog="python -m bench.capacity", description=__doc__)
    parser.add_argument("part", choices=parts)
    parser.add_argument("--data", nargs="+", choices=DATA_SETS, default=list(DATA_SETS))
    options = parser.parse_args()
    for name in options.data:
        with TemporaryDirectory() as backups:
            parts[options.part](name, backups)


if __name__ == "__main__":
    main()
