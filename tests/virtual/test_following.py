"""A client acts only on the cluster of its endpoints, and follows one that has replaced it."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import holdfast
import pytest
from holdfast import Level, NearCache
from holdfast._shared.following import GONE_AFTER_S
from holdfast.errors import Reason, error
from holdfast_node.rpc.cache.stream import CacheStream

from tests.virtual.other_clusters import OTHER, OURS, client_of, redirected, second_cluster
from tests.virtual.scenarios import paused, with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow


async def whose(client, **options):
    return (await client.get("whose", **options)).value.decode()


@pytest.mark.parametrize("name", [OURS, OTHER])
@with_cluster(1)
async def test_a_new_connection_is_checked_although_the_stream_to_its_address_works(cluster, name):
    """The stream has moved to the direct path, so unary calls and watches must connect again."""
    other, client = await second_cluster(cluster, name), await client_of(cluster)
    await asyncio.sleep(10)
    with redirected(cluster.nodes.values(), other):
        async with client.watch(prefix="whose", or_snapshot=True) as watch:
            await client.devices.sync("gate", timeout_s=1)
            with pytest.raises(holdfast.HoldfastError):
                await client.devices.set_schema({"type": "object"}, timeout_s=1)  # a unary call
            assert not watch.points
    theirs = (await cluster.client("fleet", endpoints=other.address)).devices
    assert [await theirs.get("gate"), await theirs.get_schema()] == [None, None]
    assert await client.devices.get("gate") is not None
    assert await whose(client) == "ours"


@with_cluster()
async def test_learned_addresses_never_make_a_client_follow_while_its_endpoint_is_stalled(cluster):
    other, first = await second_cluster(cluster, OURS), cluster.nodes[1]
    with redirected(cluster.others(1), other):
        client = await client_of(cluster, endpoints=first.address)
        with paused(first):
            writing = asyncio.ensure_future(client.put("k", "v", timeout_s=60))
            await asyncio.sleep(12)
        await writing
        assert await whose(client) == "ours"


@with_cluster()
async def test_a_learned_address_that_rejects_the_client_is_only_unreachable(cluster):
    other, welcome = await second_cluster(cluster, OTHER), CacheStream._welcome

    def only_ours(stream):
        if stream.context.cluster_id == OTHER:
            raise error(Reason.UNAUTHENTICATED, "the token is not known")
        return welcome(stream)

    await client_of(cluster)
    (shard,) = await cluster.shards("fleet")
    follower = cluster.others(await cluster.leader(shard.group))[0]
    with redirected(cluster.others(follower.number), other), patch.object(CacheStream, "_welcome", only_ours):
        client = await cluster.client("fleet", endpoints=follower.address)
        assert await whose(client) == "ours"


@with_cluster(1)
async def test_a_client_follows_another_name_without_its_writes_in_doubt_and_its_admin_calls(cluster):
    other, node = await second_cluster(cluster, OTHER), cluster.nodes[1]
    client = await client_of(cluster, near_cache=NearCache(prefixes=["whose"]))
    await client.devices.update("door", {"open": False})
    await whose(client, bound_ms=600_000)
    node.pause()
    in_doubt = map(asyncio.ensure_future, [client.put("k", "v"), client.devices.update("door", {"a": 1})])
    in_doubt = asyncio.gather(*in_doubt, return_exceptions=True)
    await asyncio.sleep(0.1)
    node.kill()
    admin_call = asyncio.ensure_future(client.changes.create("audit"))
    device = asyncio.ensure_future(client.devices.get("door", level=Level.SESSION))
    await asyncio.sleep(1)

    with redirected([node], other):
        assert await whose(client, level=Level.SESSION) == "theirs"
        assert await whose(client, bound_ms=600_000) == "theirs"
        assert [type(each) for each in await in_doubt] == [holdfast.UnknownOutcomeError] * 2
        with pytest.raises(holdfast.UnavailableError, match="was replaced"):
            await admin_call
        assert await device is None
        assert not await client.get("k")
        assert not await client.changes.list()


@with_cluster()
async def test_a_stray_node_at_the_only_endpoint_does_not_attract_the_client_of_a_living_cluster(cluster):
    other, leader = await second_cluster(cluster, OURS), cluster.nodes[await cluster.leader()]
    client = await client_of(cluster, endpoints=leader.address)
    with redirected([leader], other):
        leader.kill()
        await asyncio.sleep(5)
        assert await whose(client) == "ours"


@with_cluster()
async def test_one_of_three_endpoints_is_followed_only_after_a_long_outage_and_left_when_that_ends(cluster):
    other, client = await second_cluster(cluster, OTHER), await client_of(cluster)
    with redirected([cluster.nodes[1]], other):
        for node in cluster.nodes.values():
            node.kill()
        with pytest.raises(holdfast.HoldfastError):
            await whose(client, timeout_s=GONE_AFTER_S - 1)
        assert await whose(client) == "theirs"

        for node in cluster.others(1):
            node.start()

        async def has_returned():
            return await whose(client) == "ours"

        await until(has_returned, "the client follows most of its endpoints")


@with_cluster()
async def test_a_client_that_first_meets_a_stray_node_moves_to_most_of_its_endpoints(cluster):
    other = await second_cluster(cluster, OTHER)
    await client_of(cluster)
    endpoints = [other.address, *(node.address for node in cluster.others(1))]
    clients = [await cluster.client("fleet", endpoints=endpoints) for _ in range(10)]
    await asyncio.sleep(1)
    assert {await whose(client) for client in clients} == {"ours"}
