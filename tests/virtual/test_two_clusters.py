"""Two of three nodes lose their disks, and are started with --init and their old configuration."""

from __future__ import annotations

import asyncio

import pytest
from holdfast import Level

from tests.virtual.scenarios import NOTED_S, with_cluster

pytestmark = pytest.mark.slow

REPORT = "two clusters are named 'chaos'"


async def survivor_of_two_lost_disks(cluster):
    await cluster.stubs(2).put("k", "old")
    await asyncio.sleep(NOTED_S)
    for node in cluster.others(2):
        cluster.wipe(node)
    return cluster.nodes[2]


@with_cluster()
async def test_empty_nodes_end_beside_a_survivor(cluster):
    """They leave their directories empty, so that they can join later."""
    survivor = await survivor_of_two_lost_disks(cluster)
    for node in cluster.others(2):
        node.start(init=True)

    for node in cluster.others(2):
        assert await node.ended() == 1
        assert f"already exists: its node at {survivor.address}" in node.refusal
        assert "holdfast recover plan" in node.refusal
        assert [file.name for file in node.spec.data.iterdir()] == ["LOCK"]
    assert survivor.is_running
    assert REPORT not in cluster.log_of(2)


@with_cluster()
async def test_a_second_cluster_and_a_survivor_that_meet_later_report_each_other(cluster):
    """The survivor keeps its data and keeps running."""
    survivor = await survivor_of_two_lost_disks(cluster)
    survivor.kill()
    for node in cluster.others(2):
        node.start(init=True)
    for node in cluster.others(2):
        await node.ready()
    survivor.start()

    for node in cluster.nodes.values():
        await cluster.logs(node.number, REPORT)
        assert REPORT in (await node.ask("/readyz"))[1]
        assert "holdfast_other_cluster_nodes 0" not in await cluster.metrics(node.number)
    await cluster.finds(f"node 2 ({survivor.address}) reports: {REPORT}", at=2)
    await cluster.finds(f"reports: {REPORT}: the other one is at {survivor.address}.", at=1)
    for node in cluster.others(2):
        node.kill()
    client = await cluster.client(endpoints=survivor.address)
    assert (await client.get("k", level=Level.ANY)).value == b"old"
