"""The placement group moves between nodes, under load and crashes, and all nodes still find it."""

from __future__ import annotations

import asyncio

import grpc
import pytest
from holdfast._shared import system
from holdfast.v1 import placement_pb2 as pb

from tests.integration.steady_writes import under_way
from tests.virtual.scenarios import nodes_of, with_cluster
from tests.virtual.stubs import failure_of
from tests.virtual.world import until

pytestmark = pytest.mark.slow


async def hear_of_all(cluster):
    for node in cluster.nodes.values():
        await cluster.hear_of(node.id)


async def settles_on(cluster, *numbers):
    """Waits until all running nodes know these as the group's nodes, and only these have a replica of it."""

    async def is_there():
        return set(nodes_of(await cluster.admin.placement_group())) == set(numbers)

    await until(is_there, f"the placement group is on {numbers}")
    await cluster.verify()


@with_cluster(4)
async def test_invalid_changes_of_the_placement_group_are_refused(cluster):
    """It cannot be split, merged or moved to its current nodes, and no namespace can take its name."""
    placement = await cluster.admin.placement_group()
    refused = (
        ("SplitShard", {"group": placement.group, "key": b"m"}, "placement group"),
        ("MergeShards", {"group": placement.group, "other": 2}, "placement group"),
        ("MoveShard", {"group": placement.group, "nodes": nodes_of(placement)}, "already"),
        ("MoveShard", {"group": placement.group, "nodes": [4, 1]}, "with 2 replicas instead of 3"),
        ("CreateNamespace", {"namespace": {"name": ""}}, "1..64"),
    )
    for method, fields, says in refused:
        failure = await failure_of(cluster.ask(method, **fields))
        assert says in failure.details()
        assert failure.code() is grpc.StatusCode.INVALID_ARGUMENT, method


@with_cluster()
async def test_a_move_takes_no_replicas_that_the_namespace_asks_for(cluster):
    (shard,) = await cluster.shards()

    failure = await failure_of(cluster.ask("MoveShard", group=shard.group, nodes=[3]))

    assert "with 1 replica instead of 3. Name at least 3 nodes" in failure.details()
    assert not (await cluster.ask("ListPlans", ended=True)).plans
    await cluster.ask("SetNamespace", name="default", replicas=1)
    await cluster.carry_out("MoveShard", group=shard.group, nodes=[3])
    assert [list(nodes_of(each)) for each in await cluster.shards()] == [[3]]


@pytest.mark.parametrize("moment_s", [0.0, 0.005, 0.02, 0.1, 0.3])
@with_cluster(4)
async def test_a_move_of_the_placement_group_survives_a_crash_of_its_leader(cluster, moment_s):
    """The move continues or is cancelled, there is a new leader, and nothing is left of another group."""
    await hear_of_all(cluster)
    client = await cluster.client()
    async with under_way(client, per_second=100) as load:
        await load.acknowledged_after(system.monotonic(), count=10)
        placement = await cluster.admin.placement_group()
        plan = await cluster.admin.move(placement.group, nodes_of(placement)[0], 4)
        await asyncio.sleep(moment_s)
        replicas = await cluster.admin.all_replicas()
        leader = next((each.node for each in replicas if each.is_placement and each.is_leader), 2)
        cluster.nodes[leader].kill()
        await cluster.start()
        await cluster.admin.wait_for_plan(plan.id)
    assert await load.problems(client) == []

    await cluster.admin.pause_planner()  # it accepts commands
    await cluster.verify()


@with_cluster(4)
async def test_the_first_node_can_be_drained_and_removed(cluster):
    """Not while it has a replica of the placement group. Afterwards the cluster continues without it."""
    await hear_of_all(cluster)
    (shard,) = await cluster.shards()
    await cluster.carry_out("MoveShard", group=shard.group, from_node=1, to_node=4)
    failure = await failure_of(cluster.ask("RemoveNode", node=1))
    assert "node 1 holds a replica of the placement group" in failure.details()

    await cluster.admin.drain(1, is_draining=True)
    await settles_on(cluster, 2, 3, 4)
    await cluster.ask("RemoveNode", at=2, node=1)

    cluster.nodes[1].kill()
    await cluster.stubs(2).put("k", "v")
    await cluster.hear_of((await cluster.join(through=3)).id)


@with_cluster(4)
async def test_a_dead_node_of_the_placement_group_is_replaced(cluster):
    """The node finds the group when it returns, and so does a node that joins through it."""
    await hear_of_all(cluster)
    cluster.nodes[1].kill()
    await cluster.ask("SetPlanning", resume=[pb.Planning.POLICY_REPLACE], limits={"replace_after_ms": 2000})
    await settles_on(cluster, 2, 3, 4)

    await cluster.start()
    await cluster.hear_of(1)
    await settles_on(cluster, 2, 3, 4)
    await cluster.hear_of((await cluster.join(through=1)).id)
    await settles_on(cluster, 2, 3, 4)


@with_cluster(1, is_started=False)
async def test_the_placement_group_grows_to_three_replicas(cluster):
    """Automatically, when a cluster that started with one node has three."""
    await cluster.start(init=True)
    for _ in range(2):
        await cluster.hear_of((await cluster.join()).id)
    await settles_on(cluster, 1, 2, 3)

    cluster.nodes[1].kill()
    await cluster.ask("SetPlanning", pause=[pb.Planning.POLICY_BALANCE])
