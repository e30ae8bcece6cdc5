"""The dialect for SQLite."""
# ruff: noqa: S608 - names are quoted

from __future__ import annotations

import contextlib
import json
import re
import sqlite3
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import groupby
from pathlib import Path
from typing import Any, ClassVar, Final

import sqlalchemy as sql

from holdfast_worker.connections import Unusable
from holdfast_worker.write_behind.database.dialect import Dialect, Refusal, Traits, Version
from holdfast_worker.write_behind.database.links import Event, Link, Name
from holdfast_worker.write_behind.values import column_types
from holdfast_worker.write_behind.values.cells import Column

# A foreign key may spell the columns of its parent in another case, or leave them to the primary key.
_LINKS: Final = """
    SELECT child.name, parent.name, json_group_array(link."from"), json_group_array(coalesce(
        (SELECT name FROM pragma_table_info(parent.name)
            WHERE coalesce(name = link."to" COLLATE NOCASE, pk = link.seq + 1)), link."to", '')),
        on_delete = 'CASCADE', on_delete LIKE 'SET %', on_update = 'CASCADE' OR on_update LIKE 'SET %',
        child.name <> parent.name
    FROM sqlite_master AS child, pragma_foreign_key_list(child.name) AS link, sqlite_master AS parent
    WHERE child.type = 'table' AND parent.type = 'table' AND parent.name = link."table" COLLATE NOCASE
    GROUP BY child.name, link.id
"""
_SOFT_DELETE: Final = re.compile(r"(?is)\bDELETE\s+ON\b.*\bUPDATE\s.*\bRAISE\s*\(\s*IGNORE")
_ERRORS_OF_ROWS: Final = ("malformed JSON", "integer overflow")  # from checks, triggers, generated columns


class Sqlite(Dialect):
    """A table in an SQLite file.

    With `creates`, the file need not exist. An unsuitable URL or schema raises Unusable.
    """

    TYPES: ClassVar = {
        "text": "TEXT", "integer": "INT", "number": "NUMERIC", "boolean": "BOOLEAN", "json": "JSON",
        "timestamp": "TEXT", "bytes": "BLOB",
    }  # fmt: skip
    LOCKING = SHARING = ""  # a transaction locks the whole file
    NOW_MS = "SELECT (julianday() - 2440587.5) * 86400000"

    def __init__(self, url: sql.URL, schema: str, table: str, *, creates: bool) -> None:
        if schema not in ("", "main"):
            raise Unusable(f'SQLite has no schema {schema}; if the table has a dot, write "{schema}.{table}"')
        if url.database in (None, "", ":memory:") or url.query.get("mode") == "memory":
            raise Unusable("the database is in memory, where rows would be lost: use sqlite:///FILE")
        super().__init__("", table)
        self._path = Path(url.database or "").absolute()
        self._creates = creates and url.query.get("mode") != "rw"
        self._counted: list[tuple[int, object]] = []
        self.engine = sql.create_engine("sqlite://", poolclass=sql.NullPool, creator=self._connect)

    def _connect(self) -> sqlite3.Connection:
        if not (self._path.parent if self._creates else self._path).exists():
            raise Unusable(f"the worker cannot find a database at {self._path}")
        connection = sqlite3.connect(self._path, timeout=5, isolation_level=None, check_same_thread=False)
        try:
            connection.execute("PRAGMA foreign_keys = ON")
            connection.execute("PRAGMA temp_store = MEMORY")
            connection.execute("PRAGMA synchronous = EXTRA")
        except sqlite3.Error:
            connection.close()
            raise
        connection.create_function("holdfast_count", -1, lambda at, *key: self._counted.append((at, key)))
        self._file = self._path.stat().st_ino
        return connection

    def begin(self, connection: sql.Connection, *, writes: bool = True) -> None:
        connection.exec_driver_sql("BEGIN IMMEDIATE" if writes else "BEGIN")

    def find(self, connection: sql.Connection) -> bool:
        query = (
            "SELECT name, type FROM sqlite_master WHERE name = ? COLLATE NOCASE AND type IN ('table', 'view')"
        )
        if row := connection.exec_driver_sql(query, (self.table,)).first():
            self.table = row.name
            if row.type == "view":
                raise Unusable(f"{self.table} is a view: name a table")
        return row is not None

    def version(self, connection: sql.Connection) -> Version:
        query = "SELECT sql FROM sqlite_master WHERE type = 'table' AND name = ?"
        self._definition = connection.exec_driver_sql(query, (self.table,)).scalar() or ""
        return Version(self._definition, connection.exec_driver_sql("PRAGMA main.schema_version").scalar())

    def columns(self, connection: sql.Connection) -> list[Column]:
        return column_types.of_sqlite(connection, self.table)

    def traits(self, connection: sql.Connection) -> Traits:
        query = "SELECT sql FROM sqlite_master WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE"
        triggers = connection.exec_driver_sql(query, (self.table,)).scalars().all()
        return Traits(
            width=len(self.columns(connection)),
            interferes=bool(triggers),
            soft_deletes=any(map(_SOFT_DELETE.search, triggers)),
        )

    def links(self, connection: sql.Connection) -> list[Link]:
        return [
            Link(("", child), ("", parent), json.loads(columns), json.loads(targets), *map(bool, flags))
            for child, parent, columns, targets, *flags in connection.exec_driver_sql(_LINKS)
        ]

    def schemas_with(self, _connection: sql.Connection, _table: str) -> list[tuple[str, bool]]:
        return [("", True)]

    def given(self, at: int) -> str:
        return f"?{at + 1}"

    def spelled(self, key: Column, value: str) -> str:
        affinity = {"integer": "INTEGER", "float": "REAL", "number": "NUMERIC"}.get(key.kind)
        value = f"CAST({value} AS {affinity})" if affinity else value
        return f"CAST({value} AS {'BLOB' if key.kind == 'bytes' else 'TEXT'}) COLLATE BINARY"

    def same(self, _column: Column, stored: str, cell: str) -> str:
        return f"{stored} IS {cell} COLLATE BINARY"

    def heads(self, table: str, names: str, cells: str, settings: str) -> tuple[str, str, str]:
        # A constraint with ON CONFLICT REPLACE would delete the row of another key. But OR ABORT also
        # overrides the clauses in triggers, so only such tables get it.
        abort = "OR ABORT" if re.search(r"(?i)\bCONFLICT\b", self._definition) else ""
        return (
            f"INSERT {abort} INTO {table} ({names}) SELECT {cells}",
            f"UPDATE {abort} {table} SET {settings}",
            f"DELETE FROM {table}",
        )

    def explain(self, connection: sql.Connection, statement: str, width: int) -> None:
        """Validates a statement by running it with NULL cells, which match no row.

        EXPLAIN is avoided because a cached one crashes after a schema change.
        """
        connection.exec_driver_sql(statement, (None,) * width)

    def run(self, connection: sql.Connection, statement: str, rows: Sequence[Sequence[Any]]) -> int:
        return connection.exec_driver_sql(statement, list(map(tuple, rows))).rowcount

    def select(
        self, connection: sql.Connection, rows: Sequence[Sequence[Any]], condition: str, *values: str
    ) -> Sequence[Any]:
        if not rows:
            return []
        query = f"SELECT {', '.join((f'?{len(rows[0]) + 1}', *values))} WHERE {condition}"
        driver = connection.connection.cursor()  # SQLAlchemy would take longer than the query for each row
        try:
            return [match for at, row in enumerate(rows) for match in driver.execute(query, (*row, at))]
        except sqlite3.Error as error:
            raise sql.exc.DBAPIError(query, None, error) from None

    @contextlib.contextmanager
    def counting(
        self, connection: sql.Connection, events: Sequence[Event], keys: Sequence[Column]
    ) -> Iterator[Counter[Event]]:
        """Counts the row changes made inside the `with` block, using temporary triggers.

        No other connection sees these triggers, and a rollback drops them too.
        """
        tables = sql.inspect(connection).get_table_names()  # another job's table may have been dropped
        key = "".join(f", hex(new.{self.quoted(each.name)})" for each in keys)
        events = [((schema, table), event) for (schema, table), event in events if table in tables]
        for at, ((_, table), event) in enumerate(events):
            arguments = str(at)
            if table == self.table and event != "DELETE":
                arguments += key
            connection.exec_driver_sql(
                f"CREATE TEMP TRIGGER holdfast_{at} AFTER {event} ON main.{self.quoted(table)}"
                f" BEGIN SELECT holdfast_count({arguments}); END"
            )
        self._counted.clear()
        counts: Counter[Event] = Counter()
        yield counts
        counts.update(events[at] for at, _ in self._counted)
        # A trigger can fill a column of its own row only by another UPDATE, which follows the job's at once.
        own = "", self.table
        written = (row for at, row in self._counted if events[at] in ((own, "INSERT"), (own, "UPDATE")))
        counts[own, "UPDATE"] = len(list(groupby(written))) - counts[own, "INSERT"]
        for at in range(len(events)):
            connection.exec_driver_sql(f"DROP TRIGGER temp.holdfast_{at}")

    def refusal(self, error: Any, needs: frozenset[Name]) -> Refusal | None:
        reason = self.cause(error)
        if isinstance(error, sqlite3.IntegrityError | sqlite3.DataError) or reason in _ERRORS_OF_ROWS:
            is_link = reason.startswith("FOREIGN KEY")
            if is_link and needs:  # SQLite does not say which foreign key failed
                reason += f", with table {' or '.join(sorted(table for _, table in needs))}"
            return Refusal(reason, is_link or reason.startswith("UNIQUE"), needs if is_link else frozenset())
        return None

    def cause(self, error: Any) -> str:
        if str(error) == "database is locked":
            advice = "With PRAGMA journal_mode = WAL, readers no longer block the job"
            return f"another program keeps the file {self._path} locked. {advice}"
        return super().cause(error)

    def check_commit(self) -> None:
        if not self._path.exists() or self._path.stat().st_ino != self._file:
            raise Unusable(f"the file {self._path} was deleted or replaced")
