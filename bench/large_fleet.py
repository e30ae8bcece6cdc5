"""Takes a large fleet through failures and changes: `python -m bench.large_fleet`.

It loads made-up settings. With three replicas, a client then keeps reading and rewriting them while one node
is killed, all are killed, one is replaced, a shard is split, and a backup is taken and verified. At the end,
a scan checks every record. With one replica, the node is killed and a sample is checked.

Each step prints its time, the terms that began in it, the client's failures, and the highest resident memory
of any node so far. A wrong or missing record ends the run.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import hashlib
import random
import subprocess
import sys
import time
from collections.abc import Awaitable
from pathlib import Path
from tempfile import TemporaryDirectory

import holdfast
import uvloop

from bench import processes
from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually, running

BATCH_KEYS, WRITERS, SAMPLE_KEYS = 20_000, 4, 10_000
SHARD_KEYS = 500_000
"""The keys per shard, chosen so that a shard stays below the size at which the planner splits it."""
TIMEOUT_S = 600.0
ZONES = ("Europe/Oslo", "Europe/Lisbon", "America/Denver", "Asia/Seoul", "Africa/Nairobi")


def key_of(number: int) -> bytes:
    return b"lamp/%014d" % number


def settings_of(number: int) -> bytes:
    """Returns about 250 bytes of JSON that are derived from the number."""
    drawn = hashlib.sha256(b"%d" % number).digest()
    return (
        f'{{"account":"{drawn[:6].hex()}","brightness":{drawn[6] % 101},"volume":{drawn[7] % 11},'
        f'"firmware":"3.{drawn[8] % 5}.{drawn[9] % 10}","time_zone":"{ZONES[drawn[10] % len(ZONES)]}",'
        f'"report_interval_s":{30 << drawn[11] % 5},"target_celsius":{15 + drawn[12] % 12},'
        f'"quiet_hours":{{"from":{18 + drawn[13] % 6},"until":{drawn[14] % 9}}},"room":{drawn[15]},'
        f'"update_channel":"{"beta" if drawn[16] < 20 else "stable"}","log_level":"warning",'
        f'"changed_at":{1790000000 + int.from_bytes(drawn[17:20])}}}'
    ).encode()


class Run:
    """The cluster, and what its client has seen."""

    def __init__(self, cluster: ProcessCluster, client: holdfast.Client, key_count: int) -> None:
        self.cluster, self.client, self.key_count = cluster, client, key_count
        self.peak_bytes = self.failures = 0

    def terms(self) -> dict[int, int]:
        """Returns the highest term of each shard."""
        replicas = (replica for node in self.cluster.nodes.values() for replica in node.replicas())
        return dict(sorted((replica.shard.group, replica.term) for replica in replicas))

    async def step(self, name: str, work: Awaitable[object]) -> None:
        before, began, self.failures = self.terms(), time.monotonic(), 0
        await work
        took_s, pids = time.monotonic() - began, [node.pid for node in self.cluster.nodes.values()]
        elections = sum(term - before.get(group, term) for group, term in self.terms().items())
        self.peak_bytes = max(self.peak_bytes, *map(processes.peak_rss_bytes, pids))
        print(
            f"{name}: {took_s:.1f} s, {elections} elections, {self.failures} failed calls,"
            f" resident {max(map(processes.rss_bytes, pids)) >> 20} MiB, peak {self.peak_bytes >> 20} MiB",
            flush=True,
        )

    async def load(self) -> None:
        async def write() -> None:
            for first in firsts:
                numbers = range(first, min(first + BATCH_KEYS, self.key_count))
                await self.client.put_many({key_of(number): settings_of(number) for number in numbers})

        firsts = iter(range(0, self.key_count, BATCH_KEYS))
        await asyncio.gather(*(write() for _ in range(WRITERS)))

    async def check_sample(self, count: int) -> list[int]:
        numbers = [random.randrange(self.key_count) for _ in range(count)]
        items = await self.client.get_many(list(map(key_of, numbers)))
        assert [item.value for item in items] == list(map(settings_of, numbers)), "a record is wrong"
        return numbers

    async def keep_busy(self) -> None:
        """Makes up to 400 calls a second, of which 5 % are puts."""
        while True:
            try:
                number, *_ = await self.check_sample(19)
                await self.client.put(key_of(number), settings_of(number))
            except holdfast.HoldfastError:
                self.failures += 1
            await asyncio.sleep(0.05)

    async def restart(self, *nodes: NodeProcess) -> None:
        for node in nodes:
            node.kill()
        for node in nodes:
            node.start()
        await asyncio.to_thread(eventually, lambda: all(n.is_ready() for n in nodes), "ready", TIMEOUT_S)
        await self.check_sample(SAMPLE_KEYS)

    async def replace(self, number: int) -> None:
        await asyncio.to_thread(self.cluster.join)
        await command(self.cluster, f"node drain {number} --wait")
        await command(self.cluster, f"node remove {number}")
        self.cluster.nodes.pop(number).kill()

    async def split(self) -> None:
        node = next(iter(self.cluster.nodes.values()))
        largest = max(node.replicas(), key=lambda replica: replica.keys)
        await command(self.cluster, f"shard split {largest.shard.group} --middle --wait")

    async def scan(self) -> None:
        seen = bytearray(self.key_count)
        async for item in self.client.scan():
            number = int(item.key.rpartition(b"/")[2])
            assert item.value == settings_of(number), f"{item.key} is wrong"
            seen[number] += 1
        assert seen.count(1) == self.key_count, "records are missing, or came twice"

    async def disturb(self) -> None:
        cluster, backups = self.cluster, self.cluster.home / "backups"
        async with asyncio.TaskGroup() as group:
            busy = group.create_task(self.keep_busy())
            await self.step("kill one node", self.restart(cluster.nodes[3]))
            await self.step("kill all nodes", self.restart(*cluster.nodes.values()))
            await self.step("replace a node", self.replace(3))
            await self.step("split a shard", self.split())
            await self.step("take a backup", command(cluster, f"backup create {backups}"))
            await self.step("verify it", command(cluster, f"backup verify {backups}"))
            await self.step("scan all records", self.scan())
            busy.cancel()


async def command(cluster: ProcessCluster, line: str) -> None:
    words = [sys.executable, "-m", "holdfast_cli", *line.split()]
    environment = cluster.environment | {"HOLDFAST_ENDPOINTS": cluster.endpoints}
    done = await asyncio.to_thread(subprocess.run, words, env=environment, capture_output=True, text=True)
    assert not done.returncode, f"{line}: {done.stderr}"


async def measure(cluster: ProcessCluster, key_count: int) -> None:
    replicas, shards = len(cluster.nodes), max(3, -(-key_count // SHARD_KEYS))
    await command(cluster, "plan pause balance split-by-load merge")  # each would cause elections
    await command(
        cluster, f"namespace create fleet --hashed --noevict --shards {shards} --replicas {replicas}"
    )
    async with holdfast.connect(cluster.endpoints, namespace="fleet", timeout_s=TIMEOUT_S) as client:
        run = Run(cluster, client, key_count)
        await run.step(f"load {key_count} records", run.load())
        if replicas == 1:
            await run.step("kill the node", run.restart(cluster.nodes[1]))
        else:
            await run.disturb()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.large_fleet", description=__doc__)
    parser.add_argument("--keys", type=int, default=25_000_000)
    parser.add_argument("--replicas", type=int, choices=(1, 3), default=3)
    options = parser.parse_args()
    gc.set_threshold(200_000)  # or scans of the calls in flight take CPU from the nodes
    with TemporaryDirectory() as folder, running(Path(folder), nodes=options.replicas) as cluster:
        uvloop.run(measure(cluster, options.keys))


if __name__ == "__main__":
    main()
