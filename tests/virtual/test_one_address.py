"""A client that reaches only some nodes. Its tunnel is the management network, which no cut affects."""

from __future__ import annotations

import asyncio
from functools import partial
from unittest.mock import patch

import holdfast
import pytest
from holdfast import EventKind, Level, MarkKind, NearCache
from holdfast._admin import survey
from holdfast._admin.connection import Connection
from holdfast._shared.status.problems import find_problems
from holdfast.errors import Reason, error
from holdfast.types import Outcome
from holdfast_chaos.cluster.links import CLIENTS, between
from holdfast_cli.backup.sources import Sources
from holdfast_node.rpc.cache.relay import Relay
from holdfast_node.shard.shard import Shard

from tests.virtual.one_address import cut_off, load_balancer, tunnel_to
from tests.virtual.scenarios import nodes_of, paused, with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow


def forwarded_frames():
    return patch.object(Relay, "start", autospec=True, side_effect=Relay.start)


async def taken(watch, count):
    return [await anext(watch) for _ in range(count)]


async def stranger_to(cluster, namespace):
    """A node that has no replica of the namespace's first shard."""
    first, *_ = await cluster.shards(namespace)
    return next(number for number in cluster.numbers if number not in nodes_of(first))


@pytest.mark.parametrize("replicas", [1, 3])
@with_cluster()
async def test_all_calls_work_at_once_through_one_address(cluster, replicas):
    """Each has a timeout that is too short to wait for a black hole."""
    await cluster.create("far", replicas=replicas, cuts=[b"m"], eviction="EVICTION_NOEVICT")
    first, _ = await cluster.shards("far")
    entry = cluster.others(await cluster.leader(first.group))[0].number
    client = await cluster.client("far", endpoints=tunnel_to(cluster, entry), timeout_s=0.8)
    items = {f"{letter}{number}": "v" for letter in "az" for number in range(20)}

    for _ in range(3):  # also while the client tries those addresses again
        await client.put_many(items)
        for level in (Level.LINEARIZABLE, Level.SESSION, Level.ANY):
            assert all(await client.get_many(items, level=level))
        assert len([item async for item in client.scan(level=Level.SESSION)]) == len(items)
        assert await client.delete_range(prefix="a") == 20
        async with client.devices.watch("door") as watch:
            await client.devices.update("door", {"open": True})
            assert (await client.devices.get("door", level=Level.SESSION)).desired == {"open": True}
            await anext(watch)
        assert await client.devices.delete("door")
        await client.delete_range(start="\0")
        await asyncio.sleep(1.7)


@with_cluster()
async def test_nothing_is_forwarded_while_all_nodes_can_be_reached(cluster):
    follower = cluster.nodes[await cluster.follower()]
    with forwarded_frames() as frames:
        client = await cluster.client(endpoints=follower.address)
        await client.put("k", "v")
    assert not frames.called


@with_cluster()
async def test_the_writes_of_a_key_keep_their_order_when_the_route_changes(cluster):
    """The way through the follower is slow, so a write that went straight to the leader would be first."""
    leader, follower = await cluster.leader(), await cluster.follower()
    route = between([CLIENTS], [leader])
    cluster.links.cut(route)
    client = await cluster.client(endpoints=cluster.nodes[follower].address)
    await client.put("k", "0")
    cluster.links(CLIENTS, follower).change(delay_s=0.05)
    cluster.links.restore(route)

    increments = []
    for _ in range(100):
        increments.append(asyncio.create_task(client.increment("k")))
        await asyncio.sleep(0.02)

    assert [each.value for each in await asyncio.gather(*increments)] == list(range(1, 101))
    with forwarded_frames() as frames:
        await client.put("k", "v")
    assert not frames.called


@with_cluster()
async def test_calls_go_around_a_route_that_breaks_and_count_once(cluster):
    leader = await cluster.leader()
    client = await cluster.client(timeout_s=1.5)
    await client.put("k", "0")
    cluster.links.cut([(leader, CLIENTS)])

    await asyncio.gather(*(client.increment("k") for _ in range(10)))

    assert (await client.get("k")).value == b"10"
    assert await cluster.leader() == leader


@with_cluster()
async def test_a_forwarded_write_that_is_too_late_after_a_lost_answer_is_not_sent_as_a_new_one(cluster):
    """The client has made one attempt, and the node two. Between them all clocks have stepped."""
    await cluster.create("far", replicas=1)
    client = await cluster.client("far", endpoints=tunnel_to(cluster, await stranger_to(cluster, "far")))
    await client.put("k", "0")
    write, lost = Shard.write, error(Reason.LEADERSHIP_LOST, "lost", outcome=Outcome.UNKNOWN)

    def lose_answer(shard, session, answered_below, data, ops, deadline, done, author=""):
        def applied(_outcome, index):
            cluster.world.wall_offset_ms.update(dict.fromkeys(cluster.numbers, 60_000))
            asyncio.get_running_loop().call_later(5, done, lost, index)

        Shard.write = write
        return write(shard, session, answered_below, data, ops, deadline, applied, author)

    with patch.object(Shard, "write", lose_answer), pytest.raises(holdfast.UnknownOutcomeError) as failure:
        await client.increment("k")

    assert failure.value.reason is Reason.TOO_LATE
    assert (await client.get("k")).value == b"1"


@with_cluster()
async def test_nothing_is_forwarded_to_a_leader_that_has_just_frozen(cluster):
    """The node that forwards would wait for it once more."""
    client = await cluster.client()
    await client.put("k", "v")
    await client.get("k", level=Level.ANY)
    with paused(cluster.nodes[await cluster.leader()]), forwarded_frames() as frames:
        await client.put("k", "w")
    assert not frames.called


@pytest.mark.parametrize("is_hashed", [False, True])
@with_cluster()
async def test_a_watch_follows_shards_without_a_replica_within_reach(cluster, is_hashed):
    """Through a split, from its points, and only for its own keys."""
    admin = await cluster.admin_client()
    shape = {"hashed": True, "shards": 2} if is_hashed else {"cuts": ["k/m"]}
    await admin.create_namespace("far", replicas=1, **shape)
    first, _ = await cluster.shards("far")
    endpoint = tunnel_to(cluster, await stranger_to(cluster, "far"))
    client = await cluster.client("far", endpoints=endpoint)
    admin = await cluster.admin_client(endpoints=endpoint)
    await client.put_many({"k/a": "outside", "k/c": "0", "k/x": "0"})
    keys = [b"k/c", b"k/d", b"k/e", b"k/x"]

    async def write_all(value):
        await client.put_many(dict.fromkeys([*keys, b"k/a", b"k/z"], value))

    async with client.watch(start="k/b", end="k/y", or_snapshot=True) as watch:
        items = await taken(watch, 6)
        assert sorted(item.key for item in items if item.kind is EventKind.SNAPSHOT) == [b"k/c", b"k/x"]
        assert [item.kind for item in items].count(MarkKind.CAUGHT_UP) == 2
        await write_all("1")
        split = await admin.split_shard(first.group, **({} if is_hashed else {"at": "k/d"}))
        await admin.wait_for_plan(split.id)
        await write_all("2")
        events = await taken(watch, 8)
        assert all([event.value for event in events if event.key == key] == [b"1", b"2"] for key in keys)

    await write_all("3")
    async with client.watch(start="k/b", end="k/y", from_=watch.points) as resumed:
        assert sorted(event[1:3] for event in await taken(resumed, 4)) == [(key, b"3") for key in keys]


@with_cluster()
async def test_a_relayed_watch_returns_to_the_replica_without_a_gap(cluster):
    await cluster.create("far", replicas=1)
    client = await cluster.client("far", endpoints=tunnel_to(cluster, await stranger_to(cluster, "far")))
    relays = client._watches._relays
    async with client.watch(prefix="k") as watch:
        await until(lambda: watch.points, "the watch has begun")
        assert relays
        cluster.links.heal()
        count = 0
        while relays:
            count = (await client.increment("k")).value
            await asyncio.sleep(0.2)
        await client.increment("k")
        assert [int(event.value) for event in await taken(watch, count + 1)] == list(range(1, count + 2))


@pytest.mark.parametrize("is_of_device", [False, True])
@with_cluster()
async def test_a_call_leaves_a_cut_off_node_behind_a_load_balancer(cluster, is_of_device):
    await cluster.create("far", replicas=3, eviction="EVICTION_NOEVICT")
    follower = await cluster.follower()
    with load_balancer(cluster, follower) as endpoint:
        client = await cluster.client("far", endpoints=endpoint)
        await client.put("k", "0")
        await cut_off(cluster, follower)
        if is_of_device:
            assert not (await client.devices.sync("door")).patch
        else:
            assert (await client.increment("k")).value == 1


@with_cluster()
async def test_a_device_watch_leaves_a_cut_off_node_behind_a_load_balancer(cluster):
    await cluster.create("far", replicas=3, eviction="EVICTION_NOEVICT")
    follower = await cluster.follower()
    with load_balancer(cluster, follower) as endpoint:
        client = await cluster.client("far", endpoints=endpoint)
        await client.devices.update("door", {"open": False})
        async with client.devices.watch("door") as watch, asyncio.timeout(30):
            await anext(watch)
            writer = await cut_off(cluster, follower, "far")
            await writer.devices.update("door", {"open": True})
            assert (await anext(watch)).patch == {"open": True}


@pytest.mark.parametrize("makes_call", [False, True])
@with_cluster()
async def test_a_watch_leaves_a_cut_off_node_behind_a_load_balancer(cluster, makes_call):
    """A refused call tells at once. Otherwise it takes the silence of the watch."""
    follower = await cluster.follower()
    with load_balancer(cluster, follower) as endpoint:
        client = await cluster.client(endpoints=endpoint)
        async with client.watch(prefix="k") as watch, asyncio.timeout(10 if makes_call else 30):
            await until(lambda: watch.points, "the watch has begun")
            writer = await cut_off(cluster, follower)
            await writer.put("k", "v")
            if makes_call:
                await client.get("k")
            assert (await anext(watch)).value == b"v"


@with_cluster()
async def test_a_near_cache_learns_of_changes_through_one_address(cluster):
    await cluster.create("far", replicas=1)
    endpoint = tunnel_to(cluster, await stranger_to(cluster, "far"))
    writer = await cluster.client("far", endpoints=endpoint)
    client = await cluster.client("far", endpoints=endpoint, near_cache=NearCache(prefixes=["k"]))
    await writer.put("k", "old")
    await until(lambda: client._backend._part_of(b"k"), "its watch has begun")
    await client.get("k", bound_ms=600_000)
    await writer.put("k", "new")

    async def is_new():
        return (await client.get("k", bound_ms=600_000)).value == b"new"

    await until(is_new, "the value is dropped")


@with_cluster()
async def test_the_overview_through_one_address_has_all_nodes(cluster):
    """What needs each node itself says that it cannot be reached."""
    await cluster.create("far", replicas=1, cuts=[b"m", b"t"])
    async with Connection([tunnel_to(cluster, 1)], 5) as admin:
        overview = await survey.overview(admin)
        direct = await survey.overview(admin, directly=True)

    assert (overview.unanswered, list(find_problems(overview))) == ({}, [])
    assert all(overview.current(shard) for shard in overview.shards)
    assert f"2 ({cluster.nodes[2].address})" in overview.warnings[-1]
    assert direct.unanswered.keys() == {2, 3}
    assert "cannot be reached from here" in direct.unanswered[2]


@with_cluster()
async def test_a_backup_reads_the_node_behind_the_tunnel(cluster):
    endpoint = tunnel_to(cluster, 1)
    async with Connection([endpoint], 5) as admin:
        await Sources(admin, salvage=False).catalog()
        assert admin.at(cluster.nodes[1].address).endpoints == [endpoint]


@with_cluster()
async def test_a_round_trip_of_600_ms_costs_no_connection(cluster):
    """Also after answers in quick succession, whose gaps say nothing about the distance."""
    for source, target in between([CLIENTS], cluster.numbers):
        cluster.links(source, target).change(delay_s=0.3)
    client = await cluster.client(timeout_s=5)
    await client.put("k", "v")
    await asyncio.sleep(5)
    puts = []
    for number in range(100):
        puts.append(asyncio.create_task(client.put(f"k{number}", "v")))
        await asyncio.sleep(0.02)
    await asyncio.gather(*puts)

    await client.put("k", "w")
    assert not [line for line in cluster.world.log if "lost node" in line]


@with_cluster(1)
async def test_a_distant_cluster_welcomes_a_client_at_the_first_attempt(cluster):
    """A mirror connects with a new client each time, so it learns nothing from an attempt that fails."""
    await cluster.create("fleet", replicas=1, eviction="EVICTION_NOEVICT")
    for source, target in between([CLIENTS], cluster.numbers):
        cluster.links(source, target).change(delay_s=0.6)

    async with await holdfast.connect(cluster.nodes[1].address, namespace="fleet") as client:
        assert await client.devices.get("lamp") is None
        await client.devices.update("lamp", {"on": True})


@pytest.mark.parametrize("is_put", [True, False], ids=["put", "get"])
@with_cluster()
async def test_a_large_value_passes_a_slow_link(cluster, is_put):
    """The node seems silent for the ten seconds that the value is on its way."""
    client, value = await cluster.client(timeout_s=60), bytes(1_000_000)
    await client.put("k", b"" if is_put else value)
    for source, target in between([CLIENTS], cluster.numbers):
        cluster.links(source, target).change(bytes_per_s=100_000)

    if is_put:
        await client.put("k", value)
        cluster.links.heal()
    assert (await client.get("k")).value == value


@pytest.mark.parametrize("is_unary", [False, True])
@with_cluster()
async def test_a_call_whose_time_ends_during_a_connect_fails_with_deadline(cluster, is_unary):
    """STOPPED would say that the node cannot be reached, which is not known yet."""
    await cluster.create("fleet", eviction="EVICTION_NOEVICT")
    client = await cluster.client("fleet")
    await client.devices.sync("door")
    cluster.links.cut(between([CLIENTS], cluster.numbers))
    cluster.world.network.reset(CLIENTS)
    await asyncio.sleep(0.01)

    asking = client.devices.get_schema if is_unary else partial(client.devices.sync, "door")
    message = "in the rest of the call's time" if is_unary else "no answer within 0.5 s"

    with pytest.raises(holdfast.DeadlineError, match=message):
        await asking(timeout_s=0.5)


async def put_during_a_freeze(cluster, client):
    """Freezes all nodes, and waits until a small put has lost two connections. Returns it and its node."""
    await client.get("k", level=Level.SESSION)
    await until(lambda: len(client._backend.streams.ready()) == 3, "the client is connected to all nodes")
    for node in cluster.nodes.values():
        node.pause()
    put = asyncio.ensure_future(client.put("k", "w"))
    await until(lambda: sum("lost node" in line for line in cluster.world.log) >= 2, "two nodes are lost")
    await asyncio.sleep(0.1)
    (stream,) = client._backend.streams.ready()
    return put, cluster.nodes[stream.node]


@with_cluster()
async def test_a_small_call_does_not_wait_for_the_node_that_stays_frozen(cluster):
    client = await cluster.client(timeout_s=30)
    await client.put("k", "v")
    put, last = await put_during_a_freeze(cluster, client)

    for node in cluster.others(last.number):
        node.resume()
    began = cluster.world.now
    await put

    assert cluster.world.now - began < 2
    last.resume()


@with_cluster()
async def test_the_extra_time_for_a_large_value_ends_with_its_call(cluster):
    client = await cluster.client(timeout_s=60)
    await client.put("k", "v")
    for source, target in between([CLIENTS], cluster.numbers):
        cluster.links(source, target).change(bytes_per_s=250_000)
    await client.put("k", bytes(1_000_000))
    cluster.links.heal()
    for _ in range(50):  # the long gap is forgotten
        await client.put("k", "v")
    (shard,) = await cluster.shards("default")
    leader = cluster.nodes[await cluster.leader(shard.group)]

    leader.pause()
    began = cluster.world.now
    await client.put("k", "w")

    assert cluster.world.now - began < 2
    leader.resume()
