"""The Django backend waits for an election, but not for a cluster that is down."""

from __future__ import annotations

import asyncio

import pytest
from django.conf import UserSettingsHolder, global_settings, settings
from holdfast.django import HoldfastCache, _backend
from holdfast.patterns import InvalidationError
from holdfast.patterns._outages.callers import caller_of
from holdfast.patterns._outages.cluster import Cluster
from holdfast.patterns._outages.shards import CACHE_TIMEOUT_S, RECENT_MS
from holdfast_chaos.cluster.links import CLIENTS, between

from tests.virtual.scenarios import with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow

FAULTS = ["pause", "kill", "lose_power"]
BEFORE = {"moved": 1, "old": 1, "deleted": 1, "counter": 1, "touched": 1, "user:1:a": 1, "user:1:b": 1}
# Each with its result if it succeeds.
WRITES = {
    "set": (lambda cache: cache.aset("old", 2), True),
    "set_many": (lambda cache: cache.aset_many({"one": 2, "two": 2}), []),
    "add": (lambda cache: cache.aadd("lock", 2), True),
    "get_or_set": (lambda cache: cache.aget_or_set("begun", 2), 2),
    "incr": (lambda cache: cache.aincr("counter"), 2),
    "touch": (lambda cache: cache.atouch("touched", 900), True),
    "delete": (lambda cache: cache.adelete("deleted"), True),
    "incr_version": (lambda cache: cache.aincr_version("moved"), 2),
    "delete_pattern": (lambda cache: cache.adelete_pattern("user:*:a"), 1),
}
AFTER = dict.fromkeys(["old", "one", "two", "lock", "begun", "counter"], 2) | {"touched": 1, "user:1:b": 1}


@pytest.fixture
def worker(monkeypatch):
    """Makes the backend of a new process. Its client runs on the virtual loop, not in a thread."""
    monkeypatch.setattr(_backend, "caller_of", lambda client, **_: caller_of(client, blocks=False))

    async def start(cluster, follows=False, **options):
        monkeypatch.setattr(_backend, "_known", {})
        cache = HoldfastCache(cluster.endpoints, {"OPTIONS": {"FOLLOW_TRANSACTIONS": follows, **options}})
        cache._alias.client = await cluster.client(timeout_s=5, wait=False)
        return cache

    before, settings._wrapped = settings._wrapped, UserSettingsHolder(global_settings)
    yield start
    settings._wrapped = before


async def connected(worker, cluster, **options):
    """A backend that has stored BEFORE. The first writes of a new cluster are slow, so they come earlier."""
    cache = await worker(cluster, **options)
    await cache.client.put_many({"a": "", "z": ""})
    assert await cache.aset_many(BEFORE) == []
    return cache


async def fail_leader(cluster, fault):
    getattr(cluster.nodes[await cluster.leader()], fault)()


async def seconds_of(cluster, call):
    began = cluster.world.now
    await asyncio.gather(call, return_exceptions=True)
    return cluster.world.now - began


@pytest.mark.parametrize("state", ["connected", "has missed", "new"])
@pytest.mark.parametrize("fault", FAULTS)
@with_cluster()
async def test_every_write_waits_for_an_election(cluster, worker, fault, state):
    """Also after a read has given the shard up, and in a process that has yet to connect."""
    cache = await connected(worker, cluster)
    await fail_leader(cluster, fault)
    if state == "new":
        cache = await worker(cluster)
    elif state == "has missed":
        await cache.aget("any")

    results = await asyncio.gather(*(write(cache) for write, _ in WRITES.values()))

    assert dict(zip(WRITES, results, strict=True)) == {name: result for name, (_, result) in WRITES.items()}
    await Cluster.of(cache.client).settled()
    assert await cache.aget_many(BEFORE | AFTER) == AFTER


@with_cluster()
async def test_reads_do_not_wait_for_an_election(cluster, worker):
    """Nor does storing what they have loaded."""
    cache = await connected(worker, cluster)
    await fail_leader(cluster, "pause")

    reads = [cache.aget("k"), cache.aget_or_set("k", lambda: 2), cache.akeys("*")]
    assert await seconds_of(cluster, asyncio.gather(*reads)) < 1.2 * CACHE_TIMEOUT_S


@pytest.mark.parametrize("follows", [None, True, False])
@with_cluster()
async def test_a_new_process_does_not_wait_in_full_again_when_it_gets_the_map(cluster, worker, follows):
    """Its read has given up without a map. During the load one node returns with the map, and then stalls."""
    await connected(worker, cluster)
    for node in cluster.nodes.values():
        node.kill()
    cache = await worker(cluster, follows)

    async def restart():
        cluster.nodes[1].start()
        await until(lambda: Cluster.of(cache.client).shards.group_of(b"k"), "the client has the map")
        cluster.nodes[1].pause()
        await asyncio.sleep(RECENT_MS / 1000)

    async def load():
        loads_s.append(await seconds_of(cluster, restart()))
        return 2

    loads_s = []
    total_s = await seconds_of(cluster, cache.aget_or_set("k", load))

    assert total_s - loads_s[0] < 1.5 * CACHE_TIMEOUT_S


@pytest.mark.parametrize("state", ["connected", "reads first", "new"])
@pytest.mark.parametrize("fault", FAULTS)
@with_cluster(splits=["django:::1:m"])
async def test_a_full_outage_costs_all_calls_together_little_more_than_the_timeout(
    cluster, worker, fault, state
):
    """However long it lasts. Afterwards writes wait for elections again."""
    cache = await connected(worker, cluster, CONFIRM_DELETES="sessions")
    for node in cluster.nodes.values():
        getattr(node, fault)()
    if state == "new":
        cache = await worker(cluster, CONFIRM_DELETES="sessions")

    waited_s = await seconds_of(cluster, cache.aget("any")) if state == "reads first" else 0
    for _ in range(14):
        waited_s += sum([await seconds_of(cluster, write(cache)) for write, _ in WRITES.values()])
        await asyncio.sleep(0.5)

    assert waited_s < 2 * CACHE_TIMEOUT_S
    for node in cluster.nodes.values():
        node.resume() if node.is_running else node.start()
    await asyncio.gather(*(node.ready() for node in cluster.nodes.values()))
    await Cluster.of(cache.client).settled()
    await fail_leader(cluster, "pause")
    assert await cache.aadd("after", 1)


@pytest.mark.parametrize(("fault", "at_most_s"), [("kill", 0.3), ("pause", 2.5)])
@with_cluster()
async def test_deletes_raise_and_stop_waiting_when_all_nodes_are_known_to_be_gone(
    cluster, worker, fault, at_most_s
):
    cache = await connected(worker, cluster)
    for node in cluster.nodes.values():
        getattr(node, fault)()

    waited_s = 0
    for _ in range(14):
        delete = asyncio.ensure_future(cache.adelete("deleted"))
        waited_s += await seconds_of(cluster, delete)
        assert isinstance(delete.exception(), InvalidationError)
        await asyncio.sleep(0.5)

    assert waited_s < at_most_s


@pytest.mark.parametrize(("fault", "at_most_s"), [("kill", 0.3), ("pause", 2.5)])
@with_cluster()
async def test_writes_stop_waiting_when_most_nodes_are_known_to_be_gone(cluster, worker, fault, at_most_s):
    """The node that is left still answers pings."""
    cache = await connected(worker, cluster)
    for node in cluster.others(await cluster.follower()):
        getattr(node, fault)()

    waited_s = 0
    for number in range(14):
        waited_s += await seconds_of(cluster, cache.aset(f"k{number}", 2))
        await asyncio.sleep(0.5)

    assert waited_s < at_most_s


@with_cluster()
async def test_a_dead_shard_at_the_start_does_not_shorten_the_wait_for_a_distant_one(cluster):
    """The outage that began without a map lasts as long as the shard of its key is gone."""
    await cluster.create("two", cuts=[b"m"], replicas=1)
    dead, _ = await cluster.shards("two")
    cluster.nodes[await cluster.leader(dead.group)].kill()
    await asyncio.sleep(2)
    for source, target in between([CLIENTS], cluster.numbers):
        cluster.links(source, target).change(delay_s=CACHE_TIMEOUT_S / 4)
    client = await cluster.client("two", timeout_s=5, wait=False)
    shards = Cluster.of(client).shards

    async def is_answered(key):
        has_ended = await shards.wait(key, shards.start(client.get(key)), CACHE_TIMEOUT_S)
        await asyncio.sleep(3)
        return has_ended

    assert not await is_answered(b"a")
    await is_answered(b"z")

    assert await is_answered(b"z")
