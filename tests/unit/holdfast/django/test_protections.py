"""The backend inside Django's transactions with its default options, on SQLite."""

from __future__ import annotations

import asyncio
import subprocess
import sys

import pytest
from asgiref.sync import async_to_sync
from django.utils.asyncio import async_unsafe

from tests.unit.holdfast.django_database import READ, WRITE, elsewhere
from tests.unit.holdfast.patterns._transactions.conftest import path  # noqa: F401


@pytest.mark.parametrize(("statement", "loaded"), [(READ, 4), (WRITE, None)])
def test_values_are_stored_at_once_and_a_rollback_removes_only_rows(cache, atomic, statement, loaded):
    """A row is what a function has loaded after a write. A counter that it has begun stays."""
    keys = ["set", "add", "value", "loaded", "counter"]
    with atomic(statement, commits=False):
        cache.set("set", 1)
        cache.add("add", 2)
        cache.get_or_set("value", 3)
        async_to_sync(cache.aget_or_set)("loaded", lambda: 4)
        cache.get_or_set("counter", int)
        cache.incr("counter", 5)
        assert [elsewhere(cache.get, key) for key in keys] == [1, 2, 3, 4, 5]
    assert [*map(cache.get, keys)] == [1, 2, 3, loaded, 5]


def test_a_savepoint_removes_what_was_loaded_since(cache, atomic, run):
    """Also if the function itself has made the first write."""
    with atomic(READ):
        with atomic(READ, commits=False):
            cache.get_or_set("created", lambda: run(WRITE))
        cache.get_or_set("before", int)
        with atomic(commits=False), atomic():
            cache.get_or_set("inside", int)
        assert cache.keys("*") == ["before"]
    assert cache.keys("*") == ["before"]


@pytest.mark.parametrize("drop", [("delete_many", ["price", "code"]), ("delete_pattern", "*e"), ("clear",)])
def test_a_delete_is_repeated_unless_the_transaction_has_stored_the_key_again(cache, atomic, drop):
    """Another request has cached the old row meanwhile."""
    with atomic():
        getattr(cache, drop[0])(*drop[1:])
        elsewhere(cache.set, "price", 10)
        cache.set("code", 1234)
    assert cache.get_many(["price", "code"]) == {"code": 1234}


@pytest.mark.parametrize("follows", [None, True, False])
def test_get_or_set_returns_the_value_that_has_won(site, follows):
    """So all callers agree on one token."""
    cache = site.cache({"FOLLOW_TRANSACTIONS": follows})
    assert cache.get_or_set("token", lambda: elsewhere(cache.add, "token", "theirs")) == "theirs"


class Query:
    @async_unsafe
    def __reduce__(self):
        return list, (["row"],)


def test_async_methods_pickle_outside_the_event_loop(cache):
    """Pickling a QuerySet runs its query."""

    async def store():
        await cache.aset("a", Query())
        await cache.aadd("b", Query())
        await cache.aset_many({"c": Query()})
        await cache.aget_or_set("d", Query)
        await cache.aget_or_set("e", Query())

    asyncio.run(store())
    assert cache.get_many("abcde") == {key: ["row"] for key in "abcde"}


@pytest.mark.slow
def test_django_is_not_patched_if_follow_transactions_is_false():
    """Hooks stay for good, so this needs a new process."""
    program = """
from django.conf import settings
from django.db.backends.utils import CursorWrapper
from holdfast.django import HoldfastCache
from holdfast.testing import FakeBlockingClient
settings.configure()
before = CursorWrapper.execute
for follows in (False, None):
    cache = HoldfastCache("", {"OPTIONS": {"CLIENT": FakeBlockingClient(), "FOLLOW_TRANSACTIONS": follows}})
    cache.get_or_set("k", int), cache.delete("k")
    assert (CursorWrapper.execute is before) == (follows is False)
"""
    subprocess.run([sys.executable, "-c", program], check=True)
