"""Asks the connections of database drivers whether they are in a transaction.

Drivers have no hooks, so nothing more is known: a transaction that is open counts as one that has written.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

from holdfast.patterns._transactions.records import Reader, warn_once


class DriverConnection:
    """A connection during one load. A transaction that the load itself begins is taken to read."""

    since_ms = math.inf

    def __init__(self, connection: Any, is_open: Callable[[Any], object]) -> None:
        self.connection, self._ask = connection, is_open
        self._was_open = self._is_open()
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
        if self._was_open:
            driver = type(self.connection).__module__.partition(".")[0]
            warn_once(
                f"A value was not cached, because a connection of {driver} was in a "
                "transaction, which may have uncommitted or outdated rows. If that is always so, use "
                "autocommit, or commit before you call the cached function."
            )
        return self._was_open or (self._is_open() and self._count_changes() != self._changes)


def _of(is_open: Callable[[Any], object], attribute: str = "") -> Callable[[Any], tuple[Reader, ...]]:
    return lambda found: (DriverConnection(getattr(found, attribute) if attribute else found, is_open),)


def _sqlite(connection: Any) -> object:
    return connection.in_transaction


def _psycopg(connection: Any) -> object:
    status = connection.info.transaction_status
    return status in (2, 3) or (status == 1 and not connection.autocommit)  # INTRANS, INERROR; ACTIVE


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
