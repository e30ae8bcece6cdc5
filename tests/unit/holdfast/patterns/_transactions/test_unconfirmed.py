"""An unconfirmed invalidation is raised after the commit of SQLAlchemy."""

from __future__ import annotations

import contextlib
import sqlite3

import pytest
from holdfast.patterns import BlockingCached, Cached, InvalidationError, cached
from sqlalchemy import event, orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from tests.unit.holdfast.django.conftest import site  # noqa: F401 - a fixture
from tests.unit.holdfast.patterns._transactions.probes import in_loop
from tests.unit.holdfast.patterns._transactions.products import READ, WRITE, Product

# ruff: noqa: F811 - fixtures


@pytest.fixture
def prices(site):
    return BlockingCached(site.client, prefix="price/", ttl=60, store=lambda *_: None, cache_timeout=30)


@pytest.mark.parametrize("fails", ["at once", "at the commit"])
@pytest.mark.parametrize("name", ["before_flush", "after_flush", "after_commit"])
def test_a_session_commits_and_stays_usable(site, prices, engine, committed, name, fails):
    done = []
    with orm.Session(engine) as session:
        event.listen(session, name, lambda *_: prices.invalidate(1), once=True)
        event.listen(session, "after_commit", lambda _: done.append("mail"))
        event.listen(session, "after_flush_postexec", lambda *_: setattr(site.backend, "is_down", True))
        site.backend.is_down = fails == "at once"
        session.get(Product, 1).price = 20
        session.flush()
        with pytest.raises(InvalidationError):
            session.commit()
        assert (committed(), done) == (20, ["mail"])

        session.get(Product, 1).price = 30
        session.commit()
    assert committed() == 30


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("way", ["invalidate", "write", "write in a thread", "writing"])
@pytest.mark.parametrize("kind", ["session", "connection"])
def test_a_block_commits_before_it_raises(site, prices, engine, committed, kind, way):
    """Even if it invalidates before its first write, and inside a savepoint."""
    timed = BlockingCached(site.client, prefix="timed/", ttl=60, store=lambda *_: None, load_timeout=30)

    def request():
        with orm.sessionmaker(engine).begin() if kind == "session" else engine.begin() as db:
            with db.begin_nested(), prices.writing(1) if way == "writing" else contextlib.nullcontext():
                if way == "invalidate":
                    prices.invalidate(1)
                elif way != "writing":
                    (prices if way == "write" else timed).write(1, 20)
            db.execute(WRITE)

    site.goes_down()
    with pytest.raises(InvalidationError):
        request()
    assert committed() == 20


def test_reading_a_row_after_the_commit_does_not_hide_the_error(site, prices, engine):
    """It begins a transaction that will never commit."""
    site.goes_down()
    with orm.Session(engine) as session:
        row = session.get(Product, 1)
        row.price = 20
        session.commit()
        with pytest.raises(InvalidationError):
            prices.invalidate(row.id)


def test_a_rollback_keeps_its_own_error(site, prices, engine, caplog):
    def request():
        with engine.begin():
            prices.invalidate(1)
            raise KeyError

    site.goes_down()
    with pytest.raises(KeyError):
        request()
    assert "may still be cached" in caplog.text


@pytest.mark.parametrize("is_down_at_once", [True, False])
@in_loop
async def test_an_async_session_commits_and_stays_usable(site, path, committed, is_down_at_once):
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
    prices = Cached(site.client, prefix="price/", ttl=60, cache_timeout=30)

    async def request(session):
        async with session.begin():
            await session.execute(WRITE)
            site.backend.is_down = is_down_at_once
            await prices.invalidate(1)
            site.backend.is_down = True

    try:
        async with AsyncSession(engine) as session:
            with pytest.raises(InvalidationError):
                await request(session)
            assert (committed(), await session.scalar(READ)) == (20, 20)
    finally:
        await engine.dispose()


def test_an_open_transaction_of_a_driver_does_not_hide_the_error(site, path, committed):
    """Its commit cannot raise it. The transaction stays open, for the program to commit."""

    @cached(site.client, ttl=60, prefix="driver/", key=lambda db, number: number)
    def price(db, number):
        return db.execute("SELECT price FROM product WHERE id = ?", [number]).fetchone()

    site.goes_down()
    with contextlib.closing(sqlite3.connect(path)) as db:
        prices = BlockingCached(site.client, prefix="price/", ttl=60, load=lambda _: db.execute(READ.text))
        with db:
            db.execute(WRITE.text)
            with pytest.raises(InvalidationError):
                price.invalidate(db, 1)
            with pytest.raises(InvalidationError):
                prices.invalidate(1)
    assert committed() == 20
