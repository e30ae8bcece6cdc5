"""A cached function runs as part of its caller's call."""

from __future__ import annotations

import asyncio
import contextvars
import functools
import json
import math
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from holdfast import ClientUnusableError, EventKind, InvalidError, Reason
from holdfast._shared.cached_values import LOADING
from holdfast.patterns import (
    BlockingCached,
    Cached,
    CircuitOpenError,
    LoadError,
    LoadTimeoutError,
    Serializer,
    cached,
)
from holdfast.patterns._loading.loads import Loads
from holdfast.patterns._loading.markers import PLACEHOLDER_MS
from holdfast.patterns._transactions import records
from holdfast.testing import FakeBlockingClient, FakeClient

from tests.unit.holdfast.patterns.loaders import PATIENT, Database, in_loop, turns

pytestmark = pytest.mark.usefixtures("no_pauses")


def test_loader_store_and_serializer_run_in_the_callers_thread(client):
    """So they use its connection, and a slow one does not stop the client's loop."""
    threads = set()

    def noted(function):
        return lambda *arguments: threads.add(threading.current_thread()) or function(*arguments)

    serializer = Serializer(noted(json.dumps), noted(json.loads))
    cache = BlockingCached(client, load=noted(str), store=noted(max), serializer=serializer, **PATIENT)
    assert [cache.get(1), cache.get(1), *cache.get_many([1, 2, 3])] == ["1", "1", "1", "2", "3"]
    cache.write(1, 2)
    assert threads == {threading.current_thread()}


@pytest.mark.parametrize("kind", [FakeClient, FakeBlockingClient])
@in_loop
async def test_an_async_function_runs_in_the_callers_task(kind):
    """With either kind of client. What it sets in the context, the caller sees."""
    tenant, tasks, client = contextvars.ContextVar("tenant"), [], kind()

    @cached(client, **PATIENT)
    async def row(number):
        tenant.set("set inside")
        tasks.append(asyncio.current_task())
        return number

    assert [await row(1), await row(1)] == [1, 1]
    await row.invalidate(1)
    assert (await row(1), tasks, tenant.get()) == (1, [asyncio.current_task()] * 2, "set inside")
    client.close() if kind is FakeBlockingClient else await client.aclose()


def test_a_plain_function_needs_a_blocking_client():
    """The message says so."""
    with pytest.raises(InvalidError, match="connect_blocking"):
        cached(FakeClient(), **PATIENT)(lambda: 1)


@pytest.mark.parametrize("own", [LookupError("404"), StopIteration(), FileNotFoundError(), SystemExit()])
def test_own_exceptions_arrive_unchanged_and_open_no_breaker(client, own):
    """They leave no marker."""

    @cached(client, **PATIENT)
    def row(number):
        if number:
            raise own
        return "exists"

    for number in range(1, 20):
        with pytest.raises(type(own)) as raised:
            row(number)
        assert raised.value is own
    assert row(0) == "exists"
    row.settled()
    assert [item.key for item in client.scan()] == [b"f/0"]


@pytest.mark.parametrize("failure", [ConnectionRefusedError(), TimeoutError(), sqlite3.OperationalError()])
def test_failures_of_the_database_open_the_breaker(client, failure):
    """Until then the caller gets them unchanged."""

    @cached(client, **PATIENT)
    def row(_):
        raise failure

    for number in range(5):
        with pytest.raises(type(failure)):
            row(number)
    with pytest.raises(CircuitOpenError, match=type(failure).__name__):
        row(5)


def test_unknown_ids_do_not_stop_a_loader(client):
    """`Cached` still wraps its exception."""
    cache = BlockingCached(client, load={1: "one"}.__getitem__, **PATIENT)
    for number in range(2, 20):
        with pytest.raises(LoadError, match="raised KeyError"):
            cache.get(number)
    assert cache.get(1) == "one"


@in_loop
async def test_an_exception_is_not_passed_to_another_caller():
    """It may be about the first caller's rights or session. Those who wait do not queue up for ever."""
    running, most = [], []

    @cached(FakeClient(), key=lambda _: 1, **PATIENT)
    async def page(user):
        running.append(user)
        most.append(len(running))
        await turns(20)
        running.remove(user)
        raise PermissionError(user)

    raised = await asyncio.gather(*map(page, range(20)), return_exceptions=True)
    assert [each.args[0] for each in raised] == list(range(20))
    assert most[:3] == [1, 1, 1]
    assert max(most) == 17


@pytest.mark.parametrize("steps", range(0, 30, 2))
@in_loop
async def test_a_cancelled_call_ends_its_function_and_another_caller_takes_over(steps):
    """At whatever step. Nothing uses its arguments afterwards."""
    client, running = FakeClient(), set()

    @cached(client, key=lambda _: 1, concurrency=1, **PATIENT)
    async def row(session):
        running.add(session)
        try:
            await (asyncio.Future() if session == "first" else turns(1))
        finally:
            running.remove(session)
        return session

    first = asyncio.create_task(row("first"))
    await turns(steps)
    second = asyncio.create_task(row("second"))
    first.cancel()
    await asyncio.wait([first])
    assert "first" not in running
    assert await asyncio.wait_for(second, 20) == "second"


def test_nothing_is_refreshed_unless_asked_for(client):
    """The caller's session may be closed by then, or hold uncommitted rows."""
    calls = []
    row = cached(client, **PATIENT)(lambda: calls.append(1) or 1)
    row()
    client.advance(client.get("f/").ttl_ms - 100)
    row()
    row.settled()
    assert len(calls) == 1


def test_a_refresh_has_a_new_thread_and_cleans_up_there_before_the_client_closes():
    """Also in a program that ends at once."""
    steps = []
    note = lambda what: steps.append((what, threading.current_thread())) or len(steps)
    with FakeBlockingClient() as client:
        row = cached(client, stale_for=600, cleanup=lambda: note("cleanup"), **PATIENT)(lambda: note("load"))
        row()
        for _ in range(2):
            row.settled()
            client.advance(100_000)
            row()
    assert [what for what, _ in steps] == ["load", "load", "cleanup", "load", "cleanup"]
    threads = [thread for _, thread in steps]
    assert threads[0] is threading.current_thread()
    assert threads[0] is not threads[1] is threads[2] is not threads[3] is threads[4]


def test_a_callers_connection_is_never_used_in_the_background(client):
    """A stale value is then loaded in the call."""
    threads = []
    row = cached(client, stale_for=600, key=lambda _: 1, **PATIENT)(
        lambda _: threads.append(threading.current_thread()) or len(threads)
    )
    connection = sqlite3.connect(":memory:")
    row(connection)
    client.advance(100_000)
    assert (row(connection), set(threads)) == (2, {threading.current_thread()})
    connection.close()


def test_a_value_that_is_too_large_is_returned(client, caplog):
    """One warning says that it is not cached."""
    report = cached(client, **PATIENT)(lambda: "x" * 2**20)
    assert [len(report()) for _ in range(8)] == [2**20] * 8
    assert (caplog.text.count("cache its parts"), report.counts["not_stored"]) == (1, 8)


def test_a_load_that_ends_after_its_timeout_is_stored(client):
    """Also if a further load has begun and timed out."""
    may_end = [threading.Event(), threading.Event()]
    waits = iter(may_end)
    cache = BlockingCached(client, load=lambda _: next(waits).wait() and "late", load_timeout=0.05, **PATIENT)
    for _ in may_end:
        with pytest.raises(LoadTimeoutError):
            cache.get(1)
    with client.watch(prefix="f/") as changes:
        may_end[0].set()
        assert next(each.value for each in changes if each.value and b"late" in each.value)
    assert cache.get(1) == "late"
    may_end[1].set()


@in_loop
async def test_a_load_that_hangs_does_not_stop_others_for_ever(monkeypatch):
    """Neither in its process nor in another one."""
    monkeypatch.setattr("holdfast.patterns._loading.settings.WAIT_S", 0.05)
    db = Database()
    here, there = db.cache(), db.cache()
    hanging = await db.begin_load(here)
    db.may_end = asyncio.Event()
    db.may_end.set()
    assert await asyncio.gather(here.get(1), there.get(1)) == ["old", "old"]
    assert (await there.fetch(1)).source == "cluster"
    hanging.cancel()


def test_threads_share_one_load(client):
    """Each gets a copy of its own."""
    calls, all_ask = [], threading.Barrier(8)
    row = cached(client, **PATIENT)(lambda: calls.append(1) or [1])
    with ThreadPoolExecutor(8) as pool:
        found = list(pool.map(lambda _: (all_ask.wait(), row())[1], range(8)))
    assert (found, len(calls), len(set(map(id, found)))) == ([[1]] * 8, 1, 8)


@in_loop
async def test_a_cancelled_write_is_invalidated_again():
    """Its commit may land after the cancellation."""
    db = Database()
    cache = Cached(db.client, load=db.load, **PATIENT)

    async def write():
        async with cache.writing(1):
            await asyncio.Future()

    task = asyncio.create_task(write())
    await turns()
    task.cancel()
    await asyncio.wait([task])
    await Cached(db.client, load=db.load, **PATIENT).get(1)
    await db.client.put("f/1", '"old"', ttl=60)
    db.row = "new"
    await cache.settled()
    assert await cache.get(1) == "new"


@in_loop
async def test_a_loader_does_not_wait_for_a_load_that_waits_for_its_slot():
    """Both would wait until one of them times out."""

    async def depth(number):
        await turns()
        return number and 1 + await cache.get(number - 1)

    cache = Cached(FakeClient(), load=depth, concurrency=1, **PATIENT)
    assert await asyncio.wait_for(asyncio.gather(cache.get(2), cache.get(1)), 10) == [2, 1]
    assert cache.counts["loads"] == 3


@in_loop
async def test_a_loader_whose_own_work_is_cancelled_has_failed():
    """Its caller was not cancelled, and must not end as if it were."""

    async def load(_):
        query = asyncio.Future()
        query.cancel()
        await query

    with pytest.raises(LoadError, match="CancelledError"):
        await Cached(FakeClient(), load=load, **PATIENT).get(1)


def test_failures_in_an_exception_group_open_the_breaker(client):
    """A task group raises them so."""

    @cached(client, breaker_failures=1, **PATIENT)
    def row():
        raise ExceptionGroup("queries", [ConnectionError()])

    for expected in (ExceptionGroup, CircuitOpenError):
        with pytest.raises(expected):
            row()


@in_loop
async def test_a_caller_with_tags_does_not_take_an_earlier_load_without_them():
    """The invalidation of its tag has not touched that load's marker."""
    db = Database()
    cache = db.cache()
    first = await db.begin_load(cache)
    db.row = "new"
    await cache.invalidate_tags("rows")
    later = asyncio.create_task(cache.get_or_set(1, functools.partial(db.load, 1), tags=["rows"]))
    await turns()
    db.may_end.set()
    assert (await first, await later) == ("old", "new")


@in_loop
async def test_a_store_that_fails_leaves_no_claim():
    """The next caller would wait for it."""
    db = Database()
    loading = await db.begin_load(db.cache())
    db.client.fail_next("compare_and_set", Reason.BUSY)
    db.may_end.set()
    assert (await loading, (await db.client.get("r/1")).value) == ("old", None)


@in_loop
async def test_an_invalidation_is_made_though_its_task_is_cancelled_at_once(client):
    """Before the loop of the blocking client has seen it."""
    cache = Cached(client, **PATIENT)
    await cache.set(1, "old")
    may_go_on = threading.Event()
    client._thread._submit(may_go_on.wait)
    task = asyncio.create_task(cache.invalidate(1))
    await turns(1)
    task.cancel()
    await asyncio.wait([task])
    may_go_on.set()
    await cache.settled()
    assert not client.get("f/1")


@in_loop
async def test_a_write_that_is_cancelled_before_it_learns_of_its_slot_gives_it_back(client):
    """The loop of the blocking client has granted it already."""

    async def store(*_):
        pass

    cache = Cached(client, store=store, concurrency=1, **PATIENT)
    task = asyncio.create_task(cache.write(1, "new"))
    await turns(1)
    client.run(lambda _: turns())
    task.cancel()
    await asyncio.wait([task])
    await asyncio.wait_for(cache.write(1, "new"), 10)


def test_a_caller_that_waits_while_the_client_closes_is_told_so(monkeypatch):
    """It is not cancelled."""
    client, waits, wait = FakeBlockingClient(), threading.Event(), Loads.wait
    monkeypatch.setattr(Loads, "wait", lambda *arguments: waits.set() or wait(*arguments))

    def load(_):
        waiting.append(pool.submit(cache.get, 1))
        waits.wait()
        client.close()

    cache, waiting = BlockingCached(client, load=load, **PATIENT), []
    with ThreadPoolExecutor(1) as pool, pytest.raises(ClientUnusableError):
        cache.get(1)
    assert isinstance(waiting[0].exception(), ClientUnusableError)


@in_loop
async def test_processes_that_find_a_placeholder_together_load_once():
    """A transaction has left it."""
    db = Database()
    await db.client.put("r/1", LOADING, ttl_ms=PLACEHOLDER_MS)
    assert await asyncio.gather(*(db.cache().get(1) for _ in range(5))) == ["old"] * 5
    assert db.loads == 1


@pytest.mark.parametrize("begins", ["before the call", "in the loader"])
@in_loop
async def test_a_placeholder_does_not_outlast_the_ttl(begins, monkeypatch):
    """A value that has replaced one stays."""
    db, is_old = Database(), begins == "before the call"

    async def load(_):
        nonlocal is_old
        is_old = True
        return "old"

    monkeypatch.setattr(records.View, "since_ms", property(lambda _: 0 if is_old else math.inf))
    cache = db.cache(load=load, ttl=0.05, stale_for=0)
    await cache.get(1)
    await db.client.put("r/1", '"new"')
    is_old = begins == "before the call"
    async with db.client.watch(prefix="r/2") as changes, asyncio.timeout(10):
        await cache.get(2)
        assert (await anext(changes)).value == LOADING
        while (await anext(changes)).kind is not EventKind.DELETED:
            pass
    assert (await db.client.get("r/1")).value == b'"new"'


@in_loop
async def test_the_exception_of_a_batch_is_no_answer_for_each_of_its_keys():
    """A caller that has waited for one of them loads it."""

    async def load_many(keys):
        await turns()
        return {key: {1: "one"}[key] for key in keys}

    cache = Cached(FakeClient(), load_many=load_many, passes=(KeyError,), **PATIENT)
    batch = asyncio.create_task(cache.get_many([1, 2]))
    await turns(50)
    assert await cache.get(1) == "one"
    assert isinstance(batch.exception(), KeyError)


@pytest.mark.slow
def test_a_function_may_call_itself_250_levels_deep(client):
    """Python allows 1000 frames, and a level takes three."""

    @cached(client, **PATIENT)
    def plain(number):
        return number and 1 + plain(number - 1)

    @cached(client, **{**PATIENT, "prefix": "async/"})
    async def awaited(number):
        return number and 1 + await awaited(number - 1)

    assert (plain(250), asyncio.run(awaited(250))) == (250, 250)
