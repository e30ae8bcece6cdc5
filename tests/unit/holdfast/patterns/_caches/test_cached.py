"""`Cached` on the fake. Several objects on one client behave as several processes."""

from __future__ import annotations

import asyncio
import collections
import enum
import random
import threading
import uuid
from typing import NamedTuple

import pytest
from holdfast import InvalidError, Outcome, Reason
from holdfast._shared.cached_values import ABSENT, CLAIM_MS, ESCAPED, LOADING
from holdfast.patterns import (
    BYTES,
    BadValueError,
    BlockingCached,
    Cached,
    ChangedValueWarning,
    CircuitOpenError,
    InvalidationError,
    LoadError,
    LoadTimeoutError,
    StoreError,
    cached,
)  # fmt: skip
from holdfast.patterns._loading import loads
from holdfast.testing import FakeBackend, FakeBlockingClient, FakeClient

from tests.unit.holdfast.patterns.loaders import Database, in_loop
from tests.waiting import waiting_until

pytestmark = pytest.mark.usefixtures("no_pauses")


@in_loop
async def test_many_processes_load_once_at_a_miss_and_once_at_expiry():
    """Meanwhile they get the stale value with its age."""
    db = Database()
    caches = [db.cache() for _ in range(10)]
    assert await asyncio.gather(*(cache.get(1) for cache in caches * 5)) == ["old"] * 50
    db.row = "new"
    db.client.advance(70_000)
    assert set(await asyncio.gather(*(cache.fetch(1) for cache in caches * 5))) == {
        ("old", "cluster", 70, True)
    }
    await asyncio.gather(*(cache.settled() for cache in caches))
    assert (await caches[0].fetch(1), db.loads) == (("new", "cluster", 0, False), 2)


@pytest.mark.parametrize("is_refresh", [False, True])
@pytest.mark.parametrize("change", ["invalidate", "invalidate_all", "put"])
@in_loop
async def test_a_change_during_a_load_wins(is_refresh, change):
    """Also for a caller of the loading process that comes after the change."""
    db = Database()
    loading, other = db.cache(), db.cache()
    if is_refresh:
        await loading.get(1)
        db.client.advance(70_000)
    first = await db.begin_load(loading)
    db.row = "new"
    await {"invalidate": lambda: other.invalidate(1), "put": lambda: db.client.put("r/1", '"new"')}.get(
        change, other.invalidate_all
    )()
    later = asyncio.create_task(loading.get(1))
    await db.client.get_many(["gives it time to join"])
    db.may_end.set()
    assert (await first, await later) == ("old", "new")
    await loading.settled()
    assert await other.get(1) == "new"


async def outdated_reads(seed, monkeypatch):
    """Readers, writers, evictions, lost answers and time, with random delays before and after each step."""
    rng, client, state = random.Random(seed), FakeClient(), {"row": 0, "ended": 0, "outdated": 0}

    async def delay():
        for _ in range(int(40 * rng.random() ** 3)):
            await asyncio.sleep(0)

    async def delayed(*arguments):
        await delay()
        try:
            return await FakeBackend._carry_out(client.backend, *arguments)
        finally:
            await delay()

    async def load(_):
        row = state["row"]
        await delay()
        return row

    async def act(cache):
        for _ in range(12):
            least, chance = state["ended"], rng.random()
            if chance < 0.6:
                is_outdated = await cache.get(1) < least
                state["outdated"] += is_outdated
            elif chance < 0.8:
                async with cache.writing(1):
                    state["row"] = row = state["row"] + 1
                state["ended"] = max(state["ended"], row)
            elif chance < 0.85:
                client.evict("r/1")
            else:
                client.fail_next("compare_and_set", Outcome.UNKNOWN, happened=rng.random() < 0.5)

    monkeypatch.setattr(client.backend, "_carry_out", delayed)
    caches = [Cached(client, prefix="r/", load=load, ttl=1, stale_for=60) for _ in range(2)]
    work = asyncio.gather(*map(act, caches * 2))
    async with waiting_until("the work has ended"):
        while not work.done():
            client.advance(20)
            await asyncio.sleep(0)
    await work
    return state["outdated"]


@pytest.mark.slow
def test_no_schedule_serves_a_row_from_before_a_finished_write(monkeypatch):
    """The same schedules find a store without a condition."""
    assert not any(asyncio.run(outdated_reads(seed, monkeypatch)) for seed in range(100))
    blindly = lambda self, ticket: self._client.put(
        ticket.wanted.key, ticket.entry.data, ttl_ms=ticket.ttl_ms
    )
    monkeypatch.setattr(loads.Loads, "_put", blindly)
    assert any(asyncio.run(outdated_reads(seed, monkeypatch)) for seed in range(100))


@in_loop
async def test_another_process_takes_over_from_one_that_died():
    """When its mark has expired."""
    db = Database()
    await db.client.put("r/1", LOADING, ttl_ms=CLAIM_MS)
    waiting = asyncio.create_task(db.cache().get(1))
    for _ in range(100):
        await asyncio.sleep(0)
    assert db.loads == 0
    db.client.advance(CLAIM_MS)
    assert (await waiting, db.loads) == ("old", 1)


@pytest.mark.slow
@in_loop
async def test_only_probes_reach_a_database_that_is_down():
    """Stale values are served for the whole minute, and a probe ends the outage."""
    db = Database()
    cache = db.cache()
    await cache.get_many(range(20))
    db.row, db.loads = ConnectionError("down"), 0
    db.client.advance(70_000)
    for _ in range(60):
        assert await cache.get_many(range(20)) == ["old"] * 20
        await cache.settled()
        db.client.advance(999)
    assert 10 <= db.loads <= 5 + 12
    db.row = "new"
    db.client.advance(5000)
    assert [await cache.get(99), await cache.get(98)] == ["new"] * 2


@in_loop
async def test_one_bad_row_does_not_stop_the_others():
    """Its breaker opens, and the error has the cause."""
    cache = Cached(FakeClient(), prefix="r/", load=lambda key: 1 / key, ttl=60, failures=(ArithmeticError,))
    for _ in range(5):
        with pytest.raises(LoadError, match="raised ZeroDivisionError"):
            await cache.get(0)
    with pytest.raises(CircuitOpenError):
        await cache.get(0)
    assert await cache.get(2) == 0.5


@pytest.mark.parametrize("row", [object(), threading.Lock()], ids=type)
@in_loop
async def test_a_value_that_cannot_be_stored_is_returned_by_a_load_and_refused_by_set(row):
    """No mark stays behind."""
    db = Database(row)
    with pytest.warns(ChangedValueWarning, match="serializer=PICKLE"):
        assert await db.cache().get(1) is row
    with pytest.raises(BadValueError):
        await db.cache().set(1, row)
    assert not await db.client.get("r/1")


@pytest.mark.parametrize("row", [None, b"", LOADING, ABSENT, ESCAPED + b"x"])
@in_loop
async def test_none_is_cached_briefly_and_no_value_is_mistaken_for_a_marker(row):
    """Values that look like marks are escaped."""
    db = Database(row)
    cache = db.cache(serializer=BYTES)
    assert (await cache.get(1), await cache.get(1), db.loads) == (row, row, 1)
    db.client.advance(5000)
    assert (await cache.get(1), db.loads) == (row, 2 if row is None else 1)


@in_loop
async def test_values_expire_at_different_times_and_are_refreshed_early():
    """Bytes of another serializer count as missing."""
    db = Database()
    cache = db.cache(stale_for=0, refresh_ahead=0.2)
    await db.client.put("r/1", b"\xff")
    await cache.warm(range(50), rate=10**6)
    ttls = {item.key: item.ttl_ms async for item in db.client.scan()}
    assert 54_000 <= min(ttls.values()) < 55_000 < 59_000 < max(ttls.values()) <= 60_000
    db.client.advance(ttls[b"r/1"] - 1000)
    assert not (await cache.fetch(1)).stale
    await cache.settled()
    assert db.loads == 51


@in_loop
async def test_without_the_cluster_reads_go_on_and_invalidations_say_so():
    """The cluster is asked again after a moment."""
    db = Database()
    cache = db.cache()
    db.client.fail_next("get", Reason.NO_QUORUM)
    db.client.fail_next("delete", Outcome.UNKNOWN)
    assert (await cache.fetch(1)).source == "loader"
    with pytest.raises(InvalidationError):
        await cache.invalidate(1)
    await cache.settled()
    assert [(await cache.fetch(1)).source for _ in range(2)] == ["loader", "cluster"]


def test_a_thread_that_hangs_keeps_its_place_and_a_late_store_still_invalidates():
    """So a slow database never has more calls than `concurrency`."""
    may_end, calls = threading.Event(), []
    hang = lambda *arguments: calls.append(arguments) or may_end.wait()
    with FakeBlockingClient() as client:
        cache = BlockingCached(
            client, prefix="r/", load=hang, store=hang, ttl=60, load_timeout=0.05, concurrency=2
        )
        client.put("r/9", "1")
        with pytest.raises(StoreError):
            cache.write(9, 2)
        for key, text in ((1, "took more"), (2, "waited")):
            with pytest.raises(LoadTimeoutError, match=text):
                cache.get(key)
        may_end.set()
        cache.settled()
        assert (2,) not in calls
        assert not client.get("r/9")


def test_the_decorator_tells_arguments_apart():
    """But not the ways to pass the same ones."""
    calls = []
    with FakeBlockingClient() as client:

        @cached(lambda: client, ttl=60, prefix="f/")
        def count(a, b=0):
            calls.append((a, b))
            return len(calls)

        assert [count(1), count(a=1, b=0), count("1"), count(True), count([1, 0]), count("x" * 5000)] == [
            1,
            1,
            2,
            3,
            4,
            5,
        ]
        count.invalidate(1)
        assert count(1) == 6
        with pytest.raises(InvalidError, match="key="):
            count(object())


@pytest.mark.parametrize(
    "wrong",
    [
        {"ttl": 0},
        {"ttl": "1m"},
        {"prefix": ""},
        {"load": 1},
        {"jitter": 10},
        {"serializer": "json"},
        {"concurrency": 0},
        {"passes": KeyError},
        {"store": lambda key, value: (yield)},
    ],
)
def test_a_wrong_argument_is_named(wrong):
    """When the cache is made."""
    with pytest.raises(InvalidError, match=next(iter(wrong))):
        Database().cache(**wrong)


@in_loop
async def test_a_function_may_call_itself_and_its_caller_change_an_argument():
    """It does not wait for its own place, and a refresh uses the arguments of its key."""
    client = FakeClient()

    @cached(client, prefix="f/", ttl=60, stale_for=600, concurrency=1)
    async def depth(query):
        return query["n"] and 1 + await depth({"n": query["n"] - 1})

    query = {"n": 3}
    assert await depth(query) == 3
    client.advance(100_000)
    await depth(query)
    query["n"] = 0
    async with waiting_until("all other tasks have ended"):
        while others := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(others)
    assert await depth({"n": 3}) == 3


@in_loop
async def test_a_failed_store_is_not_hidden_by_a_failed_invalidation():
    """InvalidationError would mean that the database is written."""
    database = Database()
    database.client.fail_next("delete", Reason.NO_QUORUM)
    with pytest.raises(StoreError, match="may still be cached"):
        await database.cache(store=lambda *_: 1 / 0).write(1, "new")


class User(NamedTuple):
    id: int


class Group(NamedTuple):
    id: int


class Colours:
    class Status(enum.Enum):
        RED = 1


class Orders:
    class Status(enum.Enum):
        PAID = 1


@pytest.mark.parametrize(
    "pair",
    [
        (User(1), Group(1)),
        (Colours.Status.RED, Orders.Status.PAID),
        (collections.OrderedDict(a=1, b=2), collections.OrderedDict(b=2, a=1)),
    ],
)
def test_arguments_that_only_look_alike_have_their_own_keys(pair):
    """Each gets its own result."""
    with FakeBlockingClient() as client:
        shown = cached(client, ttl=60, prefix="f/")(lambda value: repr(value))  # noqa: PLW0108 - has a signature
        assert [*map(shown, pair)] == [*map(repr, pair)]


def test_a_method_is_not_mixed_up_with_that_of_another_object():
    """A bound one needs a prefix, and `invalidate` needs the object."""
    with FakeBlockingClient() as client:

        class Names:
            @cached(client, ttl=60, prefix="n/", key=lambda _, number, language="en": f"{number}/{language}")
            def get(self, number, language="en"):
                return f"{number} {language}"

        with pytest.raises(InvalidError, match="prefix"):
            cached(client, ttl=60)(Database().load)
        with pytest.raises(InvalidError, match="self"):
            Names().get.invalidate(uuid.uuid4(), "de")
        Names().get.invalidate(Names(), 1)


@in_loop
async def test_a_value_without_a_time_to_live_is_loaded_again():
    """Warming may have stored it. It would otherwise be fresh for ever."""
    db = Database("new")
    cache = db.cache()
    await db.client.put("r/1", '"warmed"')
    assert await cache.fetch(1) == ("warmed", "cluster", 0, True)
    await cache.settled()
    assert await cache.fetch(1) == ("new", "cluster", 0, False)


@in_loop
async def test_pass_through_exceptions_count_as_results_not_failures():
    """They do not open the breaker, they end a cached value, and a write during their load wins."""
    db = Database()
    cache = db.cache(passes=(KeyError,))
    await cache.get(0)
    db.row = KeyError("no such row")
    db.client.advance(70_000)
    await cache.get(0)
    await cache.settled()
    for key in range(10):
        with pytest.raises(KeyError):
            await cache.get(key)
    first = await db.begin_load(cache)
    async with cache.writing(1):
        db.row = "created"
    later = asyncio.create_task(cache.get(1))
    await db.client.get_many(["gives it time to join"])
    db.may_end.set()
    assert await later == "created"
    assert isinstance(first.exception(), KeyError)


@in_loop
async def test_a_store_may_read_its_own_cache():
    """It does not wait for its own place."""
    db, stored = Database(), []

    async def store(key, value):
        stored.append(await cache.get(key) + value)

    cache = db.cache(store=store, concurrency=1)
    await cache.write(1, "er")
    assert stored == ["older"]


@in_loop
async def test_closing_waits_for_the_invalidation_of_a_late_store():
    """Its caller was cancelled."""
    db = Database()
    cache = db.cache(store=lambda key, _: db.load(key))
    await cache.get(1)
    db.may_end.clear()
    db.has_read.clear()
    write = asyncio.create_task(cache.write(1, "new"))
    await db.has_read.wait()
    write.cancel()
    asyncio.get_running_loop().call_soon(db.may_end.set)
    await db.client.aclose()
    assert not db.client.backend.store.keys


@in_loop
async def test_no_caller_waits_for_a_cluster_that_is_known_to_hang(monkeypatch):
    """The read that finds out whether it is back runs in the background."""
    db = Database()
    cache = db.cache()
    db.client.fail_next("get", Reason.NO_QUORUM, times=10**6)
    await cache.get(1)
    monkeypatch.setattr(db.client.backend, "_carry_out", lambda *_: asyncio.Event().wait())
    assert await asyncio.wait_for(cache.get(1), 4) == "old"
