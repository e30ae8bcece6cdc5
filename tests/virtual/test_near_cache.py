"""Near caches that follow a cluster."""

from __future__ import annotations

import asyncio

import holdfast
import pytest
from holdfast import NearCache, Step

from tests.virtual.devices import SPACE, fleet
from tests.virtual.scenarios import paused, with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000


async def followed(client, key):
    """Waits until the key is in memory, and a probe has proven it since."""

    async def is_proven():
        await client.get(key, bound_ms=HOUR_MS)
        entry = client._backend.entries.by_key.get(key.encode())
        return entry and entry.part and entry.part.proven_ms > entry.read_ms

    await until(is_proven, "a proof")
    assert (await client.get(key, bound_ms=HOUR_MS)).served.path == "memory"


@pytest.mark.parametrize("namespace", ["default", "hashed"])
@with_cluster()
async def test_own_writes_are_seen_at_once_and_those_of_others_soon(cluster, namespace):
    """Of every kind, long before the bound."""
    await cluster.create("hashed", hashed=True, shards=2)
    client = await cluster.client(namespace, near_cache=NearCache("a/"))
    other = await cluster.client(namespace)
    writes = [
        (lambda by: by.put("a/1", "1"), b"1"),
        (lambda by: by.txn([], [Step.put("a/1", "2")]), b"2"),
        (lambda by: by.delete_range(prefix="a/"), None),
    ]
    for write, value in writes:
        await followed(client, "a/1")
        await write(client)
        assert (await client.get("a/1", bound_ms=HOUR_MS)).value == value
    for write, value in writes:
        await followed(client, "a/1")
        await write(other)
        await asyncio.sleep(0.2)
        assert (await client.get("a/1", bound_ms=HOUR_MS)).value == value


@with_cluster()
async def test_nothing_is_served_beyond_its_proof(cluster):
    """While all nodes are frozen, a loose bound is served and a tight one is not."""
    client = await cluster.client(near_cache=NearCache("b/"))
    await followed(client, "b/1")

    async def age_ms():
        return (await client.get("b/1", bound_ms=HOUR_MS)).served.age_ms

    async def is_fresh():
        return await age_ms() < 1000

    with paused(*cluster.nodes.values()):
        await asyncio.sleep(1.5)
        assert await age_ms() >= 1500
        with pytest.raises(holdfast.RefusedError):
            await client.get("b/1", bound_ms=300, timeout_s=0.2)
    await until(is_fresh, "proofs come again")


@with_cluster(1)
async def test_memory_is_bounded(cluster):
    """`get_many` uses it too."""
    items = {f"c/{n}": bytes(1000) for n in range(500)}
    client = await cluster.client(near_cache=NearCache("c/", 100_000))
    await client.put_many(items)
    entries = client._backend.entries

    async def is_filled():
        assert all(await client.get_many(items, bound_ms=HOUR_MS))
        return bool(entries.by_key)

    await until(is_filled, "the near cache keeps values")
    assert len(entries.by_key) < 100


@with_cluster(1)
async def test_held_settings_follow_the_version_of_reports_and_end_with_any_other_change(cluster):
    """A restore of the same settings changes their point, and a row its row version."""
    other = await fleet(cluster)
    client = await cluster.client(SPACE, near_cache=NearCache(""))
    await other.devices.update("lamp", {"a": 1}, row_version=1)
    stored = (await other.get("lamp")).value
    await followed(client, "absent")
    changes = [
        (lambda: other.devices.sync("lamp", reported={"a": 1}), True),
        (lambda: other.devices.update("lamp", labels={"site": "oslo"}), True),
        (lambda: other.devices.update("lamp", {"a": 1}, resend=True), False),
        (lambda: other.devices.update("lamp", {"a": 1}, row_version=2), False),
        (lambda: other.put("lamp", stored), False),
        (lambda: other.put("lamp", stored), False),
        (lambda: other.devices.delete("lamp"), False),
    ]
    for change, stays in changes:
        for _ in range(2):  # the first read of a copy writes it
            await client.devices.get_desired("lamp", bound_ms=HOUR_MS)
            await asyncio.sleep(0.2)
        assert b"lamp" in client._backend.entries.by_key
        await change()
        await asyncio.sleep(0.2)
        assert (b"lamp" in client._backend.entries.by_key) == stays
        held, true = (
            await client.devices.get_desired("lamp", bound_ms=HOUR_MS),
            await other.devices.get_desired("lamp"),
        )
        assert (held, held and vars(held)) == (true, true and vars(true))
