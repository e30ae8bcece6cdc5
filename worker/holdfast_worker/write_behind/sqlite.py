"""A table in an SQLite file."""
# ruff: noqa: S608 - names are quoted

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from pathlib import Path
from typing import Any, ClassVar, Final

import sqlalchemy as sql

from holdfast_worker.write_behind.cells import Column
from holdfast_worker.write_behind.dialect import Dialect, Refusal, Unusable, Verb

# The first part that is in a declared type decides. Up to DOUB these are SQLite's rules of affinity.
_KINDS: Final = (
    ("INT", "integer"), ("CHAR", "text"), ("CLOB", "text"), ("TEXT", "text"), ("BLOB", "bytes"),
    ("REAL", "float"), ("FLOA", "float"), ("DOUB", "float"),
    ("BOOL", "boolean"), ("JSON", "loose json"), ("NUM", "number"), ("DEC", "number"), ("", "loose"),
)  # fmt: skip
_ERRORS_OF_ROWS: Final = ("malformed JSON", "integer overflow")  # from checks, triggers, generated columns


class Sqlite(Dialect):
    """See the module docstring. creates: the file need not exist. Raises Unusable."""

    TYPES: ClassVar = {
        "text": "TEXT", "integer": "INT", "number": "NUMERIC", "boolean": "BOOLEAN", "json": "JSON",
        "timestamp": "TEXT", "bytes": "BLOB",
    }  # fmt: skip

    def __init__(self, url: sql.URL, schema: str, table: str, *, creates: bool) -> None:
        if schema not in ("", "main"):
            raise Unusable(f'SQLite has no schema {schema}; if the table has a dot, write "{schema}.{table}"')
        if url.database in (None, "", ":memory:"):
            raise Unusable("the database is in memory, where rows would be lost: use sqlite:///FILE")
        super().__init__("", table)
        self._path, self._creates = Path(url.database or "").absolute(), creates
        self.engine = sql.create_engine("sqlite://", poolclass=sql.NullPool, creator=self._connect)

    def _connect(self) -> sqlite3.Connection:
        if not (self._path.parent if self._creates else self._path).exists():
            raise Unusable(f"the worker finds no database at {self._path}")
        connection = sqlite3.connect(self._path, timeout=5, isolation_level=None, check_same_thread=False)
        try:
            connection.execute("PRAGMA foreign_keys = ON")
            connection.execute("PRAGMA synchronous = EXTRA")
        except sqlite3.Error:
            connection.close()
            raise
        self._file = self._path.stat().st_ino
        return connection

    def begin(self, connection: sql.Connection) -> None:
        connection.exec_driver_sql("BEGIN IMMEDIATE")

    def find(self, connection: sql.Connection) -> bool:
        query = "SELECT name FROM sqlite_master WHERE type = 'table' AND name = ? COLLATE NOCASE"
        name = connection.exec_driver_sql(query, (self.table,)).scalar()
        self.table = name or self.table
        return name is not None

    def version(self, connection: sql.Connection) -> Any:
        query = "SELECT sql FROM sqlite_master WHERE type = 'table' AND name = ?"
        return connection.exec_driver_sql(query, (self.table,)).scalar()

    def columns(self, connection: sql.Connection) -> list[Column]:
        query = 'SELECT name, type, "notnull" AND dflt_value IS NULL, pk FROM pragma_table_info(?)'
        return [
            Column(
                name,
                declared,
                next(kind for part, kind in _KINDS if part in declared.upper()) if declared else "untyped",
                is_required=is_required and not (primary and declared.upper() == "INTEGER"),  # the rowid
                primary_place=primary,
            )
            for name, declared, is_required, primary in connection.exec_driver_sql(query, (self.table,))
        ]

    def prepare(self, connection: sql.Connection, key: Column, others: Sequence[Column]) -> None:
        names = [self.quoted(column.name) for column in (key, *others)]
        spelling = "BLOB" if key.kind == "bytes" else "TEXT"
        affinity = {"integer": "INTEGER", "float": "REAL", "number": "NUMERIC"}.get(key.kind, spelling)
        spelled = f"CAST(CAST(?1 AS {affinity}) AS {spelling})"
        stored = f"CAST({names[0]} AS {spelling}) COLLATE BINARY"
        # OR ABORT: a constraint with ON CONFLICT REPLACE would delete the row of another key.
        insert = f"""
            INSERT OR ABORT INTO {self.name} ({", ".join(names)})
            SELECT {", ".join(f"?{at + 1}" for at in range(len(names)))} WHERE {spelled} = ?1
            ON CONFLICT ({names[0]})"""
        own_row = f"WHERE {names[0]} = ?1 AND {stored} = ?1"
        others_as_given = [f"{name} = ?{at}" for at, name in enumerate(names[1:], 2)]
        self._statements = {
            "add": f"{insert} DO NOTHING",
            "write": f"""
                {insert} DO UPDATE SET {", ".join(f"{name} = excluded.{name}" for name in names[1:])}
                WHERE {stored} = ?1""",
            "update": f"UPDATE OR ABORT {self.name} SET {', '.join(others_as_given)} {own_row}",
            "remove": f"DELETE FROM {self.name} {own_row}",
        }
        same = " AND ".join(f"{name} IS ?{at} COLLATE BINARY" for at, name in enumerate(names, 1))
        self._holds = f"SELECT 1 FROM {self.name} {own_row} AND {same}"
        self._spellings = f"SELECT {spelled}, (SELECT {stored} FROM {self.name} WHERE {names[0]} = ?1)"
        connection.exec_driver_sql(f"EXPLAIN {self._statements['write']}", (None,) * len(names)).all()
        connection.exec_driver_sql(f"EXPLAIN {self._statements['remove']}", (None,)).all()

    def apply(self, connection: sql.Connection, verb: Verb, rows: Sequence[Sequence[Any]]) -> int:
        return connection.exec_driver_sql(self._statements[verb], list(map(tuple, rows))).rowcount

    def spellings(self, connection: sql.Connection, keys: Sequence[Any]) -> list[tuple[Any, Any]]:
        driver: Any = connection.connection.driver_connection  # a tenth of the cost of SQLAlchemy's call
        return [driver.execute(self._spellings, (key,)).fetchone() for key in keys]

    def holds(self, connection: sql.Connection, cells: Sequence[Any]) -> bool:
        return connection.exec_driver_sql(self._holds, tuple(cells)).first() is not None

    def locked(self, _connection: sql.Connection, _keys: Sequence[Any]) -> list[int]:
        return []

    def refusal(self, problem: Any) -> Refusal | None:
        reason = self.cause(problem)
        if isinstance(problem, sqlite3.IntegrityError | sqlite3.DataError) or reason in _ERRORS_OF_ROWS:
            return Refusal(reason, reason.startswith(("UNIQUE", "FOREIGN KEY")))
        return None

    def is_late(self, _problem: Any) -> bool:
        return False

    def is_lock(self, _problem: Any) -> bool:
        return False

    def cause(self, problem: Any) -> str:
        if str(problem) == "database is locked":
            advice = "With PRAGMA journal_mode = WAL only writers do that"
            return f"another program keeps the file {self._path} locked. {advice}"
        return super().cause(problem)

    def displace_others(self, connection: sql.Connection) -> None:
        """Only the end of a process frees its lock on the file."""

    def check_commit(self) -> None:
        if not self._path.exists() or self._path.stat().st_ino != self._file:
            raise Unusable(f"the file {self._path} was deleted or replaced")

    def interrupt(self, connection: Any) -> None:
        connection.interrupt()
