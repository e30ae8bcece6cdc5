"""Tracks the transactions of all Django database connections.

It wraps public methods of their classes. Django's own hooks fall short: `execute_wrapper` does not reach
connections that other threads have opened, and `on_commit` is refused with autocommit off, is dropped with a
savepoint, and is counted by users' tests.
"""

from __future__ import annotations

import contextlib
import functools
import traceback
import weakref
from collections.abc import Callable
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.utils import CursorWrapper
from django.utils.connection import ConnectionProxy

from holdfast.patterns._transactions import search, unconfirmed
from holdfast.patterns._transactions.failures import Failure
from holdfast.patterns._transactions.records import Transaction, use
from holdfast.patterns._transactions.statements import Kind, chooses_tenant, kind_of, savepoint_of

_CALLBACKS: Final = "current_run_on_commit"  # Django's variable for the callbacks that have yet to run

_open: weakref.WeakKeyDictionary[Any, Transaction] = weakref.WeakKeyDictionary()
_with_tenant: weakref.WeakSet[Any] = weakref.WeakSet()
_sees_statements = False


@functools.cache
def follow_commits() -> None:
    """Installs only the hooks for the beginning and end of a transaction, which cost a query nothing."""
    _wrap(BaseDatabaseWrapper, "commit", _commit)
    _wrap(BaseDatabaseWrapper, "rollback", _rollback)
    _wrap(BaseDatabaseWrapper, "close", _close)
    _wrap(BaseDatabaseWrapper, "set_autocommit", _set_autocommit)
    unconfirmed.unhooked_commits.append(_raise_after_callbacks)


def install() -> None:
    global _sees_statements  # noqa: PLW0603 - the hooks are those of the process
    follow_commits()
    for name in ("execute", "executemany", "callproc"):
        _wrap(CursorWrapper, name, _execute)
    _sees_statements = True
    search.recognize("django.BaseDatabaseWrapper", _readers)
    search.recognize("django.CursorWrapper", lambda cursor: _readers(_db_of(cursor)))


def use_connections() -> None:
    """Attaches this thread's transactions to the caller, including any that began before `install`."""
    for db in _own_connections():
        for transaction in _readers(db):
            use(transaction)


def has_tenant() -> bool:
    """Returns whether a connection of this thread has selected a tenant, as django-tenants does."""
    return any(db in _with_tenant or hasattr(db, "schema_name") for db in _own_connections())


def tenant_schemas() -> str:
    """Returns the schemas that django-tenants has selected in this thread, or "" if it is not in use."""
    aliases = connections if settings.configured else ()
    return ",".join(filter(None, (getattr(connections[alias], "schema_name", "") for alias in aliases)))


async def tenant_schemas_of_request() -> str:
    """Returns the tenant schemas of the request's thread, where the queries of async code run."""
    return tenant_schemas() and await sync_to_async(tenant_schemas, thread_sensitive=True)()


def end_thread() -> None:
    if settings.configured:
        connections.close_all()


def _own_connections() -> list[Any]:
    return connections.all(initialized_only=True) if settings.configured else []


def _wrap(owner: type, name: str, around: Callable[..., Any]) -> None:
    method = getattr(owner, name)

    @functools.wraps(method)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return around(method, *args, **kwargs)

    setattr(owner, name, wrapper)


def _db_of(cursor: Any) -> Any:
    """Returns a cursor's real connection, resolving the `django.db.connection` proxy."""
    db = cursor.db
    return connections[db.alias] if isinstance(db, ConnectionProxy) else db


def _is_manual(db: Any) -> bool:
    """Returns whether autocommit is off, as it is inside `atomic`."""
    return db.connection is not None and not db.autocommit


def _is_atomic(db: Any) -> bool:
    return bool(db.in_atomic_block)


def _transaction_of(db: Any) -> Transaction | None:
    transaction = _open.get(db)
    if transaction is None and _is_manual(db):
        transaction = _open[db] = Transaction(db, _is_atomic, is_new=False)
    return transaction


def _readers(db: Any) -> tuple[Transaction, ...]:
    transaction = _transaction_of(db)
    return (transaction,) if transaction else ()


def _begin(db: Any) -> None:
    if db not in _open:
        _open[db] = Transaction(db, _is_atomic, is_new=_sees_statements)
    use(_open[db])


def _end(db: Any, *, may_be_committed: bool, is_committed: bool = False) -> None:
    """Ends the connection's transaction. After a commit, it may raise InvalidationError.

    `atomic` then still turns autocommit on, which runs the `on_commit` callbacks.
    """
    try:
        if transaction := _open.pop(db, None):
            transaction.is_committed = is_committed
            with unconfirmed.raising() if may_be_committed else contextlib.nullcontext():
                if may_be_committed:
                    unconfirmed.log_failures(transaction.repeat_invalidations())
                transaction.end(is_committed=is_committed, may_be_committed=may_be_committed)
                unconfirmed.pass_on(transaction.failures)
    finally:
        if _is_manual(db) and not db.closed_in_transaction:
            _begin(db)


def _execute(method: Callable[..., Any], cursor: Any, *args: Any, **kwargs: Any) -> Any:
    statement = args[0] if args else kwargs.get("sql")
    db, kind = _db_of(cursor), kind_of(statement)
    if chooses_tenant(statement):
        _with_tenant.add(db)
    if transaction := _transaction_of(db):
        transaction.will_run(kind, savepoint_of(statement, kind))
    result = method(cursor, *args, **kwargs)
    if kind is Kind.BEGIN and transaction is None:
        _begin(db)
        if db.vendor != "sqlite":  # SQLite's `atomic` sends BEGIN, which takes no snapshot
            _open[db].will_run(kind)
    elif kind in (Kind.COMMIT, Kind.ROLLBACK):
        _end(db, may_be_committed=kind is Kind.COMMIT)
    return result


def _commit(method: Callable[..., None], db: Any) -> None:
    transaction = _transaction_of(db)
    if transaction is None or db.in_atomic_block:  # Django refuses this inside `atomic`
        method(db)
        return
    use(transaction)
    try:
        method(db)
    except BaseException:
        # It may have taken effect, or the transaction may continue. Django's next call tells.
        unconfirmed.log_failures(transaction.repeat_invalidations())
        raise
    _end(db, may_be_committed=True, is_committed=True)


def _rollback(method: Callable[..., None], db: Any) -> None:
    method(db)
    _end(db, may_be_committed=False)


def _close(method: Callable[..., None], db: Any) -> None:
    try:
        method(db)
    finally:
        if db.connection is None or db.closed_in_transaction:
            _end(db, may_be_committed=False)


def _set_autocommit(method: Callable[..., None], db: Any, *args: Any, **kwargs: Any) -> None:
    with unconfirmed.raising():  # the `on_commit` callbacks run here, and one that raises skips the others
        try:
            method(db, *args, **kwargs)
        finally:
            if db.autocommit:
                _end(db, may_be_committed=True)  # SQLite and MySQL commit here
    if not db.autocommit:
        _begin(db)


def _raise_after_callbacks(failure: Failure) -> bool:
    """Adds a last `on_commit` callback that raises the error. Returns False if no callbacks are running.

    Django creates a cache at its first use. If that is in a callback, `_set_autocommit` came too late for
    this commit, and only the stack leads to the callbacks that remain.
    """

    def raise_error() -> None:
        raise failure.error

    for frame, _ in traceback.walk_stack(None):
        if frame.f_code.co_name == "run_and_clear_commit_hooks" and _CALLBACKS in frame.f_locals:
            frame.f_locals[_CALLBACKS].append((set(), raise_error, False))  # no savepoints, not robust
            return True
    return False
