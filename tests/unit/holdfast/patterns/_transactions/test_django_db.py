"""Connections of Django, on SQLite."""

from __future__ import annotations

import contextlib
import math

import pytest
from asgiref.sync import sync_to_async
from django.db import OperationalError, transaction
from django.db.backends.utils import CursorWrapper
from django.utils.connection import ConnectionProxy
from holdfast._shared.system import elapsed_ms
from holdfast.patterns import BlockingCached, cached
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._transactions import django_db
from holdfast.testing import FakeBlockingClient, FakeClient

from tests.unit.holdfast.django_database import READ, WRITE
from tests.unit.holdfast.patterns._transactions.probes import in_loop, invalidate, look


def test_atomic_counts_from_its_first_query_to_its_end(run):
    """Outside of it, a write is committed at once."""
    run(WRITE)
    with transaction.atomic():
        assert (look().since_ms, look().has_written) == (math.inf, False)
        before = elapsed_ms()
        run(READ)
        assert before <= look().since_ms <= elapsed_ms()
        assert not look().has_written
        run(WRITE)
        assert look().has_written
    assert (look().since_ms, look().has_written) == (math.inf, False)


def test_an_invalidation_is_repeated_after_the_commit(run, connections, committed):
    """Also if it came first, in a savepoint that was rolled back. Django's own lists are untouched."""
    with transaction.atomic():
        with contextlib.suppress(KeyError), transaction.atomic():
            repeated = invalidate(committed)
            raise KeyError
        run(WRITE)
        assert transactions.invalidated(b"key")
        assert connections["default"].run_on_commit == connections["default"].execute_wrappers == []
    assert (repeated, transactions.invalidated(b"key")) == ([20], False)


@pytest.mark.parametrize("end", ["rollback", "close"])
def test_a_transaction_that_fails_leaves_nothing(run, connections, end):
    """The next one is not affected."""
    with transaction.atomic():
        run(WRITE)
        repeated = invalidate()
        transaction.set_rollback(True) if end == "rollback" else connections["default"].close()
    with transaction.atomic():
        run(READ)
        assert (look().has_written, transactions.invalidated(b"key")) == (False, False)
    assert repeated == []


def test_a_commit_that_raises_invalidates(run, connections, committed, monkeypatch):
    """Its answer may have been lost."""

    def lose_answer():
        connections["default"].connection.commit()
        raise OperationalError

    monkeypatch.setattr(connections["default"], "_commit", lose_answer)
    with contextlib.suppress(OperationalError), transaction.atomic():
        run(WRITE)
        repeated = invalidate(committed)
    assert (repeated, look().has_written) == ([20], False)


def test_each_database_repeats_the_invalidation(run, committed):
    """Any of them may hold the row."""
    with transaction.atomic("other"):
        with transaction.atomic():
            repeated = invalidate(committed)
        run(WRITE, "other")
        assert look().has_written
    assert repeated == [10, 20]


def test_with_autocommit_off_each_commit_begins_the_next_transaction(run, committed):
    """There, the end of `atomic` is no commit."""
    transaction.set_autocommit(False)
    with transaction.atomic():
        run(WRITE)
        repeated = invalidate(committed)
    assert (repeated, look().has_written) == ([], True)
    transaction.commit()
    run(READ)
    assert (repeated, look().has_written) == ([20], False)
    assert look().since_ms < math.inf


def test_a_transaction_by_statements_is_followed(run, committed):
    """Django itself knows nothing of it."""
    run("BEGIN")
    run(WRITE)
    repeated = invalidate(committed)
    assert look().has_written
    run("COMMIT")
    assert (repeated, look().has_written) == ([20], False)


def test_a_transaction_from_before_the_hooks_counts_as_written(run, connections):
    """An invalidation in it is repeated all the same."""
    with transaction.atomic():
        del django_db._open[connections["default"]]
        transactions.leave()
        repeated = invalidate()
        assert look(READ, load=run).has_written
    assert repeated == ["repeated"]


@in_loop
async def test_a_view_sees_the_thread_of_sync_to_async(run, connections):
    """`end_thread` closes the connections of that thread."""

    def load():
        with transaction.atomic():
            run(WRITE)
            transaction.set_rollback(True)
        transactions.end_thread()
        return connections["default"].connection

    with transactions.view() as seen:
        assert await sync_to_async(load, thread_sensitive=False)() is None
    assert seen.has_written


@pytest.mark.parametrize(
    ("statement", "has_tenant"),
    [
        ("SET search_path = acme", True),
        ("set session schema 'acme'", True),
        ("SET app.tenant TO 7", True),
        ("SELECT set_config('app.tenant', '7', false)", True),
        ("USE acme", True),
        ("SET TIME ZONE 'UTC'", False),
        ("UPDATE product SET product.price = 1", False),
    ],
)
def test_a_connection_that_has_chosen_a_tenant_is_the_callers_own(connections, run, statement, has_tenant):
    """A refresh would get a new one, and read the rows of another tenant."""
    with connections["default"].execute_wrapper(lambda *_: None):  # SQLite knows none of them
        run(statement)
    assert look().is_in_arguments == has_tenant


def test_a_django_tenants_connection_belongs_to_its_caller(connections):
    """It chooses its schema only with the next query."""
    connections["default"].schema_name = "acme"
    assert look().is_in_arguments


@in_loop
async def test_each_tenant_has_its_own_cached_value_and_an_invalidation_reaches_all(connections, monkeypatch):
    monkeypatch.setattr(type(connections["default"]), "schema_name", "public", raising=False)
    loads = []

    @cached(FakeClient(), ttl=60, prefix="name/")
    async def name():
        loads.append(await sync_to_async(lambda: connections["default"].schema_name)())
        return loads[-1]

    async def as_tenant(schema):
        await sync_to_async(lambda: setattr(connections["default"], "schema_name", schema))()
        return await name()

    assert [await as_tenant(schema) for schema in "abab"] == [*"abab"]
    await name.invalidate()
    assert (await as_tenant("a"), loads) == ("a", [*"aba"])


def test_a_timeout_does_not_take_a_load_or_a_store_away_from_its_tenant(connections):
    connections["default"].schema_name, stored_in = "acme", []
    schema = lambda *_: getattr(connections["default"], "schema_name", "public")
    with FakeBlockingClient() as client:
        cache = BlockingCached(
            client,
            prefix="t/",
            ttl=60,
            load=schema,
            store=lambda *_: stored_in.append(schema()),
            load_timeout=5,
        )
        cache.write(1, "row")
        assert (cache.get(1), stored_in) == ("acme", ["acme"])


def test_a_cursor_made_with_the_proxy_of_a_connection_is_followed(connections):
    """`django.db.connection` is such a proxy, and cannot be hashed."""
    proxy = ConnectionProxy(connections, "default")
    with transaction.atomic(), CursorWrapper(proxy.connection.cursor(), proxy) as cursor:
        cursor.execute(WRITE)
        assert look(cursor).has_written
    assert not look(cursor).has_written
