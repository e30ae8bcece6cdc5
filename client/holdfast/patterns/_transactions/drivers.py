"""Asks the connections of database drivers whether they are in a transaction.

Drivers have no hooks, so a transaction that is open counts as one that has written. Only PostgreSQL is
asked for more, because by default psycopg stays in a transaction after any read.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable
from typing import Any, Final

from holdfast.patterns._transactions.records import Reader, warn_once

# A transaction gets its id at its first write. At this level, each statement sees all earlier commits.
_ONLY_READS: Final = (
    "SELECT WHERE pg_current_xact_id_if_assigned() IS NULL"
    " AND current_setting('transaction_isolation') = 'read committed'"
)


class DriverConnection:
    """Tracks the transaction state of a plain database driver's connection during one load.

    A transaction that the load itself begins is assumed to be read-only.
    """

    since_ms = math.inf

    def __init__(self, connection: Any, is_open: Callable[[Any], object]) -> None:
        self.connection, self._ask = connection, is_open
        self._had_written = self._is_open()
        self._may_ask = self._had_written and is_open is _psycopg
        self._changes = self._count_changes()

    def _is_open(self) -> bool:
        try:
            return bool(self._ask(self.connection))
        except Exception:  # noqa: BLE001 - it is closed; each driver has its own error for that
            return False

    def _count_changes(self) -> object:
        try:
            return self.connection.total_changes
        except Exception:  # noqa: BLE001 - it is closed, or not SQLite's
            return None

    @property
    def has_written(self) -> bool:
        if self._may_ask:  # views come here before the load; other searches must not cause a query
            self._may_ask, self._had_written = False, not _only_reads(self.connection)
        if self._had_written:
            driver = type(self.connection).__module__.partition(".")[0]
            warn_once(
                f"A value was not cached, because a connection of {driver} was in a "
                "transaction, which may have uncommitted or outdated rows. If that is always so, use "
                "autocommit, or commit before you call the cached function."
            )
        return self._had_written or (self._is_open() and self._count_changes() != self._changes)


def _of(is_open: Callable[[Any], object], attribute: str = "") -> Callable[[Any], tuple[Reader, ...]]:
    return lambda owner: (DriverConnection(getattr(owner, attribute) if attribute else owner, is_open),)


def _sqlite(connection: Any) -> object:
    return connection.in_transaction


def _psycopg(connection: Any) -> object:
    status = connection.info.transaction_status
    return status in (2, 3) or (status == 1 and not connection.autocommit)  # INTRANS, INERROR; ACTIVE


def _only_reads(connection: Any) -> bool:
    """Returns whether a psycopg or psycopg2 transaction sees the same data as a new one would.

    A query that fails would abort it. So only PostgreSQL 14 and later is asked; it sends `in_hot_standby`.
    """
    try:
        info = connection.info
        is_known = info.parameter_status("in_hot_standby") and not info.parameter_status("crdb_version")
        is_async = inspect.iscoroutinefunction(connection.commit) or getattr(connection, "async_", False)
        if is_async or not is_known or info.transaction_status != 2:
            return False
        with connection.cursor() as cursor:
            cursor.execute(_ONLY_READS)
            return bool(cursor.rowcount == 1)
    except Exception:  # noqa: BLE001 - the function meets the same failure, and raises it
        return False


def _asyncpg(connection: Any) -> object:
    return connection.is_in_transaction()


def _pymysql(connection: Any) -> object:
    return connection.server_status & 1  # SERVER_STATUS_IN_TRANS


def _pg8000(connection: Any) -> object:
    return connection._transaction_status in (b"T", b"E")  # the server's letters; it has no public form


def _peewee(database: Any) -> object:
    return database.in_transaction()


def _of_peewee_model(model: Any) -> tuple[Reader, ...]:
    return (DriverConnection(model._meta.database, _peewee),)


# By package and name of a class, so that no driver is imported.
FINDERS = {
    "sqlite3.Connection": _of(_sqlite),
    "sqlite3.Cursor": _of(_sqlite, "connection"),
    "aiosqlite.Connection": _of(_sqlite),
    "aiosqlite.Cursor": _of(_sqlite, "_conn"),
    "psycopg.BaseConnection": _of(_psycopg),
    "psycopg.BaseCursor": _of(_psycopg, "connection"),
    "psycopg2.connection": _of(_psycopg),
    "psycopg2.cursor": _of(_psycopg, "connection"),
    "asyncpg.Connection": _of(_asyncpg),
    "asyncpg.PoolConnectionProxy": _of(_asyncpg),
    "pg8000.CoreConnection": _of(_pg8000),
    "pg8000.Cursor": _of(_pg8000, "_c"),
    "peewee.Database": _of(_peewee),
    "peewee.ModelBase": _of_peewee_model,
    "peewee.Model": _of_peewee_model,
    "pymysql.Connection": _of(_pymysql),
    "pymysql.Cursor": _of(_pymysql, "connection"),
}
