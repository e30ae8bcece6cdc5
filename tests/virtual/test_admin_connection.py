"""Commands and `holdfast.admin` stay in the cluster of their endpoints, and wait until their timeout."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, contextmanager
from unittest.mock import patch

import holdfast
import pytest
from holdfast._admin import survey
from holdfast._admin.clients import admin_of, bound_to_cluster, pin_of, pinned
from holdfast._admin.connection import Connection
from holdfast._admin.failures import UnreachableError
from holdfast._admin.identity import Pin
from holdfast.v1 import placement_pb2 as pb
from holdfast_chaos.cluster import layout
from holdfast_chaos.cluster.links import CLIENTS, between

from tests.virtual.cluster import VirtualNode
from tests.virtual.network import Network
from tests.virtual.other_clusters import rebuild
from tests.virtual.scenarios import paused, slow_disks, with_cluster

pytestmark = pytest.mark.slow

CREATE = pb.CreateNamespaceRequest(namespace={"name": "shop"})
STALL_S = 40


@asynccontextmanager
async def namesake(cluster):
    """Runs a second cluster with the same name, and yields the address of its only node."""
    spec = cluster._spec(9, 9)
    node = VirtualNode(cluster.world, spec, layout.initial_config(spec, [spec], (), ""))
    node.start(init=True)
    await node.ready()
    try:
        yield node.address
    finally:
        node.kill()


@contextmanager
def diverted(address, to):
    """Lets new connections of clients to an address arrive at another one."""
    connect = Network.connect

    def divert(network, loop, target):
        if loop.party == CLIENTS and "{}:{}".format(*target) == address:
            host, _, port = to.rpartition(":")
            target = host, int(port)
        return connect(network, loop, target)

    with patch.object(Network, "connect", divert):
        yield


async def namespaces_at(address):
    async with Connection([address], 30) as admin:
        return [each.name for each in (await admin.list_namespaces(pb.ListNamespacesRequest())).namespaces]


async def after_stall(cluster, call):
    """Freezes all nodes for STALL_S, and returns the result of a call that began meanwhile."""
    with paused(*cluster.nodes.values()):
        running = asyncio.ensure_future(call)
        await asyncio.sleep(STALL_S)
    return await running


# ---- one cluster ----


@with_cluster()
async def test_a_learned_address_is_checked_again_after_a_reconnect(cluster):
    own, learned = cluster.nodes[1].address, cluster.nodes[2].address
    async with namesake(cluster) as other, Connection([own], 30) as admin:
        assert not (await survey.overview(admin)).unanswered
        await asyncio.sleep(6)  # idle connections are closed

        with diverted(learned, to=other), pytest.raises(UnreachableError, match="belongs to another cluster"):
            await admin.at(learned).create_namespace(CREATE)

        assert "shop" not in await namespaces_at(other)


@with_cluster()
async def test_an_admin_client_waits_for_its_own_cluster_while_only_another_one_answers(cluster):
    async with namesake(cluster) as other:
        with diverted(cluster.nodes[2].address, to=other):
            admin = await cluster.admin_client(endpoints=cluster.nodes[1].address, timeout_s=60)
            await after_stall(cluster, admin.create_namespace("shop"))

        assert "shop" not in await namespaces_at(other)
        assert "shop" in await namespaces_at(cluster.nodes[1].address)


@with_cluster(1)
async def test_endpoints_of_two_clusters_get_no_change_even_if_one_is_slow(cluster):
    own = cluster.nodes[1]
    async with namesake(cluster) as other, Connection([own.address, other], 30) as admin:
        with paused(own):
            creating = asyncio.ensure_future(admin.create_namespace(CREATE))
            await asyncio.sleep(1)

        with pytest.raises(holdfast.InvalidError, match="lead to two clusters"):
            await creating
        assert "shop" not in await namespaces_at(other) + await namespaces_at(own.address)


@with_cluster(1)
async def test_later_steps_of_a_command_do_not_reach_a_recreated_cluster(cluster):
    pin = Pin()
    async with Connection.to(cluster.endpoints, 5, pin=pin) as admin:
        await admin.get_map(pb.GetMapRequest())
    await rebuild(cluster)

    async with Connection.to(cluster.endpoints, 5, pin=pin) as admin:
        with pytest.raises(UnreachableError, match="belongs to another cluster"):
            await admin.create_namespace(CREATE)
    with pytest.raises(holdfast.ConditionFailedError, match="the endpoints now lead to"):
        async with pinned(holdfast.connect(cluster.endpoints), pin):
            pass


@with_cluster(1)
async def test_an_admin_client_follows_a_recreated_cluster_but_its_pending_change_does_not(cluster):
    changing, reading = await cluster.admin_client(), await cluster.admin_client()
    await rebuild(cluster)
    await cluster.create("shop")

    with pytest.raises(holdfast.ConditionFailedError, match="has been replaced"):
        await changing.delete_namespace("shop")

    assert await reading.get_namespace("shop")
    await changing.delete_namespace("shop")


@with_cluster(1)
async def test_an_admin_client_needs_no_default_namespace(cluster):
    admin = await cluster.admin_client()
    await admin.delete_namespace("default")

    assert (await admin.create_namespace("shop")).name == "shop"


@with_cluster()
async def test_the_endpoints_of_a_recreated_cluster_are_not_taken_for_two_clusters(cluster):
    client = await cluster.client()
    await client.get("k")
    pin = pin_of(client)
    await rebuild(cluster)
    await client.get("k", timeout_s=60)

    async with Connection([node.address for node in cluster.nodes.values()], 30, pin=pin) as admin:
        await admin.check_endpoints()

    assert pin.endpoints_agree


@with_cluster(1)
async def test_the_client_of_a_command_that_writes_does_not_follow_a_recreated_cluster(cluster):
    client = await cluster.client(timeout_s=5)
    await rebuild(cluster)

    with bound_to_cluster(client), pytest.raises(holdfast.HoldfastError, match="was replaced"):
        await client.put("k", "v")

    assert not await (await cluster.client()).get("k")


# ---- timeouts ----


@with_cluster(1)
async def test_a_change_over_a_session_is_sent_once_and_awaited(cluster):
    """A second attempt would be refused, because the namespace exists by then."""
    admin = admin_of(await cluster.client(timeout_s=60))
    await admin.get_map(pb.GetMapRequest())
    node = cluster.nodes[1]
    with slow_disks(node, seconds=25):
        creating = asyncio.ensure_future(admin.create_namespace(CREATE))
        await asyncio.sleep(1)

    assert (await creating).namespace.name == "shop"


@with_cluster(1)
async def test_a_query_outlasts_a_partition_that_breaks_its_connection(cluster):
    async with Connection.to(cluster.endpoints, 90) as admin:
        await admin.get_map(pb.GetMapRequest())
        with paused(cluster.nodes[1]):
            asking = asyncio.ensure_future(admin.list_nodes(pb.ListNodesRequest()))
            await asyncio.sleep(0.2)
            cluster.links.cut(between([CLIENTS], cluster.numbers))
        await asyncio.sleep(STALL_S)
        cluster.links.heal()

        assert (await asking).nodes


@pytest.mark.parametrize("is_connected", [False, True])
@pytest.mark.parametrize("method", ["list_nodes", "create_namespace"])
@with_cluster(1)
async def test_a_call_outlasts_a_stall_that_is_shorter_than_its_timeout(cluster, method, is_connected):
    async with Connection.to(cluster.endpoints, 60) as admin:
        if is_connected:
            await admin.get_map(pb.GetMapRequest())
        request = CREATE if method == "create_namespace" else pb.ListNodesRequest()

        assert await after_stall(cluster, getattr(admin, method)(request))


@with_cluster(1)
async def test_a_query_outlasts_a_slow_handshake(cluster):
    for source, target in between([CLIENTS], cluster.numbers):
        cluster.links(source, target).change(delay_s=1.5)
    async with Connection.to(cluster.endpoints, 20) as admin:
        assert (await admin.list_nodes(pb.ListNodesRequest())).nodes


@with_cluster()
async def test_a_node_that_returns_is_asked_while_another_endpoint_is_silent(cluster):
    frozen, restarting = cluster.nodes[1], cluster.nodes[2]
    restarting.kill()
    async with Connection([frozen.address, restarting.address], 30) as admin:
        with paused(frozen):
            asking = asyncio.ensure_future(admin.get_map(pb.GetMapRequest()))
            await asyncio.sleep(3)
            restarting.start()
            assert (await asking).cluster_id


@pytest.mark.parametrize("count", [1, 2])
@with_cluster()
async def test_an_overview_does_not_wait_its_whole_timeout_for_frozen_nodes(cluster, count):
    frozen = list(cluster.nodes.values())[:count]
    with paused(*frozen):
        await asyncio.sleep(3)
        async with asyncio.timeout(15), Connection.to(cluster.endpoints, 600) as admin:
            overview = await survey.overview(admin)

    assert list(overview.unanswered) == [node.id for node in frozen]


@with_cluster(1)
async def test_refused_connections_fail_a_call_at_once(cluster):
    cluster.nodes[1].kill()
    async with asyncio.timeout(1), Connection.to(cluster.endpoints, 600) as admin:
        with pytest.raises(UnreachableError, match="refuses connections"):
            await admin.list_nodes(pb.ListNodesRequest())
