"""Caches inside transactions of PostgreSQL and SQLite, with default options. The cluster is the fake."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import importlib
import threading
import types

import pg8000.dbapi
import pytest
import sqlalchemy as sql
from holdfast.patterns import BlockingCached, cached
from holdfast.testing import FakeBlockingClient
from sqlalchemy import orm

from examples.settings_service import postgres

pytestmark = pytest.mark.slow

READ, WRITE = sql.text("SELECT price FROM product"), sql.text("UPDATE product SET price = 20")


@pytest.fixture(scope="module")
def server():
    if not postgres.IS_INSTALLED:
        pytest.skip("PostgreSQL is not installed, so only SQLite is tested: apt-get install postgresql")
    with postgres.Postgres() as started:
        yield started


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.slow)])
def engine(request, tmp_path):
    """Each transaction reads from one snapshot."""
    if request.param == "postgresql":
        made = sql.create_engine(request.getfixturevalue("server").url, isolation_level="REPEATABLE READ")
    else:
        made = sql.create_engine(f"sqlite:///{tmp_path}/db", connect_args={"isolation_level": None})
        sql.event.listen(made, "connect", lambda driver, _: driver.execute("PRAGMA journal_mode=WAL"))
        sql.event.listen(made, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    with made.begin() as connection:
        connection.exec_driver_sql("DROP TABLE IF EXISTS product")
        connection.exec_driver_sql("CREATE TABLE product AS SELECT 10 AS price")
    yield made
    made.dispose()


@pytest.fixture
def client():
    with FakeBlockingClient() as made:
        yield made


@pytest.fixture(params=["decorator", "object"])
def shop(request, engine, client):
    """`request` runs a function as another request, with a session of its own."""
    current, loads = contextvars.ContextVar("session"), []

    def load(product):
        loads.append(product)
        return current.get().scalar(READ)

    def serve(function):
        with orm.Session(engine) as session:
            current.set(session)
            return function(session)

    if request.param == "decorator":
        get = cache = cached(client, ttl=300, prefix="price/")(load)
    else:
        cache = BlockingCached(client, ttl=300, prefix="price/", load=load)
        get = cache.get
    return types.SimpleNamespace(
        price=lambda _=None: get(1),
        invalidate=lambda: cache.invalidate(1),
        request=lambda function: contextvars.Context().run(serve, function),
        loads=loads,
    )


def test_a_row_that_is_rolled_back_is_served_to_nobody_else(shop):
    """The writer itself reads it."""

    def write(session):
        session.execute(WRITE)
        return shop.price(), shop.request(shop.price)

    assert shop.request(write) == (20, 10)
    assert shop.request(shop.price) == 10


def test_a_snapshot_from_before_an_invalidation_is_not_stored(shop):
    """However often its transaction asks."""

    def write(session):
        session.execute(WRITE)
        session.commit()
        shop.invalidate()

    def read_late(session):
        session.execute(READ)
        shop.request(write)
        return shop.price(), shop.price()

    assert shop.request(read_late) == (10, 10)
    assert shop.request(shop.price) == 20


def test_an_invalidation_before_the_commit_wins_over_a_reader_in_between(shop):
    """The writer does not get what that reader has stored."""

    def write(session):
        session.execute(WRITE)
        shop.invalidate()
        seen = shop.request(shop.price), shop.price()
        session.commit()
        return seen

    assert shop.request(write) == (10, 20)
    assert shop.request(shop.price) == 20


def test_requests_that_query_first_are_cached(shop):
    """It costs one more load."""

    def view(session):
        session.execute(sql.text("SELECT 'the user'"))
        return shop.price()

    assert [shop.request(view) for _ in range(5)] == [10] * 5
    assert len(shop.loads) <= 2


def test_a_connection_of_a_plain_driver_is_cached_only_outside_transactions(engine, client):
    """The function has it in its closure."""
    with engine.connect() as pooled:
        connection, loads = pooled.connection.driver_connection, []

        @cached(client, ttl=300, prefix="price/")
        def price():
            loads.append(1)
            return connection.execute(READ.text).fetchone()[0]

        if engine.name == "sqlite":
            connection.execute("BEGIN")
        connection.execute(WRITE.text)
        assert price() == 20
        connection.rollback()
        assert (price(), price(), len(loads)) == (10, 10, 2)


@pytest.mark.parametrize("place", ["argument", "closure"])
def test_a_session_of_the_caller_is_not_used_in_the_background(client, place):
    """With it, a stale value counts as missing."""
    threads = []

    def load(_):
        threads.append(threading.current_thread())
        return len(threads)

    options = {"prefix": "price/", "ttl": 10, "stale_for": 600}
    function, cache = cached(client, key=lambda _: 1, **options)(load), BlockingCached(client, **options)
    for expected in (1, 2):
        with orm.Session() as session:
            by_closure = functools.partial(cache.get_or_set, 1, lambda: load(session))
            assert (function(session) if place == "argument" else by_closure()) == expected
        client.advance(20_000)
    assert set(threads) == {threading.current_thread()}


def test_an_uncommitted_row_of_pg8000_is_not_stored(server, client):
    """Its state is read from a private attribute."""
    place = sql.make_url(server.url).query
    socket = f"{place['host']}/.s.PGSQL.{place['port']}"
    with pg8000.dbapi.connect("example", database="postgres", unix_sock=socket) as db:
        cursor = db.cursor()
        cursor.execute("CREATE TEMPORARY TABLE stock AS SELECT 10 AS amount")
        db.commit()

        @cached(client, ttl=300, prefix="stock/")
        def amount():
            cursor.execute("SELECT amount FROM stock")
            return cursor.fetchone()[0]

        cursor.execute("UPDATE stock SET amount = 20")
        assert amount() == 20
        db.rollback()
        assert (amount(), amount(), amount.counts["cluster"]) == (10, 10, 1)


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
@pytest.mark.parametrize(
    ("before", "is_stored"),
    [
        ("SELECT 1", True),
        ("INSERT INTO written VALUES (1)", False),
        ("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", False),
    ],
)
def test_a_plain_connection_that_only_reads_fills_the_cache(server, client, driver, before, is_stored):
    """Without autocommit it stays in a transaction after any read. That transaction goes on."""
    url = server.url.replace("+psycopg", "")
    with contextlib.closing(importlib.import_module(driver).connect(url)) as connection:
        cursor = connection.cursor()
        cursor.execute("CREATE TEMPORARY TABLE written (id int)")
        connection.commit()

        @cached(client, ttl=300, prefix="plain/", cache_timeout=30)
        def count():
            cursor.execute("SELECT count(*) FROM written")
            return cursor.fetchone()[0]

        cursor.execute(before)
        assert count() == count() == before.startswith("INSERT")
        assert count.counts["loads"] == (1 if is_stored else 2)
        assert connection.info.transaction_status == 2
