"""A write that is held up between two nodes does not take effect after its timeout."""

import asyncio
from contextlib import aclosing

import pytest
from holdfast_chaos.cluster.links import between

from tests.virtual.entrances import ENTRANCES, NodeError
from tests.virtual.scenarios import with_cluster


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
