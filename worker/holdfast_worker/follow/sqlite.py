"""Following a table of SQLite."""
# ruff: noqa: S608 - names are quoted

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import sqlalchemy as sql
from holdfast._shared.documents.columns import json_of
from holdfast._shared.jobs.records import Job
from holdfast._shared.jobs.tables import Settings
from holdfast._shared.text import text_of

from holdfast_worker.connections import Unusable
from holdfast_worker.follow.dialect import PARAMETER, Column, Dialect, Layout, Query, not_a_table, quoted
from holdfast_worker.run import StoppedError

_EVENTS: Final = ("insert", "update", "delete")
_TABLES: Final = {
    "notes": "id INTEGER PRIMARY KEY AUTOINCREMENT, key TEXT, is_deleted INTEGER",
    "refused": "id INTEGER PRIMARY KEY, key TEXT UNIQUE, reason TEXT",
    "reader": "id INTEGER PRIMARY KEY, job TEXT, version TEXT",
}
_COLUMNS: Final = f"""
    SELECT name, upper(type), cid, pk > 0, EXISTS (
        SELECT 1 FROM pragma_index_list({PARAMETER}) AS list WHERE "unique" AND NOT partial
        AND (SELECT group_concat(cid) FROM pragma_index_info(list.name)) = CAST(given.cid AS text))
    FROM pragma_table_xinfo({PARAMETER}) AS given
"""


class Sqlite(Dialect):
    def __init__(self, url: sql.URL, job: Job, settings: Settings) -> None:
        super().__init__(job, settings)
        if self._schema not in ("", "main"):
            raise StoppedError(f"SQLite has no schema {self._schema}")
        self._path, self.errors = Path(url.database or "").absolute(), (sqlite3.Error,)
        self.notes, self.refused, self.reader = map(self._own, ("notes", "refused", "reader"))

    def _own(self, name: str) -> str:
        return quoted(f"{self.stem}_{name}")

    def connect(self) -> Any:
        if not self._path.is_file():
            raise Unusable(f"the worker cannot find a database at {self._path}")
        self._file = self._path.stat().st_ino
        connection = sqlite3.connect(self._path, timeout=5, isolation_level=None, check_same_thread=False)
        connection.text_factory = lambda data: data.decode(
            errors="surrogateescape"
        )  # only its row is refused
        connection.create_function("holdfast_text", 1, lambda text: _bindable(json.loads(text)))
        return connection

    def run(self, connection: Any, statement: str, parameters: Sequence[Any]) -> Any:
        given = [*map(_bindable, parameters)]
        return connection.execute(statement.replace(PARAMETER, "?"), given)

    def begin(self, query: Query, *, writes: bool) -> None:
        if not self._path.exists() or self._path.stat().st_ino != self._file:
            raise Unusable(f"the file {self._path} was deleted or replaced")
        query("BEGIN IMMEDIATE" if writes else "BEGIN")

    def cause(self, error: Any) -> str:
        return " ".join(str(error).split())

    def is_lock(self, error: Any) -> bool:
        return getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_BUSY

    def exists(self, query: Query) -> bool:
        return bool(query(f"SELECT 1 FROM sqlite_master WHERE name = {PARAMETER}", f"{self.stem}_reader"))

    def layout(self, query: Query) -> Layout:
        label = self._settings.table
        objects = query("SELECT type, name, tbl_name, sql FROM sqlite_master")
        found = [it for it in objects if it[0] in ("table", "view") and it[1].lower() == self._table.lower()]
        if not found:
            raise Unusable(f"the database has no table {label}")
        kind, table, _, definition = found[0]
        if kind == "view" or definition.startswith("CREATE VIRTUAL"):
            raise not_a_table(label)
        described = query(_COLUMNS, table, table)
        has_one_primary = sum(each[3] for each in described) == 1
        columns = tuple(
            Column(name, declared, quoted(name), _DECODERS.get(declared), bool(is_primary),
                bool(is_unique or (is_primary and has_one_primary)), number)
            for name, declared, number, is_primary, is_unique in described
        )  # fmt: skip
        key = self._key_among(columns)
        is_usable = key.type and not any(word in key.type for word in ("BLOB", "ANY", "REAL", "FLOA", "DOUB"))
        highest = f"SELECT typeof(max({quoted(key.name)})) FROM {quoted(table)}"  # blobs sort last
        if not is_usable or (key.is_unique and query(highest) == [("blob",)]):
            raise StoppedError(f"column {key.name} holds neither text nor integers: name another --key")
        present = {
            name.removeprefix(f"{self.stem}_")
            for kind, name, of, text in objects
            if name.startswith(self.stem)
            and (kind == "table" or (of == table and quoted(key.name) in (text or "")))
        }
        has_trigger = present >= {*_EVENTS, *_TABLES}
        return Layout(
            quoted(table), key, columns, has_trigger, repr((self._file, query("PRAGMA schema_version")))
        )

    def installation(self, query: Query, layout: Layout) -> list[str]:  # noqa: ARG002
        old, new = (f"CAST({row}.{quoted(layout.key.name)} AS text)" for row in ("OLD", "NEW"))
        note = f"    INSERT INTO {self.notes} (key, is_deleted) SELECT"
        deleted, written = (
            f"{note} {old}, 1 WHERE {old} IS NOT NULL",
            f"{note} {new}, 0 WHERE {new} IS NOT NULL",
        )
        moved = f"{deleted} AND {old} IS NOT {new} COLLATE BINARY;\n{written}"
        statements = [f"CREATE TABLE IF NOT EXISTS {self._own(name)} ({it})" for name, it in _TABLES.items()]
        statements.append(f"DELETE FROM {self.notes}")
        for event, body in zip(_EVENTS, (written, moved, deleted), strict=True):
            name = self._own(event)
            statements += [
                f"DROP TRIGGER IF EXISTS {name}",
                f"CREATE TRIGGER {name} AFTER {event.upper()} ON {layout.table} BEGIN\n{body};\nEND",
            ]
        return statements

    def removal(self) -> list[str]:
        triggers = [f"DROP TRIGGER IF EXISTS {self._own(event)}" for event in _EVENTS]
        return triggers + [f"DROP TABLE IF EXISTS {name}" for name in (self.notes, self.refused, self.reader)]

    def one_of(self, value_type: str) -> str:  # noqa: ARG002
        return f"IN (SELECT CAST(holdfast_text(value) AS text) FROM json_each({PARAMETER}))"

    def given(self, value_type: str) -> str:  # noqa: ARG002 - the column's affinity converts it
        return f"CAST({PARAMETER} AS text)"

    def may_be_key(self, text: str, value_type: str) -> bool:  # noqa: ARG002
        return True


def _bindable(value: Any) -> Any:
    """Lets any stored text be looked up again, although SQLite's JSON ends at a NUL, and needs UTF-8."""
    if isinstance(value, list):
        return json.dumps([*map(json.dumps, value)])
    if isinstance(value, str) and text_of(data := value.encode(errors="surrogateescape")) is None:
        return data
    return value


def _boolean(stored: object) -> bool:
    if stored not in (0, 1):
        raise ValueError(f"a BOOLEAN must be 0 or 1, not {stored!r:.40}")
    return stored == 1


def _parsed(stored: object) -> object:
    return json_of(stored) if isinstance(stored, str | bytes) else stored


_DECODERS: Final = {"BOOL": _boolean, "BOOLEAN": _boolean, "JSON": _parsed}
