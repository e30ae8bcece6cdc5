"""Tracks the transactions of all SQLAlchemy connections, including session and asyncio connections."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import weakref
from collections.abc import Awaitable
from typing import Any

from sqlalchemy import event
from sqlalchemy.engine import Connection, Engine, RootTransaction
from sqlalchemy.util import await_only

from holdfast.patterns._errors import InvalidationError
from holdfast.patterns._transactions import search, unconfirmed
from holdfast.patterns._transactions.failures import Failure
from holdfast.patterns._transactions.records import Record, Transaction, use
from holdfast.patterns._transactions.statements import Kind, kind_of

_open: weakref.WeakKeyDictionary[Connection, Transaction] = weakref.WeakKeyDictionary()


def install() -> None:
    for name in ("rollback", "rollback_twophase"):
        event.listen(Engine, name, _on_rollback)
    _wrap_commit()
    raise_after(RootTransaction, "commit")
    _wrap_exit()
    event.listen(Engine, "before_cursor_execute", _on_statement)
    for name in ("begin", "begin_twophase"):
        event.listen(Engine, name, _on_begin)
    search.recognize("sqlalchemy.Connection", _readers)
    search.recognize("sqlalchemy.AsyncConnection", lambda connection: _readers(connection.sync_connection))


def transaction_of(connection: Connection) -> Transaction | None:
    """Returns the transaction that a connection has begun or is beginning, or None with AUTOCOMMIT."""
    transaction = _open.get(connection)
    if transaction is None and not _is_autocommit(connection):
        # `in_transaction` is still false while the listeners of "begin" run.
        is_new = not connection.in_transaction()
        transaction = _open[connection] = Transaction(connection, _is_in_block, is_new=is_new)
    return transaction


def _is_autocommit(connection: Connection) -> bool:
    # The public `get_isolation_level` runs a query, and does not tell of AUTOCOMMIT.
    ask = getattr(connection, "_is_autocommit_isolation", None)
    return ask is not None and bool(ask())


def _is_in_block(connection: Connection) -> bool:
    return getattr(connection, "_trans_context_manager", None) is not None  # it has no public form


def _readers(connection: Connection | None) -> tuple[Record, ...]:
    transaction = transaction_of(connection) if connection and connection.in_transaction() else None
    return (transaction, *transaction.related) if transaction else ()


def _on_begin(connection: Connection, *_: object) -> None:
    if transaction := transaction_of(connection):
        use(transaction)


def _on_statement(connection: Connection, _cursor: object, statement: str, *_: object) -> None:
    kind, transaction = kind_of(statement), transaction_of(connection)
    if transaction is None and kind is Kind.BEGIN:
        transaction = _open[connection] = Transaction(connection, _is_in_block, is_new=True)
    if transaction:
        transaction.will_run(kind)


def _on_rollback(connection: Connection, *_: object) -> None:
    if transaction := _open.pop(connection, None):
        transaction.end()
        unconfirmed.pass_on(transaction.failures)


def raise_after(owner: type, name: str) -> None:
    """Wraps a method that commits, so that it raises InvalidationError only when it has finished."""
    setattr(owner, name, unconfirmed.raising()(getattr(owner, name)))


def _wrap_commit() -> None:
    """Wraps `commit` to repeat invalidations afterwards, because SQLAlchemy's event fires only before it."""
    commit = RootTransaction.commit

    @functools.wraps(commit)
    def commit_and_invalidate(root: RootTransaction) -> None:
        transaction = transaction_of(root.connection) if root.is_active else None
        if transaction is None:
            commit(root)
            return
        use(transaction)
        is_committed = False
        try:
            commit(root)
            is_committed = True
        finally:  # a commit that raises may have taken effect
            _open.pop(root.connection, None)
            under_way = transaction.repeat_invalidations()
            transaction.end(is_committed=is_committed)
            wait_for(transaction, under_way)

    RootTransaction.commit = commit_and_invalidate  # type: ignore[method-assign,assignment]


def _wrap_exit() -> None:
    """Wraps the end of a `with` block, which would answer an error of `commit` with a rollback."""
    leave = RootTransaction.__exit__

    @functools.wraps(leave)
    def leave_and_raise(root: RootTransaction, kind: Any, *details: Any) -> None:
        with unconfirmed.raising() if kind is None else contextlib.nullcontext():
            leave(root, kind, *details)

    RootTransaction.__exit__ = leave_and_raise  # type: ignore[method-assign,assignment]


def wait_for(record: Record, under_way: list[Awaitable[Any]]) -> None:
    """Waits for a record's invalidations if SQLAlchemy was called with `await`, and passes its failures on.

    Without `await`, the invalidations end by themselves.
    """

    async def wait() -> list[object]:
        return list(await asyncio.shield(asyncio.gather(*under_way, return_exceptions=True)))

    outcomes: list[object] = []
    if under_way:
        with contextlib.closing(wait()) as waiting, contextlib.suppress(Exception):
            outcomes = await_only(waiting)
    if not outcomes:
        unconfirmed.log_failures(under_way)
    for outcome in outcomes:
        if isinstance(outcome, InvalidationError):
            record.failures.add(Failure(outcome))
    unconfirmed.pass_on(record.failures)
