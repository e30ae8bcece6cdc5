"""What a cluster does when all its wall clocks jump by weeks, or when it has been off for as long."""

from __future__ import annotations

import asyncio

import grpc
import pytest
from holdfast._shared import system
from holdfast.v1 import access_pb2, devices_pb2
from holdfast.v1.access_pb2_grpc import AccessStub

from tests.virtual.scenarios import NOTED_S, with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow

DAY_MS = 86_400_000


def set_clocks_ahead(cluster, days: int) -> None:
    cluster.world.wall_offset_ms.update(dict.fromkeys(cluster.numbers, days * DAY_MS))


@with_cluster()
async def test_a_brief_jump_neither_expires_keys_nor_leaves_device_times_ahead(cluster):
    await cluster.create("fleet", eviction="EVICTION_NOEVICT")
    cache, fleet = await cluster.client(), await cluster.client("fleet")
    await cache.put("before", "v", ttl=3600)
    await asyncio.sleep(6)

    for name, days in (("during", 30), ("after", 0)):
        set_clocks_ahead(cluster, days)
        await asyncio.sleep(2)
        await cluster.lead(await cluster.follower())
        await cluster.stubs(1).put(name, "v", ttl_ms=500)
        await (await cluster.client("fleet")).devices.sync(name, reported={"on": True})
        await fleet.devices.update(name, {"on": True})

        request = devices_pb2.DevicesGetRequest(namespace="fleet", device=name)
        document = (await cluster.stubs(1).devices.Get(request)).document
        assert document.heard_ms == pytest.approx(system.wall_ms(), abs=1000)
        assert (await cache.get(name)).value == b"v"
        await asyncio.sleep(0.7)
        assert [item.key async for item in cache.scan()] == [b"before"]


@with_cluster()
async def test_a_jump_that_lasts_is_followed_and_reported_after_its_correction(cluster):
    client = await cluster.client()
    await client.put("k", "v", ttl=3600)

    set_clocks_ahead(cluster, 30)

    async def has_expired() -> bool:
        return (await client.get("k")).value is None

    await until(has_expired, "the key expires")
    set_clocks_ahead(cluster, 0)
    await cluster.finds("ahead of the nodes' clocks", kind="shard-clock")


@pytest.mark.usefixtures("_permissions_without_tls")
@with_cluster(1)
async def test_a_token_that_seemed_expired_works_again_once_the_clock_is_right(cluster):
    access = AccessStub(cluster.stubs(1).channel)
    secret = (await access.EnableAccess(access_pb2.EnableAccessRequest())).secret
    metadata = [("authorization", f"Bearer {secret}")]
    set_clocks_ahead(cluster, 400)
    await asyncio.sleep(1)
    with pytest.raises(grpc.RpcError, match="expired"):
        await access.ListUsers(access_pb2.ListUsersRequest(), metadata=metadata)

    set_clocks_ahead(cluster, 0)
    await asyncio.sleep(1)

    assert (await access.ListUsers(access_pb2.ListUsersRequest(), metadata=metadata)).users


@with_cluster()
async def test_a_replica_that_is_too_old_for_32_bits_serves_reads_with_an_unknown_age(cluster):
    await cluster.stubs(1).put("k", "v")
    await asyncio.sleep(NOTED_S)
    for node in cluster.nodes.values():
        node.kill()
    set_clocks_ahead(cluster, 50)
    cluster.nodes[1].start()
    await until(lambda: cluster.nodes[1]._has_opened_ports, "node 1 serves")

    response = await cluster.stubs(1).get("k", level="LEVEL_ANY")

    assert response.item.value == b"v"
    assert not response.header.HasField("age_ms")
