"""Locks, rate limits and caches while nodes fail or lag."""

from __future__ import annotations

import asyncio

import holdfast
import pytest
from holdfast.patterns import Cached, Lock, NamespaceEvictsError, RateLimit

from tests.virtual.scenarios import with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow


@with_cluster()
async def test_locks_and_limits_are_exact_while_the_leader_is_killed(cluster):
    """They refuse a namespace that evicts."""
    with pytest.raises(NamespaceEvictsError, match="--noevict"):
        await Lock(await cluster.client(), "lock").hold().__aenter__()
    await cluster.create("locks", eviction="EVICTION_NOEVICT")
    client = await cluster.client("locks")
    lock, limit = Lock(client, "lock", ttl=60), RateLimit(client, prefix="r/", limit=50, per=600)
    (shard,) = await cluster.shards("locks")
    leader = cluster.nodes[await cluster.leader(shard.group)]
    decisions = []

    async def work():
        for _ in range(10):
            async with lock.hold(wait=100):
                count = int((await client.get("count")).value or 0)
                if count == 10:
                    leader.kill()
                await client.put("count", str(count + 1))
            decisions.append(await limit.take("user", 2))

    await asyncio.gather(*(work() for _ in range(4)))

    assert (await client.get("count")).value == b"40"
    assert sum(map(bool, decisions)) == 25
    assert 400 < (await limit.take("user")).retry_after_s <= 600


@with_cluster()
async def test_a_missing_namespace_of_locks_names_the_command_that_creates_it(cluster):
    client = await cluster.client("locks")
    for use in (Lock(client, "lock").hold().__aenter__, RateLimit(client, prefix="r/", limit=1, per=1).take):
        with pytest.raises(
            holdfast.RefusedError, match="`holdfast namespace create locks --noevict`"
        ) as raised:
            await use()
        assert raised.value.reason is holdfast.Reason.UNKNOWN_NAMESPACE


@with_cluster()
async def test_limits_do_not_wait_for_a_cluster_that_is_known_to_be_down(cluster):
    """Their client would wait for ten minutes. They count again when it is back."""
    await cluster.create("locks", eviction="EVICTION_NOEVICT")
    client = await cluster.client("locks", timeout_s=600, wait=False)
    strict = RateLimit(client, prefix="down/", limit=1, per=600)
    lenient = RateLimit(client, prefix="down/", limit=1, per=600, fail_open=True)
    assert await strict.take("anna")
    for node in cluster.nodes.values():
        node.kill()

    async with asyncio.timeout(10):
        assert (await lenient.take("anna")).failed_open
        with pytest.raises(holdfast.HoldfastError, match="does not answer"):
            await strict.take("anna")
        late = await cluster.client(timeout_s=600, wait=False)
        assert (await RateLimit(late, prefix="down/", limit=1, per=1, fail_open=True).take()).failed_open

    async def counts():
        return not await lenient.take("anna")

    await cluster.start()
    await until(counts, "it counts again")


@pytest.mark.parametrize("near", [None, holdfast.NearCache(), holdfast.NearCache(prefixes=["own/"])], ids=str)
@with_cluster()
async def test_bounded_reads_see_the_own_invalidation(cluster, near):
    """Also when a follower answers, because no near cache has the prefix. The followers lag."""
    table = {}

    async def load(key):
        return table.get(key)

    client = await cluster.client(near_cache=near)
    rows = Cached(client, prefix="own/", load=load, ttl=600, bound_ms=5000, cache_timeout=30)
    leader = await cluster.leader()
    for follower, delay_s in zip(cluster.others(leader), (0.002, 0.02), strict=True):
        cluster.links(leader, follower.number).change(delay_s=delay_s)
    for number in range(30):
        async with rows.writing(1):
            table[1] = number
        assert await rows.get(1) == number
