"""Connects to SQLite, and reads its catalog and its log of notes.

Invariant: only a migration writes the database, because any commit can fail a transaction of the application
that has read and then writes. The job's own tables are in a file beside it, which is attached as `own`.

The database has one writer at a time, so notes are committed in the order of their ids. A cursor is enough.
"""
# ruff: noqa: S608 - names are quoted

from __future__ import annotations

import json
import re
import sqlite3
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import sqlalchemy as sql
from holdfast._shared.documents.columns import json_of
from holdfast._shared.jobs.records import Job
from holdfast._shared.jobs.tables import Settings
from holdfast._shared.text import text_of

from holdfast_worker.connections import Unusable
from holdfast_worker.django_columns import is_json_field
from holdfast_worker.follow.catalog import Column, Index, Relation, Source, not_a_table, quoted
from holdfast_worker.follow.dialect import PARAMETER, Dialect, Lapse, Query, Triggers
from holdfast_worker.follow.sqlite import indexes, triggers, upgrade
from holdfast_worker.run import StoppedError
from holdfast_worker.sql_names import table_of

# The cursor has the id of the last note that is answered, and the id and stamp of the newest that a page saw.
_OWN_TABLES: Final = """
    PRAGMA own.journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS own.reader (id INTEGER PRIMARY KEY, job TEXT, version TEXT);
    CREATE TABLE IF NOT EXISTS own.refused (id INTEGER PRIMARY KEY, key TEXT UNIQUE, reason TEXT);
    CREATE TABLE IF NOT EXISTS own.cursor (
        id INTEGER PRIMARY KEY, answered INTEGER, seen INTEGER, stamp INTEGER
    );
"""
_TABLE: Final = f"""
    SELECT name, type, wr, (SELECT sql FROM main.sqlite_master WHERE name = list.name AND type = 'table')
    FROM pragma_table_list AS list WHERE schema = 'main' AND name = {PARAMETER} COLLATE NOCASE
"""


class Sqlite(Dialect):
    reader, refused = "own.reader", "own.refused"
    unanswered, bytewise = "id > (SELECT answered FROM own.cursor)", triggers.BYTEWISE
    without_index = "NOT INDEXED"

    def __init__(self, url: sql.URL, job: Job, settings: Settings) -> None:
        super().__init__(job, settings)
        self._path, self.errors = Path(url.database or "").absolute(), (sqlite3.Error,)
        self._own_path = self._path.with_name(f"{self._path.name}-{self.stem}")
        self.notes = triggers.log_of(self.stem)

    # ---- the connection ----

    def connect(self) -> Any:
        """Until `create_own`, the job's own tables are empty ones in memory."""
        if not self._path.is_file():
            raise Unusable(f"the worker cannot find a database at {self._path}")
        self._inodes = {each: each.stat().st_ino for each in (self._path, self._own_path) if each.exists()}
        connection = sqlite3.connect(self._path, timeout=5, isolation_level=None, check_same_thread=False)
        try:
            # Only the row of a text that is not UTF-8 is refused.
            connection.text_factory = lambda data: data.decode(errors="surrogateescape")
            connection.create_function("holdfast_text", 1, lambda text: _bindable(json.loads(text)))
            own = str(self._own_path) if self._own_path in self._inodes else ":memory:"
            connection.execute("ATTACH ? AS own", [own])
            connection.executescript(_OWN_TABLES)
        except BaseException:
            connection.close()
            raise
        return connection

    def run(self, connection: Any, statement: str, parameters: Sequence[Any]) -> list[Any]:
        given = [*map(_bindable, parameters)]
        return list(connection.execute(statement.replace(PARAMETER, "?"), given))

    def begin(self, query: Query, *, migrates: bool) -> None:
        for path, inode in self._inodes.items():
            if not path.exists() or path.stat().st_ino != inode:
                raise Unusable(f"the file {path} was deleted or replaced")
        query("BEGIN IMMEDIATE" if migrates else "BEGIN")

    def cause(self, error: Any) -> str:
        return " ".join(str(error).split())

    def is_lock(self, error: Any) -> bool:
        return getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_BUSY

    # ---- the catalog and the triggers ----

    def describe(self, query: Query, label: str, number: int) -> Relation:  # noqa: ARG002
        schema, name = table_of(label)
        if schema not in ("", "main"):
            raise StoppedError(f"SQLite has no schema {schema}")
        if not (found := query(_TABLE, name)):
            raise Unusable(f"the database has no table {label}")
        ((name, kind, lacks_rowid, creation),) = found
        if kind != "table":
            raise not_a_table(label)
        described = query(f"SELECT name, upper(type), cid, pk FROM pragma_table_xinfo({PARAMETER})", name)
        columns = tuple(
            Column(
                column,
                declared,
                _family_of(declared),
                position,
                decode=_decoder_of(column, declared, creation),
            )
            for column, declared, position, _ in described
        )
        definitions = indexes.of_table(query, name)
        indexed = [
            Index(tuple(each.column for each in terms), is_unique, is_primary, predicate)
            for terms, is_unique, is_primary, predicate in definitions
        ]
        if not any(each.is_primary for each in indexed):  # the primary key is the rowid, if there is one
            indexed += [Index((each[0],), True, True, "") for each in described if each[3]]
        facts = triggers.Facts(definitions, not lacks_rowid)
        return Relation(label, quoted(name), columns, tuple(indexed), facts)

    def triggers(self, query: Query, sources: Sequence[Source]) -> Triggers:
        self._check_has_no_blob(query, sources[0])
        present = {name: text.split() for name, text in self._own_triggers(query).items()}
        wanted = {name: text.split() for name, text in triggers.of_job(self.stem, sources).items()}
        are_outdated = bool(present) and upgrade.is_needed(query, self.stem)
        is_complete = present == wanted and not are_outdated
        first = query(f"SELECT id, stamp FROM {self.notes} ORDER BY id LIMIT 2") if is_complete else []
        fingerprint = repr((self._inodes[self._path], query("PRAGMA main.schema_version"), first[:1]))
        return Triggers(len(first) == 2 and first[0][0] == 0, fingerprint, are_outdated=are_outdated)

    def _check_has_no_blob(self, query: Query, main: Source) -> None:
        """Blobs sort last, so an index finds one at once."""
        indexed = {each.columns[0] for each in main.relation.indexes if not each.predicate}
        for column in main.key:
            highest = f"SELECT typeof(max({quoted(column.name)})) FROM {main.relation.sql}"
            if column.name in indexed and query(highest) == [("blob",)]:
                raise StoppedError(
                    f"column {column.name} holds neither text nor integers: name another --key"
                )

    def _own_triggers(self, query: Query) -> dict[str, str]:
        found = query("SELECT name, sql FROM main.sqlite_master WHERE type = 'trigger' ORDER BY name")
        return {name: text for name, text in found if triggers.is_own(self.stem, name)}

    def installation(self, query: Query, sources: Sequence[Source]) -> list[str]:
        """The log always has a note, which the cursor can rest on."""
        wanted = triggers.of_job(self.stem, sources)
        statements = [f"DROP TRIGGER IF EXISTS {quoted(name)}" for name in wanted | self._own_triggers(query)]
        statements += [
            f"CREATE TABLE IF NOT EXISTS {self.notes} ({triggers.LOG_COLUMNS})",
            f"DELETE FROM {self.notes}",
            f"INSERT INTO {self.notes} (id) VALUES (0), (1)",
        ]
        if upgrade.is_needed(query, self.stem):
            statements += [upgrade.copy_notes(self.stem), *upgrade.removal(self.stem)]
        return [*statements, *wanted.values()]

    def removal(self, query: Query) -> list[str]:
        statements = [f"DROP TRIGGER IF EXISTS {quoted(name)}" for name in self._own_triggers(query)]
        statements += upgrade.removal(self.stem) if upgrade.is_needed(query, self.stem) else []
        return [*statements, f"DROP TABLE IF EXISTS {self.notes}"]

    def harm(self, query: Query) -> str:
        if query("PRAGMA main.journal_mode") == [("wal",)]:
            return ""
        return (
            "in the database's journal mode, the job's reads would block the application's commits: run"
            " PRAGMA journal_mode = WAL once"
        )

    # ---- the job's own tables ----

    def has_reader(self, query: Query) -> bool:
        if upgrade.is_needed(query, self.stem):
            upgrade.copy_reader(query, self.stem)
        return True

    def create_own(self) -> bool:
        if self._own_path in self._inodes:
            return False
        try:
            self._own_path.touch(self._path.stat().st_mode & 0o666)
        except OSError as error:
            raise Unusable(f"the worker cannot write {self._own_path}: {error.strerror}") from None
        return True

    def remove_own(self) -> None:
        self._own_path.unlink(missing_ok=True)

    def answer(self, query: Query, notes: Sequence[int]) -> None:
        query(f"UPDATE own.cursor SET answered = {PARAMETER}", notes[-1])

    def is_new(self, query: Query) -> str:
        ((answered,),) = query("SELECT answered FROM own.cursor")
        return f"IS NOT {answered:d}"

    def remember_snapshot(self, query: Query) -> None:
        newest = f"SELECT id, stamp FROM {self.notes} ORDER BY id DESC LIMIT 1"
        query(f"UPDATE own.cursor SET (seen, stamp) = ({newest})")

    def lapse(self, query: Query) -> Lapse | None:
        if not (cursor := query("SELECT answered, seen, stamp FROM own.cursor")):
            return Lapse.RESTORED
        ((answered, seen, stamp),) = cursor
        ((oldest,),) = query(f"SELECT min(id) FROM {self.notes} WHERE id > 0")
        if seen >= oldest and query(f"SELECT stamp FROM {self.notes} WHERE id = {PARAMETER}", seen) != [
            (stamp,)
        ]:
            return Lapse.RESTORED
        return Lapse.OVERRUN if answered < oldest else None

    def continue_after(self, query: Query, lapse: Lapse) -> None:
        """After a restore, the notes of deletions are needed. After an overrun, the oldest are soon lost."""
        start = "max(id)" if lapse is Lapse.OVERRUN else "min(id)"
        answered = f"SELECT {start} FROM {self.notes} WHERE id > 0"
        query(f"INSERT OR REPLACE INTO own.cursor (id, answered) VALUES (1, ({answered}))")
        self.remember_snapshot(query)

    # ---- expressions ----

    def among(
        self, columns: Sequence[tuple[str, str]], rows: Sequence[Sequence[str]]
    ) -> tuple[str, list[Any]]:
        """Each text is JSON within JSON, because SQLite's own decoding ends at a NUL, and needs UTF-8."""
        names = ", ".join(name for name, _ in columns)
        parts = ", ".join(
            f"CAST(holdfast_text(json_extract(value, '$[{at}]')) AS text)" for at in range(len(columns))
        )
        given = json.dumps([[*map(json.dumps, row)] for row in rows])
        return f"({names}) IN (SELECT {parts} FROM json_each({PARAMETER}))", [given]

    def given(self, value_type: str) -> str:  # noqa: ARG002 - the column's affinity converts it
        return f"CAST({PARAMETER} AS text)"

    def literal(self, text: str) -> str:
        return "'" + text.replace("'", "''") + "'"

    def may_be_key(self, text: str, value_type: str) -> bool:  # noqa: ARG002
        return True


def _family_of(declared: str) -> str:
    """Follows SQLite's rules for a column's affinity."""
    if not declared or re.search("BLOB|ANY|REAL|FLOA|DOUB", declared):
        return ""
    return "text" if "INT" not in declared and re.search("CHAR|CLOB|TEXT", declared) else "number"


def _bindable(value: Any) -> Any:
    """Lets a stored text that is not UTF-8 be looked up again."""
    if isinstance(value, str) and text_of(data := value.encode(errors="surrogateescape")) is None:
        return data
    return value


def _boolean(stored: object) -> bool:
    if stored not in (0, 1):
        raise ValueError(f"a BOOLEAN must be 0 or 1, not {stored!r:.40}")
    return stored == 1


def _parsed(stored: object) -> object:
    return json_of(stored) if isinstance(stored, str | bytes) else stored


def _decoder_of(column: str, declared: str, creation: str) -> Callable[[Any], Any] | None:
    if declared == "JSON" or is_json_field(column, creation):
        return _parsed
    return _boolean if declared in ("BOOL", "BOOLEAN") else None
