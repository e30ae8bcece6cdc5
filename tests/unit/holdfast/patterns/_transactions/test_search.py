"""Connections of plain drivers are found where programs keep them."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import dataclasses
import functools
import sqlite3
import sys
import threading
import types

import aiosqlite
import flask
import peewee
import pytest
from django.utils.functional import SimpleLazyObject
from holdfast.patterns import Cached
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._transactions import records
from holdfast.testing import FakeClient
from starlette.requests import Request
from werkzeug.local import LocalProxy

from tests.unit.holdfast.patterns._transactions.probes import in_loop, look

WRITE = "UPDATE product SET price = 20"
DB = None


@pytest.fixture
def db(path):
    with contextlib.closing(sqlite3.connect(path)) as made:
        yield made


def get_db():
    return DB


@dataclasses.dataclass(slots=True)
class Repository:
    connection: object

    def read(self):
        return self.connection


@dataclasses.dataclass
class Service:
    repository: Repository

    @property
    def products(self):
        return self.repository

    def price(self):
        return self.products.read()


def places(db):
    """Functions with their arguments."""
    local, variable, module = threading.local(), contextvars.ContextVar("db"), types.ModuleType("database")
    request, state = Request({"type": "http"}), {"db": db}
    local.db = module.db = request.state.db = db
    variable.set(db)
    return {
        "argument": (id, db),
        "cursor": (id, db.cursor()),
        "attribute": (id, types.SimpleNamespace(any=db)),
        "closure": (lambda: db,),
        "default": (lambda given=db: given,),
        "partial": (functools.partial(id, db),),
        "global of a helper": (lambda: get_db().cursor(),),
        "decorated": (functools.cache(get_db),),
        "module": (lambda: module.db,),
        "dict": (lambda: state["db"],),
        "thread": (lambda: local.db,),
        "context": (lambda: variable.get().cursor(),),
        "self": (Service.price, Service(Repository(db))),
        "bound method": (Service(Repository(db)).price,),
        "request": (lambda given: given.state.db, request),
    }


def test_an_open_transaction_counts_as_written_wherever_its_connection_is(db, monkeypatch, caplog):
    """The log says once what to do."""
    monkeypatch.setattr(sys.modules[__name__], "DB", db)
    records.warn_once.cache_clear()

    def written():
        return [name for name, (load, *given) in places(db).items() if look(*given, load=load).has_written]

    assert written() == []
    db.execute("BEGIN")
    assert written() == list(places(db))
    assert not look().has_written
    assert caplog.text.count("use autocommit") == 1


def test_the_connection_of_a_flask_request_is_found(db):
    """It is behind a proxy."""
    db.execute(WRITE)
    with flask.Flask(__name__).app_context():
        flask.g.db = db
        assert look().has_written


def test_a_load_may_begin_a_transaction_but_not_leave_a_write_in_it(db):
    """A closed connection has none."""
    assert not look(load=lambda: db.execute("BEGIN")).has_written
    db.rollback()
    assert look(load=lambda: db.execute(WRITE)).has_written
    db.close()
    assert (look(db).has_written, look(db).is_in_arguments) == (False, True)


def test_an_outer_function_shares_what_an_inner_one_finds(db):
    """Its result holds the inner one's."""
    db.execute(WRITE)
    with transactions.view() as outer:
        look(db)
    assert outer.has_written


def test_lazy_objects_are_not_evaluated(db):
    """Neither do they end the search."""
    evaluated = []
    lazy = [kind(lambda: evaluated.append(1)) for kind in (SimpleLazyObject, LocalProxy)]
    db.execute(WRITE)
    holder = types.SimpleNamespace(inner=types.SimpleNamespace(db=db))
    assert look(*lazy, holder, load=lambda *given: given[-1].inner.db).has_written
    assert evaluated == []


@in_loop
async def test_aiosqlite_transactions_are_detected(path):
    """Its connection belongs to another thread."""
    async with aiosqlite.connect(path) as db:
        assert not look(db).has_written
        cursor = await db.execute(WRITE)
        assert look(db).has_written
        assert look(cursor).has_written


def test_peewee_transactions_are_detected_through_models(path):
    """The function names neither the database nor its connection."""
    db = peewee.SqliteDatabase(path)
    product = type("Product", (peewee.Model,), {"price": peewee.IntegerField()})
    product.bind(db)
    with db.connection_context():
        assert not look(load=lambda: product.get().price).has_written
        with db.atomic():
            assert look(load=lambda: product.get().price).has_written
            assert look(product()).has_written


def test_a_connection_in_the_context_is_the_callers_own(db):
    """A refresh would use it while the request goes on. One of the whole program is not."""
    variable = contextvars.ContextVar("db")
    assert not look(load=lambda: db).is_in_arguments
    token = variable.set(db)
    assert look(load=lambda: variable.get().cursor()).is_in_arguments
    assert not look().is_in_arguments
    variable.reset(token)
    with flask.Flask(__name__).app_context():
        flask.g.db = db
        assert look().is_in_arguments


@in_loop
async def test_get_many_loads_in_turn_through_one_connection(db):
    """Async drivers and sessions refuse a second query at a time."""
    tasks = set()

    async def load(key):
        tasks.add(asyncio.current_task())
        return db.execute("SELECT ?", [key]).fetchone()[0]

    cache = Cached(FakeClient(), prefix="p/", ttl=60, load=load, cache_timeout=30)
    assert await cache.get_many([1, 2, 3]) == [1, 2, 3]
    assert tasks == {asyncio.current_task()}
