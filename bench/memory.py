"""Compares the memory of one replica with Valkey's: `python -m bench.memory`, with valkey-server on the PATH.

It loads the same records into both, checks a sample, and prints the growth of resident memory for each key.
"""

from __future__ import annotations

import argparse
import asyncio
import hashlib
import subprocess
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import holdfast
import redis
import uvloop

from bench.large_fleet import TIMEOUT_S, command, key_of, settings_of
from bench.processes import rss_bytes
from tests.integration.process_cluster import ProcessCluster, eventually, running

BATCH_KEYS, WRITERS, SAMPLE_KEYS = 5000, 3, 500
REST_S = 10
"""The time that the nodes get to write snapshots and shorten their logs."""
VALUES = {
    "settings": settings_of,
    "random": lambda number: hashlib.shake_128(b"%d" % number).digest(256),
    "small": lambda number: hashlib.shake_128(b"%d" % number).digest(32),
}


class Records:
    def __init__(self, kind: str, count: int) -> None:
        self.count, self._value_of = count, VALUES[kind]
        self.sample = self._make(range(0, count, max(1, count // SAMPLE_KEYS)))

    def batches(self) -> Iterator[dict[bytes, bytes]]:
        for first in range(0, self.count, BATCH_KEYS):
            yield self._make(range(first, min(first + BATCH_KEYS, self.count)))

    def _make(self, numbers: range) -> dict[bytes, bytes]:
        return {key_of(number): self._value_of(number) for number in numbers}


def valkey_growth(folder: Path, records: Records) -> int:
    socket = folder / "valkey.sock"
    words = ["valkey-server", "--port", "0", "--unixsocket", str(socket), "--save", ""]
    with subprocess.Popen(words, cwd=folder, stdout=subprocess.DEVNULL) as server:
        try:
            eventually(socket.exists, "Valkey listens")
            with redis.Redis(unix_socket_path=str(socket)) as client:
                client.ping()
                empty = rss_bytes(server.pid)
                for batch in records.batches():
                    client.mset(batch)
                assert client.mget(list(records.sample)) == list(records.sample.values()), "a record is wrong"
            return rss_bytes(server.pid) - empty
        finally:
            server.kill()


async def replica_growth(cluster: ProcessCluster, records: Records) -> float:
    def mean_rss_bytes() -> float:
        return sum(rss_bytes(node.pid) for node in cluster.nodes.values()) / len(cluster.nodes)

    async def write() -> None:
        for batch in batches:
            await client.put_many(batch)

    await command(cluster, "namespace create fleet --hashed --noevict --shards 12")
    empty, batches = mean_rss_bytes(), records.batches()
    async with holdfast.connect(cluster.endpoints, namespace="fleet", timeout_s=TIMEOUT_S) as client:
        await asyncio.gather(*(write() for _ in range(WRITERS)))
        await asyncio.sleep(REST_S)
        readings = await client.get_many(list(records.sample))
    assert [reading.value for reading in readings] == list(records.sample.values()), "a record is wrong"
    return mean_rss_bytes() - empty


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.memory", description=__doc__)
    parser.add_argument("--values", choices=VALUES, default="settings")
    parser.add_argument("--keys", type=int, default=10_000_000)
    options = parser.parse_args()
    records = Records(options.values, options.keys)
    size = sum(len(key + value) for key, value in records.sample.items()) / len(records.sample)
    print(f"{records.count} records of {size:.0f} bytes")
    with TemporaryDirectory() as folder:
        print(f"Valkey: {valkey_growth(Path(folder), records) / records.count:.0f} bytes for each key")
        with running(Path(folder), nodes=3) as cluster:
            growth = uvloop.run(replica_growth(cluster, records))
        print(f"Holdfast: {growth / records.count:.0f} bytes for each key and replica")


if __name__ == "__main__":
    main()
