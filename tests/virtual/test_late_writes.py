"""A write that is held up between two nodes does not take effect after its timeout."""

import asyncio
from contextlib import aclosing, suppress

import grpc
import pytest
from holdfast._shared import system
from holdfast.v1 import cache_pb2 as pb
from holdfast_chaos.cluster.links import between

from tests.virtual.entrances import ENTRANCES, NodeError
from tests.virtual.scenarios import with_cluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", ["unary", "bare stream", "forwarded session"])
@with_cluster()
async def test_a_forwarded_write_that_arrives_after_a_cut_overwrites_nothing(cluster, name):
    client, leader = await cluster.client(), await cluster.leader()
    follower, _ = cluster.others(leader)
    async with aclosing(ENTRANCES[name](follower.address)) as entrance:
        await entrance.open()
        await entrance.put("k", "first", namespace="default")
        await asyncio.sleep(1)

        cluster.links.cut(between([follower.number], [leader]))
        with pytest.raises(NodeError):
            await entrance.put("k", "late", namespace="default", timeout_s=0.1)
        await client.put("k", "new")
        cluster.links.heal()
        await asyncio.sleep(3)

        assert (await client.get("k")).value == b"new"
        await entrance.put("k", "last", namespace="default", timeout_s=0.1)


@with_cluster()
async def test_a_write_does_not_get_the_longer_timeout_of_one_that_is_forwarded_with_it(cluster):
    client, leader = await cluster.client(), await cluster.leader()
    follower, _ = cluster.others(leader)
    stub = cluster.stubs(follower.number).cache

    async def put(sequence, key, timeout_s):
        name = {"session": bytes(range(16)), "sequence": sequence, "not_after_ms": system.wall_ms() + 60_000}
        with suppress(grpc.RpcError):
            await stub.Put(
                pb.PutRequest(key={"key": key}, put={"value": b"late"}, request_id=name), timeout=timeout_s
            )

    await put(1, b"k", 1)
    assert (await client.get("k")).value == b"late"
    await asyncio.sleep(1)

    cluster.links.cut(between([follower.number], [leader]))
    await asyncio.wait(
        [asyncio.create_task(put(2, b"k", 0.16)), asyncio.create_task(put(3, b"other", 0.25))],
        return_when=asyncio.FIRST_COMPLETED,
    )
    await client.put("k", "new")
    cluster.links.heal()
    await asyncio.sleep(3)

    assert (await client.get("k")).value == b"new"
