"""Offers three nodes far more than their memory holds: `python -m bench.full_nodes`.

Writers fill an evicting and a non-evicting namespace while a reader runs. Halfway one node is killed. It is
started again after another tenth, and a backup is made after seven tenths. At the end, eight clients read
the largest values at once, every acknowledged key of the non-evicting namespace is read back, the replicas
are compared, and the largest values are deleted.
The exit status is 1 if a node ends by itself or passes its cap, a read or the backup fails, a key is lost,
replicas differ, or the deletes make no room.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import random
import resource
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

import holdfast
import uvloop
from holdfast.errors import HoldfastError, SomeFailedError
from holdfast_node.limits import MIB

from bench import processes
from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually

WRITERS = 4
"""The number of writers for each namespace."""
LARGE_READERS = 8
BATCH_KEYS = 2000
TIMEOUT_S = 30.0
REPORT_S = 10
RLIMITS = {"data": resource.RLIMIT_DATA, "as": resource.RLIMIT_AS}


def random_value_of(key: str) -> bytes:
    """Returns an incompressible value of the size that the key starts with."""
    return random.Random(key).randbytes(int(key.partition("/")[0]))


def value_of(key: str) -> bytes:
    """Returns a value as long as `random_value_of` does, which compresses to a quarter."""
    size = int(key.partition("/")[0])
    return random.Random(key).randbytes(size // 4).ljust(size)


class Run:
    """The cluster, and what its clients have seen."""

    def __init__(self, cluster: ProcessCluster, options: argparse.Namespace) -> None:
        self.cluster = cluster
        self.options = options
        self.offered_bytes = 0
        self.outcomes: Counter[str] = Counter()
        self.kept: list[str] = []
        self.overwritten: set[str] = set()
        self.peaks = dict.fromkeys(cluster.nodes, 0)
        self.slowest_read_s = 0.0
        self._numbers = itertools.count()
        self._began = time.monotonic()
        self._down: NodeProcess | None = None

    def start(self, node: NodeProcess, *, init: bool = False) -> None:
        """Starts a node under its cap."""
        cap, cap_kind = self.options.mib[node.number - 1] * MIB, self.options.cap
        if init and cap_kind == "setting":
            node.config.write_text(f"memory_limit_bytes = {cap}\n{node.config.read_text()}")
        node.start(init=init)
        if cap_kind in RLIMITS:
            resource.prlimit(node.pid, RLIMITS[cap_kind], (cap, cap))
        elif cap_kind != "setting":
            group = Path(cap_kind) / f"node-{node.number}"
            group.mkdir(exist_ok=True)
            limit = group / "memory.max"
            (limit if limit.exists() else group / "memory.limit_in_bytes").write_text(str(cap))
            (group / "cgroup.procs").write_text(str(node.pid))

    def command(self, *words: str) -> None:
        arguments = [sys.executable, "-m", "holdfast_cli", *words, "--endpoints", self.cluster.endpoints]
        subprocess.run(arguments, check=True)

    def say(self, what: str) -> None:
        refused = self.outcomes["kept OUT_OF_SPACE"]
        so_far = f"{self.offered_bytes // MIB} MiB offered, {len(self.kept)} kept, {refused} refused"
        print(f"{time.monotonic() - self._began:4.0f} s, {so_far}: {what}", flush=True)

    async def watch(self) -> None:
        while True:
            await asyncio.sleep(REPORT_S)
            nodes = [node for node in self.cluster.nodes.values() if node is not self._down]
            for node in nodes:
                self.note_peak(node)
            self.say(f"resident MiB {[processes.rss_bytes(node.pid) // MIB for node in nodes]}")

    def note_peak(self, node: NodeProcess) -> None:
        assert node.is_running(), f"node {node.number} ended by itself:\n{node.log()}"
        self.peaks[node.number] = max(self.peaks[node.number], processes.peak_rss_bytes(node.pid))

    async def offered(self, share: float) -> None:
        while self.offered_bytes < share * self.options.gib * 1024 * MIB:  # noqa: ASYNC110 - a plain count
            await asyncio.sleep(0.1)

    async def put(self, client: holdfast.Client, keys: list[str], value_of=value_of) -> list[str]:
        """Puts the keys, counts the outcomes, and returns the keys that were acknowledged."""
        try:
            outcomes = list(await client.put_many({key: value_of(key) for key in keys}, timeout_s=TIMEOUT_S))
        except SomeFailedError as error:
            outcomes = list(error.outcomes)
        names = [each.reason.name if isinstance(each, HoldfastError) else "written" for each in outcomes]
        self.outcomes.update(f"{client.namespace} {name}" for name in names)
        return [key for key, name in zip(keys, names, strict=True) if name == "written"]

    async def write(self, client: holdfast.Client) -> None:
        for size in itertools.cycle(self.options.sizes):
            count = max(1, min(BATCH_KEYS, 2 * MIB // size))
            self.offered_bytes += count * size
            written = await self.put(client, [f"{size}/{next(self._numbers)}" for _ in range(count)])
            if client.namespace == "kept":
                self.kept += written

    async def read(self, client: holdfast.Client) -> None:
        while True:
            await asyncio.sleep(0.1)
            for key in self.kept[-1:]:
                began = time.monotonic()
                try:
                    item = await client.get(key, timeout_s=TIMEOUT_S)
                    assert item.value == value_of(key), f"{key} is lost"
                    self.outcomes["read"] += 1
                except HoldfastError as error:
                    self.outcomes[f"read {error.reason.name}"] += 1
                self.slowest_read_s = max(self.slowest_read_s, time.monotonic() - began)

    async def disturb(self, node: NodeProcess) -> None:
        """Kills a node for so long that it needs snapshots, restarts it, and takes a backup."""
        await self.offered(0.5)
        self.note_peak(node)
        self._down = node
        node.kill()
        self.say(f"node {node.number} is killed")
        await self.offered(0.6)
        self.start(node)
        self._down = None
        self.say(f"node {node.number} starts")
        await self.offered(0.7)
        self.say("the backup starts")
        await asyncio.to_thread(self.command, "backup", "create", str(self.cluster.home / "backups"))
        self.say("the backup is complete")
        await self.offered(1)

    async def overwrite(self, client: holdfast.Client) -> None:
        """Replaces the kept values by random ones. The nodes must refuse that before it fills them."""

        async def write() -> None:
            for at in starts:
                self.overwritten.update(await self.put(client, self.kept[at : at + step], random_value_of))

        step = max(1, min(BATCH_KEYS, 16 * MIB // max(self.options.sizes)))
        starts = iter(range(0, len(self.kept), step))
        await asyncio.gather(*(write() for _ in range(WRITERS)))
        self.say(f"{len(self.overwritten)} values were overwritten by random ones")

    async def read_large(self) -> None:
        """Asks for far more at once than a full node can hold in responses."""
        size = max(self.options.sizes)
        keys = [key for key in self.kept if key.startswith(f"{size}/")][: 64 * MIB // size]
        async with holdfast.connect(
            self.cluster.endpoints, namespace="kept", timeout_s=10 * TIMEOUT_S
        ) as client:
            assert all(await client.get_many(keys))
            assert all(await asyncio.gather(*map(client.get, keys[:BATCH_KEYS])))

    async def check(self, client: holdfast.Client) -> None:
        step = max(1, min(BATCH_KEYS, 16 * MIB // max(self.options.sizes)))
        for at in range(0, len(self.kept), step):
            keys = self.kept[at : at + step]
            for key, item in zip(keys, await client.get_many(keys, timeout_s=TIMEOUT_S), strict=True):
                expected = random_value_of(key) if key in self.overwritten else value_of(key)
                assert item.value == expected, f"{key} is lost"
        self.say("all acknowledged keys are there")
        await asyncio.to_thread(self.cluster.wait_ready)
        await asyncio.to_thread(eventually, self.cluster.digests_agree, "equal replicas", 10 * TIMEOUT_S)
        self.say("the replicas are equal")
        await client.delete_range(prefix=f"{max(self.options.sizes)}/", timeout_s=10 * TIMEOUT_S)
        end = time.monotonic() + TIMEOUT_S
        while not await self.put(client, [f"{max(self.options.sizes)}/again"]):
            assert time.monotonic() < end, "deletes made no room"
            await asyncio.sleep(0.1)

    async def measure(self) -> None:
        async with (
            holdfast.connect(self.cluster.endpoints, namespace="cache") as cache,
            holdfast.connect(self.cluster.endpoints, namespace="kept") as kept,
        ):
            async with asyncio.TaskGroup() as group:
                work = [self.watch(), self.read(kept), *map(self.write, [cache, kept] * WRITERS)]
                tasks = [group.create_task(each) for each in work]
                await self.disturb(self.cluster.nodes[3])
                for task in tasks:
                    task.cancel()
            if self.options.overwrite:
                await self.overwrite(kept)
            await asyncio.gather(*(self.read_large() for _ in range(LARGE_READERS)))
            await self.check(kept)


def run(folder: Path, options: argparse.Namespace) -> bool:
    cluster = ProcessCluster(folder)
    this = Run(cluster, options)
    try:
        for node in cluster.nodes.values():
            this.start(node, init=True)
        cluster.wait_ready()
        this.command("namespace", "create", "cache", "--hashed", "--budget", options.budget)
        this.command("namespace", "create", "kept", "--hashed", "--noevict")
        uvloop.run(this.measure())
    finally:
        this.say("the end")
        print(*(f"{name}: {count}" for name, count in sorted(this.outcomes.items())), sep="\n")
        print(f"slowest read: {this.slowest_read_s:.1f} s")
        try:
            for node in cluster.nodes.values():
                this.note_peak(node)
                peak, cap = this.peaks[node.number] // MIB, options.mib[node.number - 1]
                log = (node.config.parent / "log").read_text()
                received = log.count("installed the leader's snapshot")
                print(f"node {node.number}: peak {peak} of {cap} MiB, {received} snapshots received")
        finally:
            cluster.close()
            if options.cap not in ("setting", *RLIMITS):
                for number in cluster.nodes:
                    (Path(options.cap) / f"node-{number}").rmdir()
    has_read = not any(name.startswith("read ") for name in this.outcomes)
    return has_read and all(peak <= options.mib[number - 1] * MIB for number, peak in this.peaks.items())


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.full_nodes", description=__doc__)
    parser.add_argument("--gib", type=float, default=10, help="how much is offered")
    parser.add_argument("--mib", type=int, nargs=3, default=[1024] * 3, help="the cap of each node")
    parser.add_argument(
        "--cap", default="data", help="data or as (rlimits), setting, or the folder of a control group"
    )
    parser.add_argument(
        "--sizes", type=int, nargs="+", default=[100, 1024, 100 * 1024, MIB], help="of values, in turns"
    )
    parser.add_argument("--budget", default="1GiB", help="of the evicting namespace")
    parser.add_argument("--overwrite", action="store_true", help="at the end, write random values over all")
    with TemporaryDirectory() as folder:
        return int(not run(Path(folder), parser.parse_args()))


if __name__ == "__main__":
    sys.exit(main())
