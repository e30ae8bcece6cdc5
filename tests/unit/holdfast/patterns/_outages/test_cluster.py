"""What the patterns do while their cluster does not answer."""

from __future__ import annotations

import asyncio
import functools
import random

import holdfast
import pytest
from holdfast import Outcome, Reason
from holdfast.errors import error
from holdfast.keys import KeyRange
from holdfast.patterns import Cached, InvalidationError, cached
from holdfast.patterns._outages import callers, cluster, invalidations, shards
from holdfast.patterns._outages.cluster import Cluster
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.testing import FakeBackend, FakeClient

from tests.unit.holdfast.patterns.loaders import in_loop, turns
from tests.unit.holdfast.scripted_node import ScriptedCluster
from tests.waiting import waiting_until

pytestmark = pytest.mark.usefixtures("no_pauses")


class TwoShards(FakeBackend):
    """Keys from "m" on are in a second shard. The first refuses everything while `is_down`."""

    is_down = False
    asked = 0

    @property
    def map(self):
        halves = (KeyRange(b"", b"m"), KeyRange(b"m", b""))
        replicas = (Replica(1, "fake:0"),)
        return ShardMap(1, [Shard("default", keys, 2 + n, 1, replicas, 1) for n, keys in enumerate(halves)])

    async def _carry_out(self, namespace, operation, level):
        if self.is_down and operation.key < b"m":
            self.asked += 1
            raise error(Reason.NO_QUORUM, "the first shard is down")
        return await super()._carry_out(namespace, operation, level)


class Service:
    def __init__(self, **options):
        self.client, self.rows = FakeClient(), {}
        self.backend = self.client.backend
        self.backend.__class__ = TwoShards
        self.cache = self.cache_at("a/", **options)

    def cache_at(self, prefix, **options):
        return Cached(self.client, prefix=prefix, load=self.load, ttl=60, cache_timeout=30, **options)

    async def load(self, key):
        return self.rows.get(key, "old")

    async def returns(self):
        self.backend.is_down = False
        await self.cache.settled()


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(shards, "HEAD_START_S", 0)
    monkeypatch.setattr(invalidations, "PAUSE_S", 0)


@in_loop
async def test_an_outage_is_learned_once_and_other_shards_go_on(monkeypatch, caplog):
    """By all caches of the client. The log has its beginning and its end."""
    monkeypatch.setattr(shards, "PAUSE_S", 1)
    service = Service()
    healthy = service.cache_at("z/")
    await healthy.get(1)
    service.backend.is_down = True
    for name in "abcdefgh":
        assert await service.cache_at(name).get_many([1, 2]) == ["old", "old"]
    assert service.backend.asked < 8
    assert (await healthy.fetch(1)).source == "cluster"
    await service.returns()
    assert [(await service.cache.fetch(1)).source for _ in range(2)] == ["loader", "cluster"]
    assert [caplog.text.count(words) for words in ("does not answer", "in use again")] == [1, 1]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["invalidate", "invalidate_all", "invalidate_tags", "writing", "set"])
@in_loop
async def test_what_fails_is_repeated_and_bypassed_meanwhile(how):
    """All but `set` raise."""
    service = Service(tags=lambda _: ["all"])
    cache = service.cache
    await cache.get(1)
    service.rows[1] = "new"
    for method in ("put", "delete", "delete_range"):
        service.client.fail_next(method, Reason.NO_QUORUM, times=10**6)

    async def write():
        async with cache.writing(1):
            pass

    if how == "set":
        await cache.set(1, "new")
    else:
        arguments = {"invalidate": [1], "invalidate_tags": ["all"]}.get(how, [])
        with pytest.raises(InvalidationError, match="retries the invalidation"):
            await (write if how == "writing" else getattr(cache, how))(*arguments)
    assert [await cache.get(1), await service.cache_at("a/").get(1)] == ["new", "new"]
    for waiting in service.backend.injections.values():
        waiting.clear()
    await cache.settled()
    assert [(await cache.fetch(1))[:2] for _ in range(2)] == [("new", "loader"), ("new", "cluster")]


@in_loop
async def test_a_set_that_is_late_is_deleted_after_it_has_landed(monkeypatch):
    """It could replace the newer value of another process."""
    client, may_land = FakeClient(), asyncio.Event()
    cache, carry_out = Cached(client, prefix="a/", ttl=60, cache_timeout=0.01), client.backend._carry_out

    async def late(namespace, operation, level):
        if operation.HasField("put"):
            await may_land.wait()
        return await carry_out(namespace, operation, level)

    monkeypatch.setattr(client.backend, "_carry_out", late)
    await cache.set(1, "late")
    await turns()
    may_land.set()
    await cache.settled()
    assert (client.backend.store.revision, await cache.get(1)) == (2, None)


@in_loop
async def test_too_many_waiting_invalidations_become_one_of_the_prefix(monkeypatch):
    """A caller may choose that they do not raise."""
    monkeypatch.setattr(invalidations, "KEPT_MAX", 5)
    service = Service(confirm_invalidations=False)
    await service.cache.get_many(range(30))
    service.backend.is_down = True
    for key in range(20):
        await service.cache.invalidate(key)
    assert len(Cluster.of(service.client).invalidations._keys) == 5
    await service.returns()
    assert not service.backend.store.keys


@in_loop
async def test_closing_names_what_it_could_not_invalidate(caplog):
    """After the client's timeout."""
    service = Service(confirm_invalidations=False)
    service.client.timeout_s, service.backend.is_down = 0.05, True
    await service.cache.invalidate(1)
    await service.client.aclose()
    assert "the client is closed: keys whose invalidation failed" in caplog.text


@in_loop
async def test_a_mistake_of_the_program_is_no_outage():
    """It is raised, and not repeated."""
    service = Service()
    for method, call in (("get", service.cache.get), ("delete", service.cache.invalidate)):
        service.client.fail_next(method, Reason.PERMISSION_DENIED)
        with pytest.raises(holdfast.PermissionDeniedError):
            await call(1)
    assert [(await service.cache.fetch(1)).source for _ in range(2)] == ["loader", "cluster"]


@in_loop
async def test_a_shard_that_answers_others_is_not_bypassed(monkeypatch):
    """A burst of reads would otherwise go to the database."""
    client = FakeClient()
    cache = Cached(client, prefix="a/", ttl=60, load=pytest.fail, cache_timeout=30)
    await cache.set(1, "cached")
    await cache.get(1)
    client.fail_next("get", Reason.DEADLINE)
    monkeypatch.setattr(client.backend, "heard_ms", lambda *_: shards.elapsed_ms())
    assert await cache.get(1) == "cached"


def test_a_function_for_the_client_may_fail():
    """Reads then go without the cache. An invalidation cannot be kept, and says so."""

    def connect():
        raise error(Reason.DEADLINE, "no node answered")

    price = cached(connect, prefix="p/", ttl=60)(lambda product: 10)
    assert price(1) == 10
    with pytest.raises(InvalidationError, match="wait=False"):
        price.invalidate(1)


async def old_reads(seed, monkeypatch):
    """One process reads and writes, with random delays, refusals and lost answers."""
    rng, service, state = random.Random(seed), Service(confirm_invalidations=False), {"ended": 0, "old": 0}
    cache, carry_out, service.rows[1] = service.cache, service.backend._carry_out, 0

    async def delayed(*arguments):
        await turns(int(30 * rng.random() ** 3))
        try:
            return await carry_out(*arguments)
        finally:
            await turns(int(30 * rng.random() ** 3))

    async def load(_):
        row = service.rows[1]
        await turns(int(60 * rng.random() ** 2))
        return row

    async def act():
        for _ in range(15):
            least, chance = state["ended"], rng.random()
            if chance < 0.6:
                is_old = await cache.get_or_set(1, functools.partial(load, 1)) < least
                state["old"] += is_old
            elif chance < 0.8:
                service.rows[1] = row = service.rows[1] + 1
                await cache.invalidate(1)
                state["ended"] = max(state["ended"], row)
            else:
                method = rng.choice(["delete", "delete", "compare_and_set"])
                service.client.fail_next(method, Outcome.UNKNOWN, happened=rng.random() < 0.5, times=3)

    monkeypatch.setattr(service.backend, "_carry_out", delayed)
    work = asyncio.gather(*(act() for _ in range(4)))
    async with waiting_until("the work has ended"):
        while not work.done():
            service.client.advance(20)
            await asyncio.sleep(0)
    await work
    await cache.settled()
    return state["old"] + (
        (await service.client.get("a/1")).value in {b"%d" % n for n in range(state["ended"])}
    )


@pytest.mark.slow
def test_no_schedule_serves_a_row_from_before_a_failed_invalidation(monkeypatch):
    """The same schedules find a client that does not bypass such keys."""
    assert not any(asyncio.run(old_reads(seed, monkeypatch)) for seed in range(60))
    monkeypatch.setattr(invalidations.Invalidations, "covers", lambda *_: False)
    assert any(asyncio.run(old_reads(seed, monkeypatch)) for seed in range(60))


@in_loop
async def test_a_late_set_is_bypassed_also_after_a_later_invalidation(monkeypatch):
    """It may land after that invalidation."""
    client, may_land, may_answer = FakeClient(), asyncio.Event(), asyncio.Event()
    hasty = Cached(client, prefix="a/", ttl=60, cache_timeout=0.01)
    cache, carry_out = Cached(client, prefix="a/", ttl=60, cache_timeout=30), client.backend._carry_out

    async def late(namespace, operation, level):
        if not operation.HasField("put"):
            return await carry_out(namespace, operation, level)
        await may_land.wait()
        answer = await carry_out(namespace, operation, level)
        await may_answer.wait()
        return answer

    monkeypatch.setattr(client.backend, "_carry_out", late)
    await hasty.set(1, "old")
    await Cluster.of(client).shards.recovered()
    await cache.invalidate(1)
    may_land.set()
    await turns()
    assert await cache.get(1) is None
    may_answer.set()


@in_loop
async def test_a_process_that_stalls_again_and_again_sees_no_outage(monkeypatch):
    """So it is with a burst of reads: each turn of the event loop takes longer than `cache_timeout`."""
    client, clock = FakeClient(), {"ms": shards.elapsed_ms()}
    await Cached(client, prefix="a/", ttl=60, cache_timeout=30).set(1, "cached")
    carry_out = client.backend._carry_out

    async def stalling(*arguments):
        for _ in range(3):
            clock["ms"] += 1000
            await asyncio.sleep(0.1)
        return await carry_out(*arguments)

    for module in (shards, cluster, callers):
        monkeypatch.setattr(module, "elapsed_ms", lambda: clock["ms"])
    monkeypatch.setattr(client.backend, "_carry_out", stalling)
    client.fail_next("get", Reason.DEADLINE)
    assert await Cached(client, prefix="a/", ttl=60, cache_timeout=0.15).get(1) == "cached"


@in_loop
async def test_a_full_queue_of_the_client_is_no_outage():
    """The read is sent again."""
    client = FakeClient()
    cache = Cached(client, prefix="a/", ttl=60, cache_timeout=30)
    await cache.set(1, "cached")
    client.fail_next("get", Reason.BUSY)
    assert await cache.get(1) == "cached"


def test_a_node_that_failed_before_the_outage_may_have_returned():
    """The client has had no reason to connect to it since. So an invalidation waits for the election."""

    async def run():
        async with ScriptedCluster(3) as nodes, holdfast.connect(nodes.endpoints, timeout_s=300) as client:
            known, router = Cluster.of(client).shards, client._backend.router
            known.mark_down(b"k", "no answer")
            now = asyncio.get_running_loop().time()
            router.mark_lost(1, now - 60)
            router.mark_lost(2, now)
            after_one = known.may_return_soon(b"k")
            router.mark_lost(1, now)
            return after_one, known.may_return_soon(b"k")

    assert asyncio.run(run()) == (True, False)


@pytest.mark.parametrize(
    ("missed_pongs_s_ago", "may_return"),
    [([], True), ([0], True), ([200], False), ([0, 0], True), ([200, 0], False)],
)
def test_a_follower_that_waits_for_the_election_is_not_gone(monkeypatch, missed_pongs_s_ago, may_return):
    """It holds calls until there is a leader, and may be too busy for one ping. Sessions keep waiting."""
    monkeypatch.setattr("holdfast.patterns._outages.shards.NOTICED_S", 600)
    monkeypatch.setattr("holdfast._session.router.SILENT_S", 100)

    async def run():
        async with ScriptedCluster(3) as nodes, holdfast.connect(nodes.endpoints, timeout_s=300) as client:
            known, router = Cluster.of(client).shards, client._backend.router
            known.mark_down(b"k", "no answer")
            now = asyncio.get_running_loop().time()
            router.mark_lost(1, now)
            router.mark_ready(2)
            router.mark_unresponsive(2)
            for ago_s in missed_pongs_s_ago:
                router.mark_lost(2, now - ago_s, was_unresponsive=True)
            return known.may_return_soon(b"k")

    assert asyncio.run(run()) == may_return


@in_loop
async def test_a_throttled_namespace_is_not_taken_for_a_dead_one(caplog):
    """Only the refused read goes to the database. Deletes are confirmed, and the log names the limit."""
    service = Service()
    known = Cluster.of(service.client).shards
    busy = error(Reason.BUSY, "at its limit of 1024 bytes a second", field="limits.bytes_per_s")
    service.client.fail_next("get", busy, times=10**6)
    assert await service.cache.get(1) == "old"
    await turns()
    assert not known.down
    await service.cache.invalidate(1)
    await service.cache.invalidate_all()
    assert caplog.text.count("because of a limit: BUSY: at its limit of 1024") == 1
    service.backend.injections["get"].clear()
    await service.returns()


@in_loop
async def test_an_outage_limits_the_loads_of_a_cache_without_concurrency():
    client, running, may_end = FakeClient(), [], asyncio.Event()
    client.fail_next("get", error(Reason.NO_QUORUM, "down"), times=10**6)

    @cached(client, ttl=60, prefix="row/")
    async def row(number):
        running.append(number)
        await may_end.wait()

    reads = asyncio.gather(*map(row, range(40)))
    await turns()
    assert len(running) == 32
    may_end.set()
    await reads
    assert len(running) == 40
