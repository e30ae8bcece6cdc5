"""What a node serves after kill -9 and a restart."""

from __future__ import annotations

import asyncio
import json
import signal
from contextlib import closing
from pathlib import Path

import holdfast
import pytest
from holdfast import Level
from holdfast_raft.platform.file_disk import ReadOnlyDisk
from holdfast_raft.wal.committed_index import CommittedIndexes

from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually, running, with_client

pytestmark = pytest.mark.slow

KEYS = 20


def test_a_single_restarted_node_serves_its_data_with_their_age(tmp_path: Path) -> None:
    """Only one node is running again. ANY reads need no quorum, and return all older writes."""
    with running(tmp_path) as cluster:
        with_client(cluster, _write)
        for node in cluster.nodes.values():
            eventually(lambda n=node: _has_noted_all(cluster, n.number), "every replica has noted all")
        for node in cluster.nodes.values():
            node.kill()

        for number in cluster.nodes:
            alone = cluster.nodes[number]
            alone.start()
            eventually(lambda node=alone: _answers(node), "it answers probes")
            asyncio.run(_read_alone(alone.address))
            assert not alone.is_ready()  # it has no quorum
            alone.kill()


async def _write(client: holdfast.Client) -> None:
    for n in range(KEYS):
        await client.put(f"any/{n:02}", b"acknowledged")


def _has_noted_all(cluster: ProcessCluster, number: int) -> bool:
    replicas = [replica for node in cluster.nodes.values() for replica in node.replicas()]
    data = cluster.nodes[number].config.with_name("data")
    wal_id = bytes.fromhex(json.loads((data / "node.json").read_text())["wal"])
    with closing(CommittedIndexes.open(ReadOnlyDisk(data), wal_id)) as notes:
        note = notes.get(replicas[0].shard.group)
    return note is not None and note.index == max(r.applied_index for r in replicas)


async def _read_alone(address: str) -> None:
    async with holdfast.connect(address, level=Level.ANY, timeout_s=30) as client:
        for n in range(KEYS):
            reading = await client.get(f"any/{n:02}")
            assert reading.value == b"acknowledged"
            assert reading.served.age_ms is not None
        assert len([item async for item in client.scan(prefix="any/")]) == KEYS


def test_a_node_is_alive_while_it_catches_up_and_ready_when_it_serves(tmp_path: Path) -> None:
    """After a crash with a long log, it answers all health checks. When it is ready, it serves reads."""
    with running(tmp_path, nodes=1) as cluster:
        with_client(cluster, _load)
        node = cluster.nodes[1]
        node.signal(signal.SIGKILL)
        node.reap()

        node.start()
        eventually(lambda: _answers(node), "it answers probes")
        alive = []

        def ready() -> bool:
            alive.append(node.ask("/healthz")[0])
            return node.ask("/readyz")[0] == 200

        eventually(ready, "it is ready")

        assert set(alive) == {200}
        with_client(cluster, _last_key)


def _answers(node: NodeProcess) -> bool:
    try:
        node.ask("/healthz")
    except OSError:
        return False
    return True


async def _load(client: holdfast.Client) -> None:
    for first in range(0, 100_000, 5000):
        await client.put_many([(f"much/{n}", b"x") for n in range(first, first + 5000)])


async def _last_key(client: holdfast.Client) -> None:
    assert (await client.get("much/99999")).value == b"x"
