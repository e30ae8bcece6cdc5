"""Unless a user has named a policy, a namespace evicts only the keys that have a TTL."""

import asyncio
import random

import pytest
from holdfast.errors import OutOfSpaceError, Reason
from holdfast.v1.placement_pb2 import Namespace
from holdfast_node.quotas import memory

from tests.virtual.scenarios import with_cluster
from tests.virtual.stubs import error_of

pytestmark = pytest.mark.slow

MIB, HOUR_MS = 1 << 20, 3_600_000
CLOCK, NOEVICT, EXPIRING = Namespace.EVICTION_CLOCK, Namespace.EVICTION_NOEVICT, Namespace.EVICTION_EXPIRING


async def fill(client, prefix, count, pause_s=0.0, **options):
    """Stores values of 10 kB until one is refused. Returns the stored keys and the refusal."""
    rng, keys = random.Random(prefix), set()
    for number in range(count):
        try:
            await client.put(key := f"{prefix}{number}".encode(), rng.randbytes(10_000), **options)
        except OutOfSpaceError as refusal:
            return keys, refusal
        keys.add(key)
        await asyncio.sleep(pause_s)
    return keys, None


async def keys_of(client, prefix=""):
    return {item.key async for item in client.scan(prefix=prefix, keys_only=True)}


@with_cluster(3)
async def test_permanent_keys_displace_the_cache_and_then_writes_are_refused_with_the_remedy(cluster):
    await cluster.create("shop", budget_bytes=MIB)
    client = await cluster.client("shop")
    await client.increment("invoice", 41)
    assert (await fill(client, "page/", 300, ttl_ms=HOUR_MS))[1] is None

    stored, refusal = await fill(client, "order/", 300)

    assert await keys_of(client) == {*stored, b"invoice"}
    assert len(stored) == MIB // 10_074
    assert "--eviction adaptive" in refusal.message
    assert (await client.increment("invoice")).value == 42
    await cluster.finds("for keys without a TTL", kind="shard-full")
    await client.delete("order/0")
    assert (await fill(client, "again/", 2))[0] == {b"again/0"}


@with_cluster(1)
async def test_permanent_keys_stop_at_the_nodes_memory_and_none_is_lost(cluster, monkeypatch):
    monkeypatch.setattr(memory, "capacity", lambda _: 3 * MIB)
    await cluster.create("shop", replicas=1)
    client = await cluster.client("shop")
    assert (await fill(client, "page/", 400, 0.05, ttl_ms=HOUR_MS))[1] is None
    assert len(await keys_of(client)) < 320

    stored, refusal = await fill(client, "order/", 400, 0.05)

    assert "memory" in refusal.message
    assert 250 < len(stored) < 320
    assert (await fill(client, "later/", 100, 0.05, ttl_ms=HOUR_MS))[1] is None
    assert await keys_of(client, "later/")
    with pytest.raises(OutOfSpaceError, match="memory"):
        await client.put("later/99", bytes(10_000))
    await asyncio.sleep(30)
    assert await keys_of(client, "order/") == stored


@with_cluster(1)
async def test_only_a_named_policy_evicts_any_key(cluster):
    created = [
        ({}, (EXPIRING, "adaptive")),
        ({"eviction": CLOCK, "eviction_policy": "default"}, (EXPIRING, "adaptive")),  # as 0.7.0 names none
        ({"eviction_policy": "adaptive"}, (CLOCK, "adaptive")),
        ({"eviction_policy": "clock"}, (CLOCK, "")),
        ({"eviction": CLOCK}, (CLOCK, "")),
        ({"eviction": NOEVICT}, (NOEVICT, "")),
    ]
    for number, (settings, expected) in enumerate(created):
        wanted = {"name": f"n{number}", "replicas": 1, **settings}
        space = (await cluster.ask("CreateNamespace", namespace=wanted, dry_run=True)).namespace
        assert (space.eviction, space.eviction_policy) == expected, settings

    await cluster.create("shop", replicas=1)
    changed = [
        ({"strict_ttl": True}, (EXPIRING, "adaptive")),
        ({"eviction_policy": "lru"}, (CLOCK, "lru")),
        ({"eviction": NOEVICT}, (NOEVICT, "lru")),
        ({"eviction_policy": "fifo"}, (NOEVICT, "fifo")),
        ({"eviction": CLOCK, "eviction_policy": "default"}, (EXPIRING, "adaptive")),
    ]
    for settings, expected in changed:
        space = (await cluster.ask("SetNamespace", name="shop", **settings)).namespace
        assert (space.eviction, space.eviction_policy) == expected, settings

    both = cluster.ask("SetNamespace", name="shop", eviction=EXPIRING, eviction_policy="lru")
    assert (await error_of(both)).reason == Reason.INVALID


@with_cluster(1)
async def test_a_namespace_cannot_start_to_evict_while_it_has_a_device_behind_any_number_of_keys(cluster):
    await cluster.create("fleet", replicas=1, eviction=NOEVICT)
    client = await cluster.client("fleet")
    await client.put_many({f"a{number}": "plain" for number in range(2500)})
    await client.devices.update("lamp", {"on": True})

    for eviction in (CLOCK, EXPIRING):
        refusal = await error_of(cluster.ask("SetNamespace", name="fleet", eviction=eviction))
        assert (refusal.reason, refusal.field) == (Reason.CONDITION_FAILED, "eviction")
        assert "lamp" in refusal.message
    assert (await client.devices.get("lamp")).desired == {"on": True}

    await client.devices.delete("lamp")
    assert (await cluster.ask("SetNamespace", name="fleet", eviction=CLOCK)).namespace.eviction == CLOCK
