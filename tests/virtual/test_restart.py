"""What a node serves after a kill and a restart."""

from __future__ import annotations

import asyncio

from holdfast import Level

from tests.virtual.scenarios import NOTED_S, with_cluster

KEYS = [f"any/{n:02}" for n in range(20)]


@with_cluster()
async def test_a_single_restarted_node_serves_its_data_with_their_age(cluster):
    """Only one node is running again. ANY reads need no quorum, and return all older writes."""
    async with await cluster.client() as client:
        for key in KEYS:
            await client.put(key, b"acknowledged")
    await asyncio.sleep(NOTED_S)
    for node in cluster.nodes.values():
        node.kill()

    for alone in cluster.nodes.values():
        alone.start()
        async with await cluster.client(endpoints=alone.address, level=Level.ANY) as client:
            for reading in await client.get_many(KEYS):
                assert reading.value == b"acknowledged"
                assert reading.served.age_ms is not None
            assert [item.key.decode() async for item in client.scan(prefix="any/")] == KEYS
        assert not await alone.is_ready()  # it has no quorum
        alone.kill()
