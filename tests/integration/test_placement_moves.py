"""Commands that move the placement group. tests/virtual/test_placement_moves.py has crashes and drains."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import holdfast
import pytest

from tests.integration.command_line import Holdfast
from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import (
    ProcessCluster,
    eventually,
    running,
    verified,
    with_client,
)
from tests.integration.steady_writes import under_way

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    with running(tmp_path, nodes=4) as found:
        yield found


@pytest.fixture
def placement(cluster: ProcessCluster) -> Iterator[Placement]:
    asked = Placement(cluster)
    asked.pause()
    for node in cluster.nodes:
        asked.hear_of(node)
    yield asked
    asked.close()


def on(placement: Placement) -> list[int]:
    """The nodes of the placement group."""
    return [replica.node for replica in placement.group().replicas]


def test_the_placement_group_moves_under_load(cluster: ProcessCluster, placement: Placement) -> None:
    """By a command to a node without a replica of it.

    Writes do not fail, and the old nodes remove their replicas.
    """
    command = Holdfast(cluster.endpoints)
    assert sorted(on(placement)) == [1, 2, 3]
    asked = ("--endpoints", cluster.nodes[4].address)

    async def act(client: holdfast.Client) -> None:
        async with under_way(client) as load:
            await load.acknowledged_after(0.0, count=100)
            tried = await asyncio.to_thread(
                command.json, "shard", "move", "1", "--to", "4,3,2", "--dry-run", *asked
            )
            assert (tried["id"], tried["targets"][0]["replicas"]) == (None, [4, 3, 2])
            moved = await asyncio.to_thread(command.json, "shard", "move", "1", "--to", "4,3,2", *asked)
            assert (moved["phase"], moved["sources"][0]["namespace"]) == ("done", "(placement)")
            await load.acknowledged_after(0.0, count=300)
        assert [write.error for write in load.all if write.error] == []
        assert await load.problems(client) == []

    with_client(cluster, act)
    eventually(lambda: placement.group_is_on(2, 3, 4), "everybody knows where it is")
    status = command.json("cluster", "status", *asked)["placement"]
    assert sorted(status["replicas"]) == [2, 3, 4]
    shown = command.json("shard", "show", str(status["group"]), *asked)
    assert {entry["node"] for entry in shown["replica_status"]} == {2, 3, 4}
    led = command.json("shard", "transfer-leader", str(status["group"]), "--to", "3")
    assert led["leader"] == 3
    ended = command.json("plan", "history")
    assert [plan["kind"] for plan in ended] == ["move"]
    verified(cluster)
    eventually(placement.everywhere_the_same, "all nodes have the same map and its replicas")

    command.json("plan", "resume", "--all")
    command.json("node", "drain", "1", "--wait", *asked)
    command.json("node", "remove", "1", *asked)
