"""What deletes and counters report during an outage, and what the logs show of it."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import itertools
import logging
import traceback
import warnings

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from holdfast import HoldfastError, Reason
from holdfast.django import CounterUnavailableError
from holdfast.patterns import BlockingCached, InvalidationError
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._transactions import django_db

from tests.unit.holdfast.django_database import READ, elsewhere
from tests.unit.holdfast.patterns._transactions.conftest import committed, path  # noqa: F401

DELETES = [
    ("delete", "k"),
    ("delete_many", ["throttle_1", "k"]),
    ("clear",),
    ("delete_pattern", "k*"),
    ("set", "k", 2, 0),
    ("set_many", {"throttle_1": 2, "k": 2}, -1),
    ("touch", "k", 0),
    ("expire", "k", -1),
    ("incr_version", "k"),
    ("decr_version", "k"),
]
each_delete = pytest.mark.parametrize("delete", [None, True, False, "Cached"], indirect=True)


@pytest.fixture
def delete(request, site):
    """Deletes a key, with each value of FOLLOW_TRANSACTIONS and with `Cached`."""
    if request.param == "Cached":
        return BlockingCached(site.client, prefix="price/", ttl=60, cache_timeout=30).invalidate
    return site.cache({"FOLLOW_TRANSACTIONS": request.param}).delete


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("call", DELETES, ids=lambda call: call[0])
def test_every_delete_that_is_not_confirmed_raises_and_is_retried(site, cache, call, is_async):
    name, *arguments = call
    cache.set("k", 1)
    site.goes_down()
    with pytest.raises(InvalidationError):
        (async_to_sync(getattr(cache, f"a{name}")) if is_async else getattr(cache, name))(*arguments)
    site.returns()
    assert cache.get("k") is None

    site.goes_down()
    for choice in ("sessions", "none"):
        getattr(site.cache({"CONFIRM_DELETES": choice}), name)(*arguments)


@pytest.mark.parametrize(
    ("delete", "fails"),
    [*itertools.product([None, True, "Cached"], ["at once", "at the commit"]), (False, "at once")],
    indirect=["delete"],
)
def test_the_error_comes_after_the_commit_and_its_callbacks(site, delete, atomic, committed, fails):  # noqa: F811
    done = []

    def view():
        with atomic():
            transaction.on_commit(lambda: done.append("before"))
            site.backend.is_down = fails == "at once"
            with atomic(READ, commits=False):
                delete("k")
            site.backend.is_down = True
            transaction.on_commit(lambda: done.append("after"))

    with pytest.raises(InvalidationError):
        view()
    assert (committed(), done) == (20, ["before", "after"])
    with atomic(READ):  # the error is not raised twice
        pass


@each_delete
def test_a_delete_in_a_callback_skips_no_other_callback(site, delete, atomic):
    done = []

    def in_own_transaction():
        with atomic():
            delete("other")

    def view():
        with atomic():
            for callback in (lambda: delete("k"), in_own_transaction, lambda: done.append("mail")):
                transaction.on_commit(callback)

    site.goes_down()
    with pytest.raises(InvalidationError):
        view()
    assert done == ["mail"]


@each_delete
def test_a_callback_that_is_the_first_to_use_a_cache_skips_no_other(site, delete, atomic, monkeypatch):
    """Its commit has begun without the hooks."""
    monkeypatch.setattr(BaseDatabaseWrapper, "set_autocommit", BaseDatabaseWrapper.set_autocommit.__wrapped__)
    done = []

    def view():
        with atomic():
            for callback in (lambda: delete("k"), lambda: delete("other"), lambda: done.append("mail")):
                transaction.on_commit(callback)

    site.goes_down()
    with pytest.raises(InvalidationError):
        view()
    assert done == ["mail"]


@pytest.mark.parametrize("fails", ["at once", "at the commit"])
@pytest.mark.parametrize("delete", [None, True, "Cached"], indirect=True)
def test_a_transaction_that_began_before_the_first_cache_commits(site, delete, atomic, committed, fails):  # noqa: F811
    def view():
        with atomic():
            django_db._open.clear()
            transactions.leave()
            site.backend.is_down = fails == "at once"
            delete("k")
            site.backend.is_down = True

    with pytest.raises(InvalidationError):
        view()
    assert committed() == 20


@each_delete
def test_the_commit_of_one_database_does_not_roll_back_another(site, delete, atomic, committed):  # noqa: F811
    def view():
        with atomic(), transaction.atomic("other"):
            delete("k")

    site.goes_down()
    with pytest.raises(InvalidationError):
        view()
    assert committed() == 20


@each_delete
def test_a_commit_without_autocommit_raises_once(site, delete, run, committed):  # noqa: F811
    site.goes_down()
    transaction.set_autocommit(False)
    run("UPDATE product SET price = 30")
    delete("k")
    with pytest.raises(InvalidationError):
        transaction.commit()
    transaction.set_autocommit(True)
    assert committed() == 30


@each_delete
def test_a_rollback_keeps_its_own_error_and_logs_the_delete(site, delete, atomic, caplog):
    def view():
        with atomic():
            delete("k")
            raise KeyError

    site.goes_down()
    with pytest.raises(KeyError):
        view()
    assert "may still be cached" in caplog.text


@each_delete
def test_nothing_is_raised_if_the_cluster_is_back_at_the_commit(site, delete, atomic):
    site.goes_down()
    with atomic():
        delete("k")
        site.returns()


@pytest.mark.parametrize("follows", [None, True, False])
def test_an_async_delete_waits_for_the_commit_too(site, atomic, committed, follows):  # noqa: F811
    cache = site.cache({"FOLLOW_TRANSACTIONS": follows})
    site.goes_down()
    with pytest.raises(InvalidationError), atomic():
        async_to_sync(cache.adelete)("k")
    assert committed() == 20


@pytest.mark.parametrize("follows", [None, True, False])
def test_a_store_that_fails_does_not_fail_the_commit(site, atomic, follows):
    cache = site.cache({"FOLLOW_TRANSACTIONS": follows})
    site.goes_down()
    with atomic():
        cache.set("set", 1)
        cache.set("large", bytes(17 << 20))
        cache.get_or_set("loaded", int)


# ---- counters ----


@pytest.mark.parametrize("lasts", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
def test_the_usual_fallback_does_not_restart_a_counter(site, cache, is_async, lasts):
    """Whether the outage ends before the fallback or after it."""

    def count():
        try:
            cache.incr("hits")
        except ValueError:
            lasts or elsewhere(site.returns)
            cache.set("hits", 1)

    async def acount():
        try:
            await cache.adecr("hits")
        except ValueError:
            lasts or elsewhere(site.returns)
            await cache.aset("hits", 1)

    cache.set("hits", 5)
    site.goes_down()
    asyncio.run(acount()) if is_async else count()
    site.returns()
    assert cache.get("hits") == 5

    cache.delete("hits")
    count()
    assert cache.get("hits") == 1


def test_an_outage_is_told_from_a_missing_counter(site, cache):
    with pytest.raises(ValueError, match="not found") as missing:
        cache.incr("hits")
    site.goes_down()
    with pytest.raises(CounterUnavailableError, match="does not answer") as down:
        cache.incr("hits", 0.5)

    assert not isinstance(missing.value, HoldfastError)
    assert isinstance(copy.deepcopy(down.value), HoldfastError)  # it is rebuilt as in unpickling


def test_a_throttle_keeps_its_history_through_an_outage(site, cache):
    cache.set("throttle_anon_1", [1.0, 2.0])
    site.goes_down()
    cache.set("throttle_anon_1", [3.0, *cache.get("throttle_anon_1", [])])
    site.returns()
    assert cache.get("throttle_anon_1") == [1.0, 2.0]


# ---- logs ----

MARK = "s3cr" + "3t"  # tracebacks show source lines


class Unreadable:
    def __reduce__(self):
        return int, (MARK,)


def failing():
    raise OSError(MARK)


def calls_with(cache, key):
    lock = cache.lock(key, timeout=5)
    yield from (
        lambda name=name: getattr(cache, name)(key) for name in ("get", "ttl", "incr", "incr_version")
    )
    for value in (MARK, Unreadable(), MARK * (3 << 20)):
        yield from (
            lambda name=name, value=value: getattr(cache, name)(key, value) for name in ("add", "set")
        )
        yield lambda: cache.get(key)
    yield from (lock.release, lock.reacquire, lambda: cache.lock(key, blocking=False).__enter__())
    for name in ("touch", "keys", "delete", "delete_pattern"):
        yield lambda name=name: getattr(cache, name)(key)
    yield lambda: cache.get_or_set(key, lambda: MARK)


@pytest.mark.slow
@pytest.mark.parametrize(
    "start", ["", "a b ", "x" * 300, "throttle_", "django.contrib.sessions.cache"], ids=len
)
def test_no_log_warning_or_error_shows_a_key_or_a_value(site, atomic, caplog, start):
    cache, key, texts = site.cache({"STALE_FOR": 100}), start + MARK, []
    caplog.set_level(logging.DEBUG, "holdfast")

    def fail_all():
        for call in calls_with(cache, key):
            for block in (contextlib.nullcontext(), atomic(), atomic(commits=False)):
                try:
                    with block:
                        call()
                except Exception as error:  # noqa: BLE001 - a framework would log it
                    texts.extend(traceback.format_exception(error))

    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        cache.get_or_set(key + "stale", str, 1)
        site.client.advance(2000)
        with contextlib.suppress(OSError):
            cache.get_or_set(key + "stale", failing, 1)
        site.returns()
        fail_all()
        site.client.fail_next("get", Reason.NO_QUORUM, times=2)
        site.backend.is_down = True
        fail_all()
        site.returns()

    text = "\n".join([caplog.text, *texts, *(str(each.message) for each in warned)])
    assert "does not answer for django" in caplog.text
    assert [line for line in text.splitlines() if MARK in line] == []
