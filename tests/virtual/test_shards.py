"""Several shards: routing of keys, leaders, and a replica that needs a snapshot."""

from __future__ import annotations

import asyncio

import pytest
from holdfast import Compare, Step
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2

from tests.virtual.scenarios import with_cluster

pytestmark = pytest.mark.slow

SPLITS = ("h", "q")
GROUPS = (2, 3, 4)
KEYS = ("apple", "grape", "h", "kiwi", "melon", "q", "quince", "zest")
# More than a leader keeps in its log for late followers (replication.py, trailing_bytes).
KEPT_BEHIND_BYTES = 10 * 1024 * 1024
# The smallest WAL that can be configured: a snapshot is taken after about 32 MiB.
SMALL_WAL = "[wal]\nsegment_bytes = 8388608\ntotal_bytes_max = 33554432\n"


def group_of(key):
    return GROUPS[sum(key >= split for split in SPLITS)]


@with_cluster(splits=SPLITS)
async def test_every_node_has_the_map_and_reaches_every_key(cluster):
    """The map names the actual leaders. A key at a boundary belongs to the shard that starts there."""
    leaders = await cluster.admin.leaders()
    bounds = {2: (b"", b"h"), 3: (b"h", b"q"), 4: (b"q", b"")}
    for number in cluster.nodes:
        shards = (await cluster.ask("GetMap", at=number)).map.shards
        assert [(shard.group, shard.start, shard.end, shard.leader) for shard in shards] == [
            (group, *bounds[group], leaders[group]) for group in GROUPS
        ]
        for key in KEYS:
            token = (await cluster.stubs(number).put(key, key)).header.token
            assert [entry.group for entry in token.entries] == [group_of(key)]
            assert (await cluster.stubs(number).get(key)).item.value == key.encode()


@with_cluster()
async def test_a_node_that_does_not_lead_names_the_leader(cluster):
    """It refuses a write on the stream."""
    leader = cluster.nodes[await cluster.leader()]
    follower = cluster.stubs(await cluster.follower())
    session = await follower.session()

    (streamed,) = await session.ask([session.operation(b"a", put=pb.Put(value=b"1"))])

    assert (streamed.error.reason, streamed.error.leader) == (types_pb2.REASON_NOT_LEADER, leader.address)


@with_cluster(splits=SPLITS)
async def test_a_scan_covers_all_shards_in_order(cluster):
    """A scan of the SDK returns every key once. A page never spans two shards."""
    client = await cluster.client()
    names = sorted(f"{letter}/{n}" for letter in "agmqz" for n in range(30))
    await client.put_many({name: name for name in names})

    assert [item.key.decode() async for item in client.scan()] == names
    page = await client.scan_page(limit=1000)
    assert page.next == SPLITS[0].encode()
    assert [item.key.decode() for item in page.items] == [name for name in names if name < SPLITS[0]]
    part = [item.key.decode() async for item in client.scan(start="g/", end="m/3")]
    assert part == [name for name in names if "g/" <= name < "m/3"]


@with_cluster(1, splits=SPLITS)
async def test_a_transaction_stays_in_one_shard(cluster):
    """It works within each shard. Over two shards it gets CROSS_SHARD with both shards."""
    client = await cluster.client()
    for key in ("a", "k", "z"):
        done = await client.txn([Compare.absent(f"{key}/t")], [Step.put(f"{key}/t", "1")])
        assert done.succeeded
    with pytest.raises(HoldfastError) as refusal:
        await client.txn([], [Step.put("a/t", "2"), Step.put("z/t", "2")])
    assert refusal.value.reason is Reason.CROSS_SHARD
    assert {shard.group for shard in refusal.value.shards} == {GROUPS[0], GROUPS[2]}
    assert (await client.get("a/t")).value == b"1"


@with_cluster(splits=SPLITS)
async def test_each_shard_has_its_own_leader(cluster):
    """A leadership transfer only affects its shard, and a client follows without an error."""
    client = await cluster.client()
    for group in GROUPS:
        before = await cluster.admin.leaders()
        target = before[group] % 3 + 1
        assert await cluster.admin.transfer(before[group], group, target) == target
        await asyncio.gather(*(client.put(key, str(group)) for key in KEYS))
        assert {each: await cluster.leader(each) for each in before} == before | {group: target}
    await cluster.verify()


@with_cluster(settings=SMALL_WAL)
async def test_a_replica_behind_the_log_catches_up_by_a_snapshot(cluster):
    """It was down while the leader trimmed its log. It reaches the same state, and can restart from it."""
    client = await cluster.client()
    leader, down = await cluster.leader(), cluster.nodes[await cluster.follower()]

    async def replica_on(number):
        return (await cluster.ask("ListReplicas", at=number)).replicas[0]

    await client.put("first", "1")
    down.kill()
    value = b"v" * 1_000_000
    far_index = 0
    for turn in range(1, 200):
        await client.put(f"{turn % 4}", value)
        replica = await replica_on(leader)
        if not far_index and turn * len(value) > KEPT_BEHIND_BYTES:
            far_index = replica.applied_index
        if far_index and replica.snapshot_index >= far_index:
            break
    else:
        raise AssertionError(f"no snapshot at {far_index} or later: {replica}")

    await cluster.start()
    await cluster.verify()
    assert (await replica_on(down.number)).snapshot_index >= far_index, "it came by a snapshot"
    found = await cluster.stubs(down.number).get("first", level=types_pb2.LEVEL_ANY)
    assert (found.header.node, found.item.value) == (down.number, b"1")
    down.kill()
    await cluster.start()
    await cluster.verify()
