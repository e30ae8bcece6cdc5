"""Sessions and connections of SQLAlchemy, on SQLite."""

from __future__ import annotations

import asyncio
import contextvars
import gc
import math
import threading
import weakref

import pytest
from holdfast._shared.system import elapsed_ms
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._transactions import records, sqlalchemy_core
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from tests.unit.holdfast.patterns._transactions.probes import in_loop, invalidate, look
from tests.unit.holdfast.patterns._transactions.products import READ, WRITE, Product


@pytest.fixture(params=["session", "connection"])
def db(request, engine):
    with orm.Session(engine) if request.param == "session" else engine.connect() as made:
        yield made


def elsewhere(function, *arguments):
    """Runs it as FastAPI runs a plain dependency."""
    return contextvars.copy_context().run(function, *arguments)


@pytest.mark.parametrize("end", ["commit", "rollback", "close"])
def test_a_transaction_counts_from_its_first_statement_to_its_end(db, end):
    """It has written from its first write."""
    db.begin()
    assert look().since_ms == math.inf
    before = elapsed_ms()
    db.execute(READ)
    after = elapsed_ms()
    assert not look().has_written
    db.execute(WRITE)
    assert before <= look().since_ms <= after
    assert look().has_written
    getattr(db, end)()
    assert (look().since_ms, look().has_written) == (math.inf, False)


def test_a_transaction_of_another_context_is_found_by_argument_or_by_use(db):
    """It does not count for callers that have nothing to do with it."""
    elsewhere(db.execute, WRITE)
    assert not look().has_written
    assert (look(db).has_written, look(db).is_in_arguments) == (True, True)
    with transactions.view() as seen:
        elsewhere(db.execute, READ)
    assert seen.has_written


@pytest.mark.parametrize("end", ["commit", "rollback", "savepoint"])
def test_a_load_that_writes_is_good_only_if_all_of_it_was_committed(db, end):
    """What it has read before a rollback may be in its result."""
    with transactions.view() as seen:
        savepoint = db.begin_nested()
        db.execute(WRITE)
        if end == "savepoint":
            savepoint.rollback()
        db.rollback() if end == "rollback" else db.commit()
    assert seen.has_written == (end != "commit")


def test_an_invalidation_is_repeated_once_after_the_commit(db, committed):
    """Until then the caller bypasses the key. A savepoint is not the end."""
    db.begin()
    repeated = invalidate(committed)
    db.execute(WRITE)
    db.begin_nested().rollback()
    db.begin_nested().commit()
    assert [transactions.invalidated(key) for key in (b"key", b"other")] == [True, False]
    assert not contextvars.Context().run(transactions.invalidated, b"key")
    db.commit()
    assert not transactions.invalidated(b"key")
    db.execute(WRITE)
    db.commit()
    assert repeated == [20]


def test_a_rollback_drops_the_invalidation(db):
    """The next transaction knows nothing of it."""
    db.execute(WRITE)
    repeated = invalidate()
    db.rollback()
    db.execute(WRITE)
    assert not transactions.invalidated(b"key")
    db.commit()
    assert repeated == []


def test_a_commit_that_raises_invalidates(db, engine, committed, monkeypatch):
    """Its answer may have been lost. An invalidation that raises does not hide its error."""

    def lose_answer(connection):
        connection.commit()
        raise TimeoutError

    monkeypatch.setattr(engine.dialect, "do_commit", lose_answer)
    db.execute(WRITE)
    invalidate(lambda: 1 / 0)
    repeated = invalidate(committed)
    with pytest.raises(TimeoutError):
        db.commit()
    assert repeated == [20]


def test_a_transaction_that_the_caller_uses_later_gets_the_invalidation(engine, committed):
    """A dependency has loaded the object; the endpoint changes it, invalidates and commits."""
    with orm.Session(engine) as session:
        product = elsewhere(session.get, Product, 1)
        product.price = 20
        assert look(product).has_written
        repeated = invalidate(committed)
        session.commit()
    assert repeated == [20]


def test_a_session_in_the_arguments_carries_the_invalidation(db):
    """Write, invalidation, read and commit each have a context of their own."""
    elsewhere(db.execute, WRITE)
    repeated = elsewhere(invalidate, lambda: 1, db)
    assert transactions.invalidated(b"key", (None, db))
    elsewhere(db.commit)
    assert repeated == [1]


@pytest.mark.parametrize("level", ["SERIALIZABLE", "AUTOCOMMIT"])
def test_changes_that_are_not_flushed_count_as_written(engine, committed, level):
    """They are invalidated after the commit that flushes them."""
    with orm.Session(engine.execution_options(isolation_level=level)) as session:
        product = session.get(Product, 1)
        product.price = 20
        assert look().has_written
        repeated = invalidate(committed)
        session.commit()
    assert repeated == [20]


@pytest.mark.parametrize("expires", [True, False])
def test_objects_that_outlive_a_commit_keep_their_age(engine, expires):
    """`session.get` returns them without a statement."""
    with orm.Session(engine, expire_on_commit=expires) as session:
        product = session.get(Product, 1)
        session.commit()
        after = elapsed_ms()
        assert (look().since_ms >= after) == expires
        session.execute(READ)
        assert (look().since_ms >= after) == expires
        assert product.price == 10


def test_a_session_inside_a_transaction_does_not_end_it(engine, committed):
    """The connection's commit is the one that counts."""
    with engine.begin() as connection:
        with orm.Session(connection) as session:
            session.execute(WRITE)
            repeated = invalidate(committed)
            session.commit()
        assert look().has_written
    assert repeated == [20]


def test_autocommit_is_no_transaction_until_begin_is_sent(engine):
    """Such a connection may stay open for ever."""
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.execute(WRITE)
        invalidate()
        assert (look(connection).since_ms, look(connection).has_written) == (math.inf, False)
        assert not transactions.invalidated(b"key")
        connection.exec_driver_sql("BEGIN")
        connection.execute(WRITE)
        assert look().has_written


def test_a_transaction_from_before_the_hooks_counts_as_written(engine):
    """Its statements were not seen."""
    with engine.connect() as connection:
        elsewhere(connection.execute, READ)
        del sqlalchemy_core._open[connection]
        assert look(connection).has_written


def test_a_transaction_with_many_invalidations_bypasses_all_keys(db, monkeypatch, caplog):
    """Beyond the second limit they are dropped, with a warning."""
    monkeypatch.setattr(records, "COMPARED_MAX", 1)
    monkeypatch.setattr(records, "INVALIDATIONS_MAX", 2)
    records.warn_once.cache_clear()
    db.execute(WRITE)
    repeated = [invalidate() for _ in range(3)]
    assert transactions.invalidated(b"other")
    db.commit()
    assert [len(each) for each in repeated] == [1, 1, 0]
    assert "Commit more often" in caplog.text


def test_an_abandoned_session_is_freed(engine):
    """Then it no longer counts."""
    session = orm.Session(engine)
    session.execute(WRITE)
    invalidate()
    look(session)
    reference = weakref.ref(session)
    del session
    gc.collect()
    assert (reference(), look().has_written, transactions.invalidated(b"key")) == (None, False, False)
    assert engine.pool.checkedout() == 0


def test_a_thread_that_ends_closes_only_its_own_session(engine):
    """Otherwise `scoped_session` keeps a connection until the garbage collector runs."""
    scoped = orm.scoped_session(orm.sessionmaker(engine))

    def load(given):
        look(given, load=lambda session: (session.execute(READ), scoped.execute(READ)))
        transactions.end_thread()

    with orm.Session(engine) as session:
        thread = threading.Thread(target=load, args=(session,))
        thread.start()
        thread.join()
        assert (session.in_transaction(), engine.pool.checkedout()) == (True, 1)


@in_loop
async def test_an_async_commit_awaits_the_invalidation(path, committed):
    """Tasks beside the caller are not affected by its transaction."""
    engine, repeated = create_async_engine(f"sqlite+aiosqlite:///{path}"), []

    async def repeat():
        repeated.append(await asyncio.to_thread(committed))

    async def request():
        async with AsyncSession(engine) as session, session.begin():
            await session.execute(WRITE)
            transactions.repeat_at_commit(b"key".__eq__, lambda: asyncio.ensure_future(repeat()))
            assert look().has_written
            assert not beside.run(look).has_written
            assert beside.run(look, session).has_written
        assert repeated == [20]

    beside = contextvars.copy_context()
    try:
        await asyncio.create_task(request())
    finally:
        await engine.dispose()
