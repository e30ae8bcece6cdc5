"""Copies of data directories that run beside the original: which of the two keeps the identity."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import holdfast
import pytest

from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually, running
from tests.integration.relocation import copy, new_places

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with running(tmp_path) as found:
        yield found


def put(endpoints: str, value: str) -> None:
    async def act() -> None:
        async with holdfast.connect(endpoints, timeout_s=20) as client:
            await client.put("who", value)

    asyncio.run(act())


def get(endpoints: str) -> bytes | None:
    async def act() -> bytes | None:
        async with holdfast.connect(endpoints, timeout_s=20) as client:
            return (await client.get("who")).value

    return asyncio.run(act())


def connections_lost(cluster: ProcessCluster) -> int:
    return sum(
        (n.config.parent / "log").read_text().count("peer.disconnected") for n in cluster.nodes.values()
    )


@pytest.mark.parametrize("number", [1, 2, 3])
def test_a_copy_of_a_node_stops_if_the_original_runs(
    cluster: ProcessCluster, tmp_path: Path, number: int
) -> None:
    """It prints both addresses and exits with status 1. The original loses no connection."""
    original = cluster.nodes[number]
    put(cluster.endpoints, "original")
    before = connections_lost(cluster)
    second = copy(cluster, number, tmp_path / "copies", new_places(cluster, number))
    second.start()

    assert second.reap() == 1
    assert original.address in second.log()
    assert second.address in second.log()
    assert "node reset" not in second.log()
    assert connections_lost(cluster) == before
    assert get(cluster.endpoints) == b"original"


def test_a_copy_of_a_whole_cluster_is_independent(cluster: ProcessCluster, tmp_path: Path) -> None:
    """It has other addresses. Its writes and its stop do not affect the original."""
    put(cluster.endpoints, "original")
    before = connections_lost(cluster)
    places = new_places(cluster, 1, 2, 3)
    copies = [copy(cluster, number, tmp_path / "copies", places) for number in cluster.nodes]
    with closing(_Group(copies)):
        for node in copies:
            node.start()
        for node in copies:
            eventually(node.is_ready, f"the copy serves; its log:\n{node.log()}")
        put(",".join(node.address for node in copies), "copy")

        assert get(copies[0].address) == b"copy"
        assert get(cluster.endpoints) == b"original"
    assert connections_lost(cluster) == before


def test_an_old_copy_of_a_single_node_does_not_replace_the_cluster(tmp_path: Path) -> None:
    """The copy can elect itself, but a node that joined later contacts it.

    The copy then stops and prints what to start.
    """
    with running(tmp_path, nodes=1) as cluster:
        original = cluster.nodes[1]
        original.stop()
        old = copy(cluster, 1, tmp_path / "copies", {})
        original.start()
        cluster.wait_ready()
        cluster.join()
        original.stop()
        with closing(_Group([old])):
            old.start()

            assert old.reap() == 1
            assert "is an older copy: node 2 at" in old.log()


def test_a_second_process_replaces_a_suspended_one(cluster: ProcessCluster, tmp_path: Path) -> None:
    """It serves after a few seconds. The suspended process stops when it resumes, and prints the reason."""
    put(cluster.endpoints, "original")
    original = cluster.nodes[1]
    second = copy(cluster, 1, tmp_path / "copies", new_places(cluster, 1))
    original.signal(signal.SIGSTOP)
    with closing(_Group([second])):
        second.start()
        eventually(second.is_ready, f"the second one serves; its log:\n{second.log()}")
        original.signal(signal.SIGCONT)

        assert original.reap() == 1
        assert second.address in original.log()
        assert second.is_ready()
        assert get(second.address) == b"original"


class _Group:
    """Processes that are stopped together."""

    def __init__(self, nodes: list[NodeProcess]) -> None:
        self._nodes = nodes

    def close(self) -> None:
        for node in self._nodes:
            node.kill()
