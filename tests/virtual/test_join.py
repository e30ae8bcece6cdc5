"""Nodes that join a running cluster: their identity, and what happens when they lose their disk."""

from __future__ import annotations

import asyncio

import holdfast
import pytest
from holdfast._admin.connection import Connection
from holdfast._shared.hosts import peer_address
from holdfast.errors import HoldfastError
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1.cluster_pb2 import ListEventsRequest
from holdfast_chaos.cluster import layout
from holdfast_node.process.node_parts import NodeParts

from tests.virtual.cluster import VirtualNode
from tests.virtual.scenarios import nodes_of, with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow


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


def empty_machine(cluster, host, advertise, way):
    """A node on this host that claims an address. way: the setting by which it finds the cluster."""
    spec = cluster._spec(3, host)._replace(number=9, folder=cluster.home / "node-9")
    config = layout.join_config(spec, cluster.nodes[1].spec, "").replace("join =", f"{way} =")
    config = config.replace(f'advertise = "{spec.public_address}"', f'advertise = "{advertise}"')
    node = cluster.nodes[9] = VirtualNode(
        cluster.world, spec, f'cluster_id = "{layout.CLUSTER_ID}"\n{config}'
    )
    node.start()
    return node


@pytest.mark.parametrize("way", ["seeds", "join"])
@with_cluster()
async def test_a_machine_with_the_configuration_of_another_does_not_take_its_place(cluster, way):
    """Not even while that one restarts."""
    real = cluster.nodes[3]
    await real.stop()
    twin = empty_machine(cluster, 9, real.address, way)
    await asyncio.sleep(15)

    assert [(node.id, node.replaced) for node in (await cluster.ask("ListNodes")).nodes] == [
        (1, False), (2, False), (3, False),
    ]  # fmt: skip
    why = twin.refusal if way == "join" else (await twin.ask("/readyz"))[1]
    assert f"does not reach it at {real.address}" in why
    real.start()
    await real.ready()


@pytest.mark.parametrize("way", ["seeds", "join"])
@with_cluster()
async def test_an_empty_node_to_which_the_address_leads_takes_the_place(cluster, way):
    await cluster.nodes[3].stop()
    await empty_machine(cluster, 3, cluster.nodes[3].address, way).ready()

    assert (await listed(cluster, 3)).replaced


@with_cluster()
async def test_events_name_the_host_of_their_node_even_after_its_removal(cluster):
    await asyncio.sleep(3)  # the first list of members is no event
    joined = await cluster.join()
    await cluster.hear_of(joined.id)
    await asyncio.sleep(3)
    await cluster.ask("RemoveNode", node=joined.id)
    await asyncio.sleep(3)

    async with Connection.to(cluster.nodes[1].address, 30) as admin:
        events = (await admin.list_events(ListEventsRequest(host=joined.spec.public_host))).events

    assert {(event.node, event.address) for event in events} == {(joined.id, joined.address)}
    assert {"node-joined", "node-removed"} <= {event.kind for event in events}


@with_cluster()
async def test_a_joined_node_that_the_others_do_not_reach_names_its_port(cluster, monkeypatch):
    """As behind a firewall that passes only the main port."""

    async def stay_closed(_parts):
        pass

    monkeypatch.setattr(NodeParts, "_open_peer_port", stay_closed)
    address = cluster._spec(3, 9).public_address
    empty_machine(cluster, 9, address, "join")
    await asyncio.sleep(15)

    with pytest.raises(HoldfastError, match=f"have not reached it at {peer_address(address)}"):
        await holdfast.connect(address, timeout_s=5)
