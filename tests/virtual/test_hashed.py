"""Hashed namespaces: keys are spread evenly, and every operation still uses plain keys.

Each device is a unit with keys such as `SN-00042/...`. They are written in the order of the serial numbers.
"""

from __future__ import annotations

import asyncio
from collections import Counter

import holdfast
import pytest
from holdfast import Compare, Step
from holdfast.errors import HoldfastError, Reason
from holdfast.types import EventKind, Level, MarkKind
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2

from tests.virtual.scenarios import nodes_of, with_cluster
from tests.virtual.stubs import error_of

pytestmark = pytest.mark.slow

DEVICES = 400
SHARDS = 4
SPACE = "devices"
UNITS = Units(1, b"/", hashed=True)


def keys_of(number):
    return [f"SN-{number:05}/{name}".encode() for name in ("interval", "mode")]


ALL = sorted(key for number in range(DEVICES) for key in keys_of(number))
VALUES = {key: key[::-1] for key in ALL}


def starting_with(prefix):
    return [key for key in ALL if key.startswith(prefix)]


async def filled(cluster):
    """Creates the namespace. Returns the client that has filled it, which connected before it existed."""
    client = await cluster.client(SPACE)
    admin = await cluster.admin_client()
    await admin.create_namespace(SPACE, hashed=True, shards=SHARDS, unit_parts=1, replicas=len(cluster.nodes))
    await client.put_many(VALUES)
    return client


async def scanned(client, **how):
    return [item.key async for item in client.scan(**how)]


@with_cluster(1)
async def test_serial_numbers_are_spread_evenly_over_all_shards(cluster):
    """Although they were written in order, within statistical limits."""
    await filled(cluster)

    replicas = (await cluster.ask("ListReplicas")).replicas
    counts = [replica.keys for replica in replicas if replica.shard.namespace == SPACE]
    share = len(ALL) / SHARDS
    assert (len(counts), sum(counts)) == (SHARDS, len(ALL))
    assert all(0.7 * share < count < 1.3 * share for count in counts), counts


@with_cluster()
async def test_every_key_is_read_back_at_every_level(cluster):
    await filled(cluster)
    await cluster.verify()
    client = await cluster.client(SPACE)

    for level in Level:
        how = {"bound_ms": 60_000, "or_linearizable": True} if level is Level.BOUNDED else {"level": level}
        found = await asyncio.gather(*(client.get(key, **how) for key in ALL))
        assert [reading.value for reading in found] == list(VALUES.values()), level


@with_cluster(1)
async def test_every_client_operation_uses_plain_keys(cluster):
    """Conditions, counters, TTLs and transactions within one unit work as in other namespaces."""
    client = await filled(cluster)
    revision = (await client.put("one/a", "1", ttl=600)).revision
    assert (await client.compare_and_set("one/a", revision, "2")).revision > revision
    assert (await client.increment("one/b", 5)).value == 5
    assert await client.touch("one/b", ttl=600)
    done = await client.txn(
        [Compare.exists("one/a")], [Step.get("one/a"), Step.put("one/c", "3")], [Step.delete("one/a")]
    )
    assert (done.succeeded, done.results[0].value) == (True, b"2")
    assert await scanned(client, prefix="one/") == [b"one/a", b"one/b", b"one/c"]
    assert (await client.delete("one/a")).deleted == 1
    assert await client.delete_range(prefix="one/", atomic=True) == 2
    longest = b"SN/" + bytes(1021)  # with its hash it is longer than a key may be
    await client.put(longest, "long")
    assert await scanned(client, prefix="SN/") == [longest]
    assert await scanned(client, prefix="SN/", keys_only=True, limit=1) == [longest]
    assert await client.delete_range(prefix="SN/") == 1


@with_cluster(1)
async def test_a_transaction_or_an_atomic_delete_over_two_shards_is_refused(cluster):
    """Only keys of the same unit are always in the same shard. Nothing is deleted."""
    client = await filled(cluster)
    lowest, *_, highest = sorted(ALL, key=UNITS.placed)

    with pytest.raises(HoldfastError) as transaction:
        await client.txn(then=[Step.get(lowest), Step.get(highest)])
    with pytest.raises(HoldfastError) as deletion:
        await client.delete_range(prefix="SN-", atomic=True)

    assert transaction.value.reason is deletion.value.reason is Reason.CROSS_SHARD
    assert sorted(await scanned(client)) == ALL


@with_cluster(1)
async def test_a_scan_of_one_unit_is_in_key_order(cluster):
    """In pages, by prefix or by start and end."""
    client, wanted = await filled(cluster), keys_of(42)
    assert await scanned(client, prefix="SN-00042/") == wanted
    page = await client.scan_page(prefix="SN-00042/", limit=1)
    assert ([item.key for item in page.items], bool(page.next)) == (wanted[:1], True)
    page = await client.scan_page(prefix="SN-00042/", limit=1, from_=page.next)
    assert ([item.key for item in page.items], page.next) == (wanted[1:], b"")
    assert await scanned(client, start="SN-00042/j", end="SN-00042/z") == wanted[1:]


@pytest.mark.parametrize(
    ("bounds", "meant"),
    [
        ({}, ALL),
        ({"prefix": "SN-0001"}, starting_with(b"SN-0001")),
        ({"start": "SN-00100", "end": "SN-00200/j"}, [k for k in ALL if b"SN-00100" <= k < b"SN-00200/j"]),
        ({"prefix": "none"}, []),
    ],
)
@with_cluster(1)
async def test_a_scan_over_units_returns_each_key_once_in_hash_order(cluster, bounds, meant):
    """It reads all shards page by page, and only returns keys with the prefix."""
    client = await filled(cluster)
    found = await scanned(client, **bounds, keys_only=True)
    assert found == sorted(meant, key=UNITS.placed)
    cursor, paged = b"", []
    while True:
        page = await client.scan_page(**bounds, limit=37, from_=cursor)
        paged += [item.key for item in page.items]
        assert len(page.items) <= 37
        cursor = page.next
        if not cursor:
            break
    assert paged == found


@with_cluster(1)
async def test_a_delete_over_units_deletes_exactly_the_prefix(cluster):
    """Page by page over all shards. Other keys stay."""
    client = await filled(cluster)
    gone = [f"gone-{number}/x" for number in range(60)]
    await client.put_many(dict.fromkeys([*gone, "gon", "gonf/x"], ""))

    assert await client.delete_range(prefix="gone-") == len(gone)
    assert sorted(await scanned(client, prefix="gon")) == [b"gon", b"gonf/x"]
    assert await client.delete_range(prefix="gon") == 2
    assert sorted(await scanned(client)) == ALL


@with_cluster(1)
async def test_a_watch_of_a_unit_returns_plain_keys(cluster):
    """A snapshot, and then the changes of this device only."""
    client = await filled(cluster)
    async with client.watch(prefix="SN-00007/", or_snapshot=True) as watch:
        begins, *snapshot, ends = [await anext(watch) for _ in range(4)]
        assert (begins.kind, ends.kind) == (MarkKind.SNAPSHOT_BEGINS, MarkKind.CAUGHT_UP)
        assert [event.key for event in snapshot] == keys_of(7)
        assert (begins.holds(keys_of(7)[0]), begins.holds(keys_of(8)[0])) == (True, False)
        await client.put("SN-00008/mode", "beside")
        await client.put("SN-00007/mode", "changed")
        event = await anext(watch)
        assert (event.kind, event.key, event.value) == (EventKind.PUT, b"SN-00007/mode", b"changed")


async def snapshot_of(watch):
    keys, caught_up = [], 0
    while caught_up < SHARDS:
        item = await anext(watch)
        if isinstance(item, holdfast.Mark):
            caught_up += item.kind is MarkKind.CAUGHT_UP
        else:
            assert item.kind is EventKind.SNAPSHOT
            keys.append(item.key)
    assert len(watch.parts) == SHARDS
    return sorted(keys)


@with_cluster()
async def test_a_watch_of_a_short_prefix_covers_all_shards_and_resumes_at_its_points(cluster):
    client = await filled(cluster)
    await cluster.verify()
    async with client.watch(prefix="SN-0000", or_snapshot=True) as watch:
        assert await snapshot_of(watch) == starting_with(b"SN-0000")
        points = watch.points
    changed = [b"SN-0000%d/mode" % number for number in range(10)]
    await client.put_many(dict.fromkeys([*changed, b"SN-00010/mode"], "later"))
    await client.delete("SN-00003/interval")

    async with client.watch(prefix="SN-0000", from_=points) as watch:
        events = [await anext(watch) for _ in range(len(changed) + 1)]
    assert Counter((event.kind, event.key) for event in events) == Counter(
        [(EventKind.DELETED, b"SN-00003/interval"), *((EventKind.PUT, key) for key in changed)]
    )


@with_cluster()
async def test_unary_calls_through_any_node_use_plain_keys(cluster):
    """Stubs and grpcurl need no shard map: the node hashes the key and forwards the call."""

    def deletion(prefix):
        return pb.DeleteRequest(key={"namespace": SPACE}, delete={"range": {"prefix": prefix}})

    await filled(cluster)
    for number in cluster.nodes:
        stubs = cluster.stubs(number)
        for key in ALL[:: len(ALL) // 10]:
            item = (await stubs.get(key.decode(), namespace=SPACE)).item
            assert (item.key, item.value) == (key, VALUES[key])
        assert (await stubs.put("unary/x", "1", namespace=SPACE)).revision
        found, cursor = [], b""
        while True:
            request = pb.ScanRequest(namespace=SPACE, prefix_text="SN-0001", scan={"from": cursor})
            page = (await stubs.cache.Scan(request)).page
            found += [item.key for item in page.items]
            if not (cursor := page.next):
                break
        assert found == sorted(starting_with(b"SN-0001"), key=UNITS.placed)
        assert (await stubs.cache.Delete(deletion(b"unary/"))).deleted == 1
        assert len((await error_of(stubs.cache.Delete(deletion(b"SN-")))).shards) == SHARDS


@with_cluster(1)
async def test_a_stream_without_hashes_must_refresh_the_map(cluster):
    """An SDK that believes that the namespace is ordered gets an error, not a partial answer."""
    await filled(cluster)
    session = await cluster.stubs(1).session()

    (result,) = await session.ask([session.operation(scan={"range": {"prefix": b"SN-"}})], namespace=SPACE)

    assert result.error.reason == types_pb2.REASON_CROSS_SHARD
    assert "places" in result.error.field


@with_cluster()
async def test_splits_and_merges_lose_no_key(cluster):
    """With splits by hash and in the middle, merges, a watch of all keys and a client with the old map."""
    client = await filled(cluster)
    await cluster.verify()
    first, *_, last = await cluster.shards(SPACE)

    async def scan_during(method, **fields):
        plan = asyncio.create_task(cluster.carry_out(method, **fields))
        while not plan.done():
            assert sorted(await scanned(client, prefix="SN-", keys_only=True)) == ALL
            await asyncio.sleep(0.02)
        await plan

    async with client.watch(prefix="SN-", or_snapshot=True) as watch:
        assert await snapshot_of(watch) == ALL
        await scan_during("SplitShard", group=first.group, place=b"\x10")
        await scan_during("SplitShard", group=last.group, middle=True)
        starts = [shard.start for shard in await cluster.shards(SPACE)]
        assert len(starts) == SHARDS + 2
        assert b"\x10" in starts
        assert all(len(start) <= 8 for start in starts)
        await client.put_many(dict.fromkeys(ALL, b"again"))
        events = [await anext(watch) for _ in ALL]
        assert sorted((event.key, event.value) for event in events) == [(key, b"again") for key in ALL]
    assert sorted(await scanned(client, prefix="SN-")) == ALL

    left, right, *_ = await cluster.shards(SPACE)
    await scan_during("MergeShards", group=left.group, other=right.group)
    assert await client.delete_range(prefix="SN-001") == 200
    assert sorted(await scanned(client)) == [key for key in ALL if not key.startswith(b"SN-001")]
    await cluster.verify()


@with_cluster()
async def test_restarted_and_new_nodes_know_how_keys_are_hashed(cluster):
    """They know it from creation records and plans, even before they receive the map."""
    await (await filled(cluster)).aclose()
    for node in cluster.nodes.values():
        node.kill()
    await cluster.start()
    joined = await cluster.join()
    await cluster.hear_of(joined.id)
    shard, *_ = await cluster.shards(SPACE)
    await cluster.carry_out("MoveShard", group=shard.group, from_node=nodes_of(shard)[0], to_node=joined.id)

    client = await cluster.client(SPACE)
    assert {item.key: item.value async for item in client.scan()} == VALUES
    await client.put_many(dict.fromkeys(ALL, b"after"))
    assert sorted([(item.key, item.value) async for item in client.scan()]) == [(k, b"after") for k in ALL]
    await cluster.verify()


@with_cluster()
async def test_a_client_follows_a_namespace_that_is_recreated(cluster):
    """Deleted and created again, first hashed, then ordered."""
    client, admin = await cluster.client("reborn"), await cluster.admin_client()
    layouts = {"ordered": {}, "hashed": {"hashed": True, "shards": 3, "unit_parts": 1}, "again": {}}
    for value, layout in layouts.items():
        await admin.create_namespace("reborn", **layout)
        await asyncio.gather(*(client.put(f"{n}/k", value) for n in range(50)))
        assert {item.value async for item in client.scan()} == {value.encode()}
        assert len(await scanned(client, prefix="1")) == 11
        assert await client.delete_range(prefix="2") == 11
        assert len(await scanned(client)) == 39
        await admin.delete_namespace("reborn")
