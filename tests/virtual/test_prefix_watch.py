"""Watch.WatchPrefix on four nodes, so that each shard has a node without a replica."""

from __future__ import annotations

import asyncio
import itertools
from collections import defaultdict

import grpc
import pytest
from holdfast.v1 import cache_pb2, devices_pb2
from holdfast_node.v1.prefix_point_pb2 import PrefixPoint

from bench import exposition
from tests.integration.prefix_client import PrefixClient
from tests.virtual.scenarios import nodes_of, outside, paused, with_cluster
from tests.virtual.stubs import failure_of

pytestmark = pytest.mark.slow

SPACE = "watched"
WITHIN_S = 60


class AsyncPrefixClient(PrefixClient):
    """Keeps the same records, and waits in the event loop."""

    def open(self, stubs):
        self.close()
        self.is_caught_up = False
        request = cache_pb2.WatchPrefixRequest(namespace=SPACE, point=self.point, **self.request)
        self.call = stubs.watch.WatchPrefix(request)
        return self

    async def take(self):
        return self.apply(await self.call.read())

    async def until(self, is_reached):
        async with asyncio.timeout(WITHIN_S):
            while not is_reached():
                await self.take()
        return self

    async def end(self):
        """Takes responses until the call fails as UNAVAILABLE. Returns the message."""
        failure = await failure_of(self.until(lambda: False))
        assert failure.code() is grpc.StatusCode.UNAVAILABLE
        return failure.details()


async def created(cluster, **settings):
    """Creates the namespace. Returns a client when all nodes know it."""
    await cluster.create(SPACE, **settings)
    await cluster.verify()
    return await cluster.client(SPACE, timeout_s=60)


def parts_of(point):
    return len(PrefixPoint.FromString(point[:-4]).groups)


async def write_steadily(client, written, stop):
    """Writes keys inside and outside of the prefix p/. Records the values of each one inside, in order."""
    for count in itertools.count():
        values = {b"p/%c" % letter: b"%d" % count for letter in b"agntz"}
        await client.put_many({**values, b"o": b"", b"q": b""})
        for key, value in values.items():
            written[key].append(value)
        if stop.is_set():
            return
        await asyncio.sleep(0.05)


async def split_move_and_merge(cluster, cut):
    first, _ = await cluster.shards(SPACE)
    await cluster.carry_out("SplitShard", group=first.group, **cut)
    _, middle, last = await cluster.shards(SPACE)
    nodes = [outside(last), *nodes_of(last)[1:]]
    for shard in (middle, last):  # a merge needs both on the same nodes
        if set(nodes_of(shard)) != set(nodes):
            await cluster.carry_out("MoveShard", group=shard.group, nodes=nodes)
    _, middle, last = await cluster.shards(SPACE)
    await cluster.carry_out("MergeShards", group=middle.group, other=last.group)


@pytest.mark.parametrize(
    ("layout", "cut"),
    [({"cuts": [b"p/m"]}, {"key": b"p/d"}), ({"hashed": True, "shards": 2}, {"place": b"\x40"})],
    ids=["ordered", "hashed"],
)
@with_cluster(4)
async def test_each_change_arrives_once_through_a_split_a_move_a_merge_and_a_kill(cluster, layout, cut):
    """At every node. The killed node's client continues elsewhere, as does one that was away meanwhile."""
    client = await created(cluster, **layout)
    away = AsyncPrefixClient(prefix_text="p/").open(cluster.stubs(1))
    watches = {n: AsyncPrefixClient(prefix_text="p/").open(cluster.stubs(n)) for n in cluster.nodes}
    for watch in (away, *watches.values()):
        assert parts_of((await watch.take()).point) == 2
    away.close()

    written, stop = defaultdict(list), asyncio.Event()
    writing = asyncio.create_task(write_steadily(client, written, stop))
    await split_move_and_merge(cluster, cut)
    _, last = await cluster.shards(SPACE)
    victim, elsewhere = nodes_of(last)[0], cluster.stubs(outside(last))
    cluster.nodes[victim].kill()
    await watches[victim].end()
    before = len(written[b"p/z"])
    await watches[victim].open(elsewhere).until(lambda: len(written[b"p/z"]) > before + 3)
    stop.set()
    await writing

    count = sum(map(len, written.values()))
    for watch in watches.values():
        await watch.until(lambda watch=watch: sum(map(len, watch.changes.values())) >= count)
        assert watch.changes == written
    assert (await away.open(elsewhere).catch_up()).changes == written
    await away.until(lambda: parts_of(away.point) == 2)


@with_cluster(4)
async def test_a_frozen_replica_is_left_and_a_node_that_is_cut_off_sends_its_client_away(cluster):
    """Both with a replica of its own and without one."""
    client = await created(cluster)
    (shard,) = await cluster.shards(SPACE)
    far = await AsyncPrefixClient().open(cluster.stubs(outside(shard))).catch_up()
    pages = {number: exposition.parsed(await cluster.metrics(number)) for number in nodes_of(shard)}
    (serving,) = (number for number, page in pages.items() if any(page["holdfast_watches"].values()))
    with paused(cluster.nodes[serving]):
        await client.put("k", "1")
        assert (await far.until(lambda: far.table)).changes == {b"k": [b"1"]}

    lonely, *others = sorted(nodes_of(shard), key=lambda number: number == serving)
    near = await AsyncPrefixClient().open(cluster.stubs(lonely)).catch_up()
    with paused(*(cluster.nodes[number] for number in others)):
        for watch in (near, far):
            assert f"no majority of shard {shard.group}" in await watch.end()


@pytest.mark.parametrize("has_replica", [True, False])
@with_cluster(4)
async def test_a_node_that_hears_no_other_ends_its_watches(cluster, has_replica):
    """Of keys, of a device and of a fleet; open ones and new ones. A snapshot gets what the node has."""
    async with await created(cluster, eviction="EVICTION_NOEVICT") as client:
        await client.put("k", "1")
    (shard,) = await cluster.shards(SPACE)
    lonely = nodes_of(shard)[0] if has_replica else outside(shard)
    stubs = cluster.stubs(lonely)
    resumed = await AsyncPrefixClient(or_snapshot=True).open(stubs).catch_up()
    starts = (
        lambda: resumed.open(stubs).call,
        lambda: AsyncPrefixClient().open(stubs).call,
        lambda: stubs.devices.Watch(devices_pb2.DevicesWatchRequest(namespace=SPACE, device="d")),
        lambda: stubs.devices.WatchFleet(devices_pb2.DevicesWatchFleetRequest(namespace=SPACE)),
    )

    async def read_all(call):
        return [response async for response in call]

    async def check_end(reading):
        failure = await failure_of(asyncio.wait_for(reading, WITHIN_S))
        assert failure.code() is grpc.StatusCode.UNAVAILABLE
        assert "reaches no majority" in failure.details()

    calls = [start() for start in starts]
    for call in calls:
        await call.read()
    with paused(*cluster.others(lonely)):
        for call in calls:
            await check_end(read_all(call))
        for start in starts:
            await check_end(start().read())
        late = AsyncPrefixClient(or_snapshot=True).open(stubs)
        await late.end()
        assert not late.is_caught_up
        assert late.table == ({b"k": b"1"} if has_replica else {})
