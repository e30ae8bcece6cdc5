"""Nodes that join a running cluster: their identity, and what happens when they lose their disk."""

from __future__ import annotations

from holdfast.v1 import placement_pb2 as pb

from tests.virtual.scenarios import nodes_of, with_cluster
from tests.virtual.world import until


async def listed(cluster, node_id):
    await cluster.hear_of(node_id)
    return next(node for node in (await cluster.ask("ListNodes")).nodes if node.id == node_id)


@with_cluster()
async def test_a_joined_node_keeps_its_id_over_a_restart(cluster):
    """The id is in its data directory. It does not need the node through which it joined."""
    joined = await cluster.join(through=1)
    before = await listed(cluster, joined.id)
    joined.kill()
    cluster.nodes[1].kill()
    joined.start()
    await joined.ready()

    after = await listed(cluster, joined.id)
    assert (after.address, after.incarnation) == (before.address, before.incarnation)
    assert (await cluster.ask("ListReplicas", at=joined.number)).node == joined.id


@with_cluster()
async def test_a_node_that_lost_its_disk_is_a_new_node(cluster):
    """It gets a new id, and the replicas of the old one are replaced."""
    joined = await cluster.join()
    await cluster.hear_of(joined.id)
    (shard,) = await cluster.shards()
    await cluster.carry_out("MoveShard", group=shard.group, from_node=nodes_of(shard)[0], to_node=joined.id)
    cluster.wipe(joined)
    await cluster.start()
    assert (await listed(cluster, joined.id + 1)).address == joined.address
    await cluster.ask("SetPlanning", resume=[pb.Planning.POLICY_REPLACE], limits={"replace_after_ms": 1000})

    async def is_replaced():
        (shard,) = await cluster.shards()
        return joined.id not in nodes_of(shard)

    await until(is_replaced, "the lost replica is replaced")
