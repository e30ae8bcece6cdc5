"""Backs up under load, loses all nodes, restores on five: `python -m bench.disaster [KEYS]`.

One client and its watches live through all of it. The restored keys are compared with the backup's files,
and with what the client knows of its own writes. A broken promise is a failed assertion.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import json
import os
import random
import shutil
import statistics
import sys
import tempfile
import time
from pathlib import Path

import holdfast
from holdfast_cli.backup.manifest import image_ranges
from holdfast_cli.backup.store import Folder
from holdfast_node.cache.keyspace.record import HEADER, HEADER_BYTES

from tests.certificates import variables
from tests.integration.command_line import COMMAND
from tests.integration.relocation import move
from tests.integration.secured_cluster import SecuredCluster, all_connected, secured

PER_SECOND = 2000
TTL_S = 7200  # every tenth key has this TTL
WATCHED = b"d000"


def key_of(number):
    return b"d%07d/mode" % number


def value_of(number, version):
    return b"%d %s" % (version, (b"%08d" % number) * 8)


async def run(cluster, *words):
    """Runs a `holdfast` command in a subprocess, and returns its JSON output."""
    process = await asyncio.create_subprocess_exec(
        *COMMAND, *map(str, words), "--endpoints", cluster.endpoints, "-o", "json",
        stdout=asyncio.subprocess.PIPE, env=os.environ | variables(cluster.tls._asdict()),
    )  # fmt: skip
    out, _ = await process.communicate()
    assert process.returncode == 0, words
    return json.loads(out)


class Traffic:
    """A steady load of half puts and half gets.

    It records the latest sent and acknowledged version of each key.
    """

    def __init__(self, client, keys):
        self.sent, self.acknowledged = {}, {}
        self._client, self._keys, self._random = client, keys, random.Random(1)

    async def beside(self, what, work):
        """Runs until `work` has ended, and prints the latencies. A failed call ends the run."""
        latencies, count, began = [], 0, time.monotonic()
        async with asyncio.TaskGroup() as calls:
            task = calls.create_task(work)
            while not task.done():
                while (due := began + count / PER_SECOND) < time.monotonic():
                    calls.create_task(
                        self._call(self._random.randrange(self._keys), count % 2, due, latencies)
                    )
                    count += 1
                await asyncio.sleep(0.004)
        ms = [1000 * each for each in statistics.quantiles(latencies, n=100)]
        print(f"{what}: {count / PER_SECOND:.1f} s, p50 {ms[49]:.1f} ms, p99 {ms[98]:.0f} ms")
        return task.result()

    async def _call(self, number, is_put, due, latencies):
        if is_put and self.sent.get(number) == self.acknowledged.get(number):
            version = self.sent[number] = self.sent.get(number, 0) + 1
            await self._client.put(
                key_of(number), value_of(number, version), ttl=None if number % 10 else TTL_S
            )
            self.acknowledged[number] = version
        else:
            await self._client.get(key_of(number))
        latencies.append(time.monotonic() - due)


async def back_up_while_splitting(cluster, place, keys):
    shards = await run(cluster, "shard", "list", "-n", "fleet")
    backup = asyncio.create_task(run(cluster, "backup", "create", place))
    for number in (0, 2):
        at = key_of(keys * (2 * number + 1) // 8).decode()
        await run(cluster, "shard", "split", shards[number]["group"], "--at", at)
    folder = Folder((await backup)["backup"])
    print(f"{len(shards)} shards at the start of the backup, {len(folder.manifest().images)} in it")
    return folder


def saved(folder):
    """Yields the key, value and TTL of each record in the backup, in key order."""
    for keys, image in image_ranges(folder.manifest().images, "fleet"):
        for chunk in folder.read(image):
            for key, record in zip(chunk.places, chunk.records, strict=True):
                if key in keys:
                    deadline_ms = HEADER.unpack_from(record)[2]
                    yield key, record[HEADER_BYTES:], deadline_ms and deadline_ms - image.stamp_ms


async def compare(client, folder, oldest, newest, restored_at):
    """Checks the restored keys against the backup, and returns their number.

    The version of each key must lie between its entries in `oldest` and `newest`.
    """
    files, number = saved(folder), 0
    async for item in client.scan(prefix=""):
        key, value, ttl_ms = next(files)
        version = int(value.split()[0])
        assert (item.key, item.value) == (key, value) == (key_of(number), value_of(number, version))
        assert oldest.get(number, 0) <= version <= newest.get(number, 0), item
        assert bool(item.ttl_ms) == (number % 10 == 0), item
        assert ttl_ms - 1000 * (time.monotonic() - restored_at) <= item.ttl_ms <= ttl_ms <= 1000 * TTL_S, item
        number += 1
    return number


async def mirror(client, *, or_snapshot):
    """Copies keys from a watch until one has the value `last`, and returns the copy.

    If the watch fails, returns the reason instead.
    """
    known = {}
    try:
        async with client.watch(prefix=WATCHED, or_snapshot=or_snapshot) as watch:
            async for item in watch:
                if isinstance(item, holdfast.Event):
                    known[item.key] = item.value
                    if item.value == b"last":
                        return known
                elif item.kind is holdfast.MarkKind.SNAPSHOT_BEGINS:
                    known = {key: value for key, value in known.items() if not item.holds(key)}
    except holdfast.HoldfastError as error:
        return error.reason


async def scenario(client, old, new, place, keys):
    await client.put_many((key_of(n), value_of(n, 0)) for n in range(keys) if n % 10)
    await client.put_many(((key_of(n), value_of(n, 0)) for n in range(0, keys, 10)), ttl=TTL_S)
    watches = asyncio.gather(mirror(client, or_snapshot=True), mirror(client, or_snapshot=False))
    gc.freeze()
    traffic = Traffic(client, keys)
    await traffic.beside("warm-up", asyncio.sleep(5))
    await traffic.beside("no backup", asyncio.sleep(5))
    await traffic.beside("backup", run(old, "backup", "create", place))
    oldest = dict(traffic.acknowledged)
    folder = await traffic.beside("backup and splits", back_up_while_splitting(old, place, keys))
    newest = dict(traffic.sent)
    await traffic.beside("writes that will be lost", asyncio.sleep(2))

    old.close()
    for node in old.nodes.values():
        shutil.rmtree(node.config.parent)
    for node in new.nodes.values():
        move(node, {new.address(1): old.address(1)})
    await asyncio.to_thread(new.start)
    await asyncio.to_thread(all_connected, new)
    began = time.monotonic()
    await run(new, "backup", "restore", place)
    print(f"restored on {len(new.nodes)} nodes in {time.monotonic() - began:.1f} s")

    assert await compare(client, folder, oldest, newest, began) == keys
    await client.put(key_of(1), b"last")
    mirrored, ended = await asyncio.wait_for(watches, 60)
    assert mirrored == {item.key: item.value async for item in client.scan(prefix=WATCHED)}
    assert ended is holdfast.Reason.COMPACTED
    await run(new, "cluster", "check", "--wait", "2m", "--timeout", "1m")
    print(f"{keys} keys are as at the backup; one watch mirrors {len(mirrored)}, the other got COMPACTED")


async def main(old, home, keys):
    async with holdfast.connect(old.endpoints, tls=old.tls, namespace="fleet") as client:
        with contextlib.closing(SecuredCluster(home / "new", 5, old.certificates, RESTORE="true")) as new:
            await scenario(client, old, new, home / "backups", keys)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary, secured(Path(temporary, "old")) as first:
        total = int(sys.argv[1]) if sys.argv[1:] else 1_000_000
        cuts = " ".join(f"--cut {key_of(total * n // 4).decode()}" for n in (1, 2, 3))
        first.run("plan pause --all")  # the splits are to come during the backup
        first.run(f"namespace create fleet --noevict --budget 512MiB {cuts}")
        asyncio.run(main(first, Path(temporary), total))
