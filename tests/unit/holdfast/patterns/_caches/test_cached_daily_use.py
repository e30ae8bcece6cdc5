"""`get_or_set`, `set`, lifetimes, batches, tags, the off switch and metrics."""

from __future__ import annotations

import asyncio
import itertools
import math

import prometheus_client
import pytest
from holdfast import InvalidError, Reason
from holdfast.patterns import (
    JSON,
    PICKLE,
    BlockingCached,
    Cached,
    LoadError,
    PatternError,
    bypass,
    cached,
    export_metrics,
)
from holdfast.patterns._loading import metrics
from holdfast.testing import FakeClient

from tests.unit.holdfast.patterns.loaders import PATIENT, Database, in_loop, turns

pytestmark = pytest.mark.usefixtures("no_pauses")


def counter():
    numbers = itertools.count(1)
    return lambda *_: next(numbers)


def test_a_cache_without_a_loader(client):
    """It is filled by `set` and `get_or_set`."""
    cache, load = BlockingCached(client, **PATIENT), counter()
    assert cache.get("a") is None
    assert [cache.get_or_set("a", load), cache.get_or_set("a", load)] == [1, 1]
    cache.set("b", {"set": True})
    assert cache.get_many(["a", "b", "c"]) == [1, {"set": True}, None]
    with pytest.raises(ZeroDivisionError):
        cache.get_or_set("c", lambda: 1 / 0)


@in_loop
async def test_get_or_set_awaits_what_a_lambda_returns():
    """And a `set` during its load wins."""
    db = Database()
    cache = Cached(db.client, **PATIENT)
    db.may_end.clear()
    loading = asyncio.create_task(cache.get_or_set(1, lambda: db.load(1)))
    await db.has_read.wait()
    await cache.set(1, "set")
    db.may_end.set()
    assert (await loading, await cache.get(1)) == ("old", "set")


@pytest.mark.parametrize(("ttl", "ms"), [(5, 5000), (lambda value: value, 7000), (0, 0), (lambda _: -3, 0)])
def test_a_ttl_for_one_call_or_from_the_result_is_exact(client, ttl, ms):
    """Readers know the value's age. At 0 or less nothing is stored, and `set` leaves no older value."""
    cache = BlockingCached(client, **PATIENT)
    cache.set("set", "older")
    cache.set("set", 7, ttl=ttl)
    assert cache.get_or_set("loaded", lambda: 7, ttl=ttl) == 7
    assert [client.get(key).ttl_ms for key in ("f/set", "f/loaded")] == [ms, ms]
    client.advance(2000)
    assert cache.fetch("set")[:3] == ((7, "cluster", 2) if ms else (None, "loader", 0))


@pytest.mark.parametrize("ttl", [None, math.inf, lambda _: None])
def test_a_value_may_stay_for_ever(client, ttl):
    """None is still kept only briefly."""
    row = cached(client, **{**PATIENT, "ttl": ttl})(lambda known: 1 if known else None)
    row(True), row(False)
    client.advance(365 * 86_400_000)
    assert [item.key for item in client.scan()] == [b"f/true"]


def test_a_value_that_another_program_has_stored_without_ttl_is_read_and_then_expires(client):
    """No refresh would replace it."""
    client.put("f/1", '"foreign"')
    cache = BlockingCached(client, load=counter(), **PATIENT)
    assert cache.get(1) == "foreign"
    client.run(lambda _: turns())
    client.advance(70_000)
    assert cache.get(1) == 1


def test_a_batch_loader_gets_only_the_missing_keys_in_one_call(client):
    """Also for a refresh. Keys that it leaves out are None."""
    calls = []
    load = lambda keys: calls.append(keys) or {str(key): -key for key in keys if key != 4}
    cache = BlockingCached(client, load_many=load, stale_for=600, **PATIENT)
    assert cache.get(2) == -2
    assert cache.get_many([1, 2, 3, 4, 1]) == cache.get_many([1, 2, 3, 4, 1]) == [-1, -2, -3, None, -1]
    client.advance(100_000)
    cache.get_many([1, 2, 3])
    cache.settled()
    assert calls == [[2], [1, 3, 4], [1, 2, 3]]
    with pytest.raises(LoadError, match="must return a dict"):
        BlockingCached(client, load_many=list, **PATIENT).get(9)


@in_loop
async def test_batches_that_overlap_load_each_key_once():
    """In either order, without waiting for each other in a circle. An invalidation during the load wins."""
    client, loaded, may_end = FakeClient(), [], asyncio.Event()

    async def load(keys):
        loaded.extend(keys)
        await may_end.wait()
        return dict(zip(keys, keys, strict=True))

    one, other = (Cached(client, load_many=load, **PATIENT) for _ in range(2))
    work = asyncio.gather(one.get_many([1, 2, 3]), other.get_many([4, 3, 2]), one.get_many([3, 1]))
    await turns()
    await other.invalidate(4)
    may_end.set()
    assert (await work, sorted(loaded)) == ([[1, 2, 3], [4, 3, 2], [3, 1]], [1, 2, 3, 4])
    assert not await client.get("f/4")


@pytest.mark.parametrize("drop", ["invalidate", "evict"])
def test_a_tag_ends_its_values_in_all_caches(client, drop):
    """Also if the cluster loses the tag's key."""
    load = counter()
    page = cached(client, tags=lambda user, _: [f"user:{user}"], **PATIENT)(lambda user, number: load())
    other = BlockingCached(client, **{**PATIENT, "prefix": "g/"})
    other.set(1, "tagged", tags=["user:1", "more"])
    assert [page(1, 1), page(1, 2), page(2, 1)] * 2 == [page(1, 1), page(1, 2), page(2, 1), 1, 2, 3]
    page.invalidate_tags("user:1") if drop == "invalidate" else client.evict("holdfast/tag/user:1")
    assert [page(1, 1), page(1, 2), page(2, 1), other.get(1)] == [4, 5, 3, None]
    page.invalidate_all()
    assert page(2, 1) == 6


@in_loop
async def test_a_tag_that_is_invalidated_during_a_load_wins():
    """Also for a caller that then waits for this load. A value without the tags does not count."""
    db = Database()
    await db.cache().get(1)
    cache = db.cache(tags=lambda _: ["all"])
    first = await db.begin_load(cache)
    db.row = "new"
    await db.cache().invalidate_tags("all")
    later = asyncio.create_task(cache.get(1))
    await turns()
    db.may_end.set()
    assert (await first, await later, await cache.get(1)) == ("old", "new", "new")


def test_a_string_is_not_treated_as_a_list_of_tags(client):
    """Tags are a list."""
    with pytest.raises(InvalidError, match=r"\[tag\]"):
        BlockingCached(client, **PATIENT).set(1, 1, tags="user")


@pytest.mark.parametrize("serializer", [None, JSON, PICKLE], ids=["default", "JSON", "PICKLE"])
def test_lists_and_tuples_share_a_key_but_not_a_result(client, serializer):
    kind = cached(client, **PATIENT, serializer=serializer)(lambda value: type(value).__name__)
    assert [kind((1, 2)), kind([1, 2]), kind((1, 2))] == ["tuple", "list", "tuple"]


def test_a_stored_result_that_does_not_say_whether_it_is_for_a_list_is_not_used(client):
    """The latest release stores such results, under the key that an invalidation must reach."""
    kind = cached(client, **PATIENT, serializer=JSON)(lambda value: type(value).__name__)
    client.put("f/[1,2]", '"tuple"', ttl=60)
    assert kind([1, 2]) == "list"

    client.put("f/[1,2]", '"tuple"', ttl=60)
    kind.invalidate([1, 2])
    assert client.get("f/[1,2]").value != b'"tuple"'


@pytest.mark.parametrize("how", ["block", "variable"])
def test_caching_can_be_turned_off(client, monkeypatch, how):
    """Invalidations still reach those who use the cache, and do not raise."""
    load = counter()
    row = cached(client, **PATIENT)(lambda: load())  # noqa: PLW0108 - has a signature
    assert row() == 1
    with bypass() if how == "block" else monkeypatch.context() as patch:
        if how == "variable":
            patch.setenv("HOLDFAST_CACHE", "off")
        assert [row(), row(), client.get("f/").value] == [2, 3, b"1"]
        client.fail_next("delete", Reason.NO_QUORUM)
        row.invalidate()
    row.settled()
    assert [row(), row()] == [4, 4]
    monkeypatch.setenv("HOLDFAST_CACHE", "of")
    with pytest.raises(InvalidError, match="on or off"):
        row()


def test_metrics_count_hits_and_loads(client, monkeypatch):
    """A second export changes nothing."""
    monkeypatch.setattr(metrics, "_exported", {})
    registry = prometheus_client.CollectorRegistry()
    export_metrics(registry)
    export_metrics(registry)
    row = cached(client, **PATIENT)(lambda number: 1 // number)
    row(1), row(1), row(1)
    with pytest.raises(ZeroDivisionError):
        row(0)
    count = lambda name, **labels: registry.get_sample_value(
        f"holdfast_cached_{name}_seconds_count", {"cache": "f/", **labels}
    )
    assert [count("read", source="cluster"), count("read", source="loader")] == [2, 1]
    assert [count("load", outcome="returned"), count("load", outcome="raised")] == [1, 1]


@pytest.mark.parametrize(
    ("method", "reason", "row", "text"),
    [
        ("get", Reason.NO_QUORUM, 1, "failed"),
        ("compare_and_set", Reason.OUT_OF_SPACE, 1, "does not take"),
        ("put", Reason.BUSY, "x" * 2**20, "none of 3"),
    ],
    ids=["down", "full", "too large"],
)
def test_warming_fails_if_nothing_is_stored(client, method, reason, row, text):
    """Without a cluster it does not read the database."""
    cache = BlockingCached(client, load=lambda _: row, **PATIENT)
    client.fail_next(method, reason, times=100)
    with pytest.raises(Exception, match=text) as raised:
        cache.warm(range(3), rate=10**6)
    assert isinstance(raised.value, PatternError) == bool(cache.counts["loads"])


@pytest.mark.parametrize("kind", ["load", "load_many"])
def test_warming_continues_after_a_pass_through_exception(client, kind):
    """It is an answer for its key, like None."""
    rows = {key: "row" for key in range(10) if key not in (0, 7)}
    loaders = {"load": rows.__getitem__, "load_many": lambda keys: {key: rows[key] for key in keys}}
    cache = BlockingCached(client, passes=(KeyError,), **{kind: loaders[kind]}, **PATIENT)
    cache.warm(range(10), rate=10**6)
    rows.clear()
    assert cache.get_many([1, 2, 3, 4, 5, 6, 8, 9]) == ["row"] * 8


@pytest.mark.parametrize("value", [2, None])
def test_a_set_that_would_miss_the_table_of_write_behind_is_refused(client, value):
    client.changes.create("db", prefix="row/1", stores=True)
    rows = BlockingCached(client, prefix="row/", load=lambda _: 1, ttl=60)

    with pytest.raises(InvalidError, match=r"write_behind.* must be True"):
        rows.set(17, value)
    rows.set(27, 2)  # the job does not store this key

    assert rows.get_many([17, 27]) == [1, 2]
