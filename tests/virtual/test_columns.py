"""Batches of the SDK, which travel as columns, across shards and splits."""

from __future__ import annotations

import asyncio

import holdfast
import pytest

from bench import exposition
from tests.virtual.scenarios import with_cluster

pytestmark = pytest.mark.slow


@with_cluster(splits=["m"])
async def test_columns_span_shards_large_values_and_an_outdated_map(cluster):
    """Every row has its own result, the replicas agree, and nothing stays counted as in flight."""
    client = await cluster.client()
    await client.get("a")
    items = {
        f"{letter}/{n:03}": bytes([n]) * (n * 900 if n % 2 else n) for letter in "bnx" for n in range(100)
    }
    await cluster.carry_out("SplitShard", group=3, key=b"t")

    written = await client.put_many(items)
    *found, absent = await client.get_many([*items, "x/absent"])

    assert [reading.value for reading in found] == list(items.values())
    assert [reading.revision for reading in found] == [write.revision for write in written]
    assert (absent.value, absent.served.path) == (None, "direct")
    await cluster.verify()
    for number in cluster.nodes:
        assert not any(
            exposition.parsed(await cluster.metrics(number))["holdfast_in_flight_operations"].values()
        )


@with_cluster()
async def test_rows_keep_their_place_among_writes_after_a_split_and_when_full(cluster):
    """A row that was sent again would land behind a later write of its key."""
    await cluster.create("order", eviction="EVICTION_NOEVICT", budget_bytes=1 << 20)
    client = await cluster.client("order")
    await client.put("big", bytes((1 << 20) - 2000))
    puts = [client.put("a", bytes(4000)), *(client.put(key, "new") for key in "xyza")]
    refused, *_ = await asyncio.gather(*puts, client.delete("big"), return_exceptions=True)
    assert isinstance(refused, holdfast.OutOfSpaceError)

    (shard,) = await cluster.shards("order")
    await cluster.carry_out("SplitShard", group=shard.group, key=b"m")
    await asyncio.gather(*(client.put(key, "old") for key in "axyz"), client.delete("a"))
    assert [found.value for found in await client.get_many(["a", "x"])] == [None, b"old"]
