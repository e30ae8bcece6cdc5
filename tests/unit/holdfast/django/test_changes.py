"""The backend inside Django's transactions, on SQLite, with FOLLOW_TRANSACTIONS on."""

from __future__ import annotations

import pytest
from holdfast.django import _changes

from tests.unit.holdfast.django_database import READ, WRITE, elsewhere
from tests.unit.holdfast.patterns._transactions.conftest import path  # noqa: F401


@pytest.fixture
def cache(site):
    return site.cache({"FOLLOW_TRANSACTIONS": True})


@pytest.mark.parametrize(("commits", "price"), [(True, 21), (False, 10)])
def test_a_set_is_private_until_the_commit(cache, atomic, commits, price):
    """The transaction reads it back by every method."""
    cache.set("price", 10)
    with atomic(commits=commits):
        cache.set("price", 20)
        assert (cache.incr("price"), cache.touch("price", 500), cache.add("price", 0)) == (21, True, False)
        assert (cache.get("price"), cache.get_many(["price"]), cache.ttl("price") > 300) == (
            21,
            {"price": 21},
            True,
        )
        assert elsewhere(cache.get, "price") == 10
    assert cache.get("price") == price


@pytest.mark.parametrize("exists", [False, True])
def test_a_delete_by_another_wins_over_a_private_set(cache, atomic, exists):
    """The other transaction may be the later one."""
    if exists:
        cache.set("price", 10)
    with atomic():
        cache.set("price", 20)
        elsewhere(cache.delete, "price")
    assert "price" not in cache


def test_a_set_that_a_savepoint_has_undone_is_not_stored(cache, atomic):
    """Later ones are."""
    with atomic():
        with atomic(commits=False):
            cache.set("undone", 20)
        cache.set("later", 30)
    assert cache.get_many(["undone", "later"]) == {"later": 30}


@pytest.mark.parametrize("drop", [lambda cache: cache.delete("price"), lambda cache: cache.clear()])
def test_a_delete_is_repeated_at_the_commit(cache, atomic, drop):
    """Another request has cached the old row meanwhile. A later `set` of the transaction stays."""
    with atomic():
        drop(cache)
        elsewhere(cache.set, "price", 10)
        cache.set("later", 1)
    assert cache.get_many(["price", "later"]) == {"later": 1}


def test_locks_counters_and_throttles_take_effect_at_once(cache, atomic):
    """The commit does not release the lock of its next holder."""
    with atomic():
        assert cache.add("lock", "mine")
        assert not elsewhere(cache.add, "lock", "theirs")
        cache.delete("lock")
        assert elsewhere(cache.add, "lock", "theirs")
    with atomic(commits=False):
        for key, default in (("plain", 0), ("called", int)):
            cache.get_or_set(key, default)
            cache.incr(key)
        cache.set("throttle_anon_1", 1)
    assert [*map(cache.get, ["lock", "plain", "called", "throttle_anon_1"])] == ["theirs", 1, 1, 1]


@pytest.mark.parametrize("statement", [READ, WRITE])
def test_get_or_set_shares_no_row_that_may_be_outdated_or_uncommitted(cache, atomic, statement):
    """The transaction itself loads it once."""
    with atomic(statement):
        assert cache.get_or_set("price", lambda: 20) == 20
        assert cache.get_or_set("price", pytest.fail) == 20
        assert elsewhere(cache.get, "price") is None
    assert "price" not in cache


def test_what_a_transaction_cannot_hold_is_deleted(cache, atomic, monkeypatch):
    """No old value stays."""
    monkeypatch.setattr(_changes, "HELD_BYTES_MAX", 10)
    cache.set("page", "old")
    with atomic():
        cache.set("page", "new" * 10)
    assert "page" not in cache


def test_an_alias_can_ignore_transactions(site, atomic):
    """For the progress of a long one."""
    cache = site.cache({"FOLLOW_TRANSACTIONS": False})
    with atomic():
        cache.set("progress", 50)
        assert elsewhere(cache.get, "progress") == 50


@pytest.mark.parametrize("drop", [lambda cache: cache.delete("price"), lambda cache: cache.clear()])
@pytest.mark.parametrize(("statement", "price"), [(READ, 10), (WRITE, None)])
def test_a_set_between_a_delete_and_a_write_does_not_stay(cache, atomic, run, drop, statement, price):
    """It has the old row. Without a write it stays, as with other backends."""
    with atomic(READ):
        drop(cache)
        cache.set("price", 10)
        run(statement)
        assert cache.get("price") == 10
    assert cache.get("price") == price


def test_persist_in_a_transaction_tells_whether_it_removed_a_timeout(cache, atomic):
    with atomic(commits=True):
        cache.set("price", 20, 60)
        assert (cache.persist("price"), cache.persist("price")) == (True, False)
