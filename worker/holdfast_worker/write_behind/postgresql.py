"""A table in PostgreSQL, by psycopg.

The rows of a statement travel as one JSON parameter, so neither side does any work of the protocol for each
row. Settings last one transaction, and nothing is prepared, so a pooler such as PgBouncer may be in between.
"""
# ruff: noqa: S608 - names are quoted

from __future__ import annotations

import contextlib
import os
import socket
import zlib
from collections.abc import Sequence
from typing import Any, ClassVar, Final

import msgspec
import sqlalchemy as sql

from holdfast_worker.write_behind.cells import Column
from holdfast_worker.write_behind.dialect import Dialect, Refusal, Unusable, Verb

LOCK_MS: Final = 2000
"""How long a transaction waits for another one."""
_CONNECTING: Final = {"connect_timeout": "10", "tcp_user_timeout": "20000", "keepalives_idle": "10"}
_BEGIN: Final = """
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    SET LOCAL application_name = '{application}';
    SET LOCAL lock_timeout = {lock_ms};
    SET LOCAL statement_timeout = '20s';
    SET LOCAL idle_in_transaction_session_timeout = '15s';
    SET LOCAL DateStyle = ISO;
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'
"""
_FIND: Final = """
    SELECT nspname, relname, c.oid, relkind, relpersistence
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = to_regclass(%s)
"""
_VERSION: Final = """
    SELECT string_agg(concat_ws(' ', attname, atttypid, atttypmod, attnotnull, atthasdef), ','
        ORDER BY attnum)
    FROM pg_attribute WHERE attrelid = to_regclass(%s) AND attnum > 0
"""
# Follows domains and arrays down to the type of the elements.
_COLUMNS: Final = """
    WITH RECURSIVE layers(attnum, type, size, is_array, has_default) AS (
        SELECT attnum, atttypid, atttypmod, false, atthasdef OR attidentity <> ''
        FROM pg_attribute WHERE attrelid = %(table)s AND attnum > 0 AND NOT attisdropped
      UNION ALL
        SELECT attnum, CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, greatest(size, typtypmod),
            is_array OR typtype <> 'd', has_default OR typdefault IS NOT NULL
        FROM layers JOIN pg_type t ON t.oid = type WHERE typtype = 'd' OR typcategory = 'A'
    )
    SELECT attname, format_type(atttypid, atttypmod), nspname, typname, size, is_array,
        attnotnull AND NOT has_default,
        attnum IN (SELECT unnest(conkey) FROM pg_constraint WHERE conrelid = attrelid AND contype = 'p')
    FROM layers JOIN pg_attribute USING (attnum) JOIN pg_type t ON t.oid = type
        JOIN pg_namespace n ON n.oid = typnamespace
    WHERE attrelid = %(table)s AND typtype <> 'd' AND typcategory <> 'A' ORDER BY attnum
"""
_DISPLACE: Final = """
    SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = %s
    AND datname = current_database() AND usename = current_user AND pid <> pg_backend_pid()
"""
_GIVEN: Final = "jsonb_array_elements(CAST(%s AS jsonb)) WITH ORDINALITY AS given(cells, place)"
_KINDS: Final[dict[str, tuple[str, int | None]]] = {
    **dict.fromkeys(("text", "varchar", "citext"), ("text", None)),
    **dict.fromkeys(("json", "jsonb"), ("json", None)),
    **{name: (name, None) for name in ("date", "time", "timetz", "timestamp", "timestamptz")},
    "bpchar": ("padded", None),
    "char": ("text", 1),
    "name": ("text", 63),
    "bytea": ("bytes", None),
    "bool": ("boolean", None),
    "int2": ("integer", 16),
    "int4": ("integer", 32),
    "int8": ("integer", 64),
    "float4": ("float", 32),
    "float8": ("float", 64),
    "numeric": ("decimal", None),
    "money": ("decimal", 2),
}
# Cardinality, data, constraints, check options, limits such as the size of an index entry, and PL/pgSQL.
# Some types, such as tsvector and those of extensions, report bad input as a syntax error or an internal one.
_CODES_OF_ROWS: Final = ("21", "22", "23", "44", "54", "P0", "42601", "XX000")
# Their detail has the whole row, also columns that the readers of the key may not see.
_CODES_WITH_THE_ROW: Final = ("23502", "23514")
_CODES_OF_ORDER: Final = ("23001", "23503", "23505", "23P01")
# RAISE in a trigger may have any code, and row-level security has that of a missing privilege.
_SOURCES_OF_ROWS: Final = ("exec_stmt_raise", "ExecWithCheckOptions")


class Postgresql(Dialect):
    """See the module docstring. Raises ImportError."""

    TYPES: ClassVar = {
        "text": "text", "integer": "bigint", "number": "numeric", "boolean": "boolean", "json": "jsonb",
        "timestamp": "timestamptz", "bytes": "bytea",
    }  # fmt: skip

    def __init__(self, url: sql.URL, schema: str, table: str) -> None:
        super().__init__(schema, table)
        url = url.set(drivername="postgresql+psycopg", query={**_CONNECTING, **url.query})
        options = {"prepare_threshold": None, "client_encoding": "utf8"}
        self.engine = sql.create_engine(url, poolclass=sql.NullPool, connect_args=options)

    @property
    def _application(self) -> str:
        return f"holdfast write-behind {zlib.crc32(self.name.encode()):08x}"

    @property
    def _name_as_value(self) -> str:
        return self.name.replace("%%", "%")

    def begin(self, connection: sql.Connection) -> None:
        connection.exec_driver_sql(_BEGIN.format(application=self._application, lock_ms=LOCK_MS))

    def find(self, connection: sql.Connection) -> bool:
        for name in (self._name_as_value, self._name_as_value.lower()):  # as for a name without quotes
            if found := connection.exec_driver_sql(_FIND, (name,)).first():
                self.schema, self.table, self._oid, kind, persistence = found
                if kind not in "rp":
                    raise Unusable(f"{self.table} is a view or the like: name a table")
                if persistence != "p":
                    raise Unusable(f"table {self.table} is UNLOGGED, so a crash would empty it")
                return True
        return False

    def version(self, connection: sql.Connection) -> Any:
        connection.exec_driver_sql(f"LOCK TABLE ONLY {self.name} IN ROW EXCLUSIVE MODE")
        return connection.exec_driver_sql(_VERSION, (self._name_as_value,)).scalar()

    def columns(self, connection: sql.Connection) -> list[Column]:
        columns = []
        for row in connection.exec_driver_sql(_COLUMNS, {"table": self._oid}):
            name, shown, schema, base, modifier, is_array, is_required, is_primary = row
            kind, size = _KINDS.get(base, ("other", None))
            if modifier >= 0 and kind != "other":
                size = _size_of(kind, modifier)
            base = "numeric" if base == "money" else base  # in some locales, money reads "1.25" as 125
            cast = f"{self.quoted(schema)}.{self.quoted(base)}{'[]' * is_array}"
            columns.append(Column(name, shown, kind, size, cast, is_array, is_required, is_primary))
        return columns

    def prepare(self, connection: sql.Connection, key: Column, others: Sequence[Column]) -> None:
        columns = [key, *others]
        self._binary = [at for at, each in enumerate(columns) if each.kind == "bytes" and not each.is_array]
        names = [self.quoted(column.name) for column in columns]
        cells = [f"CAST(given.cells ->> {at} AS {column.cast})" for at, column in enumerate(columns)]
        table, stored = f"{self.name} AS stored", f"stored.{names[0]}"
        own_row = f"{stored} = {cells[0]} AND {_spelled(key, stored)} = given.cells ->> 0"
        insert = f"""
            INSERT INTO {table} ({", ".join(names)}) OVERRIDING SYSTEM VALUE
            SELECT {", ".join(cells)} FROM {_GIVEN} WHERE {_spelled(key, cells[0])} = given.cells ->> 0
            ON CONFLICT ({names[0]})"""
        as_given = ", ".join(f"{name} = {cell}" for name, cell in zip(names[1:], cells[1:], strict=True))
        self._statements = {
            "add": f"{insert} DO NOTHING",
            "write": f"""
                {insert} DO UPDATE SET {", ".join(f"{name} = excluded.{name}" for name in names[1:])}
                WHERE {_spelled(key, stored)} = {_spelled(key, f"excluded.{names[0]}")}""",
            "update": f"UPDATE {table} SET {as_given} FROM {_GIVEN} WHERE {own_row} RETURNING given.place",
            "remove": f"DELETE FROM {table} USING {_GIVEN} WHERE {own_row}",
        }
        self._spellings = f"""
            SELECT {_spelled(key, cells[0])},
                (SELECT {_spelled(key, stored)} FROM {table} WHERE {stored} = {cells[0]})
            FROM {_GIVEN} ORDER BY place"""
        # As JSON, because not every type has an equality.
        self._holds = f"""
            SELECT 1 FROM {table}, {_GIVEN} WHERE {own_row}
            AND to_jsonb(ROW({", ".join(f"stored.{name}" for name in names)}))
                = to_jsonb(ROW({", ".join(cells)}))"""
        found = f"SELECT FROM {table} WHERE {own_row}"
        self._locked = f"""
            SELECT place - 1 FROM {_GIVEN}
            WHERE EXISTS ({found}) AND NOT EXISTS ({found} FOR UPDATE SKIP LOCKED)"""
        plans = {
            verb: connection.exec_driver_sql(f"EXPLAIN VERBOSE {statement}", ("[]",)).scalars().all()
            for verb, statement in self._statements.items()
        }
        self._has_sequence = any("nextval(" in line for line in plans["add"])

    def apply(self, connection: sql.Connection, verb: Verb, rows: Sequence[Sequence[Any]]) -> int:
        updated: set[int] = set()
        if verb == "write" and self._has_sequence:  # an upsert takes a number even if it only updates
            updated.update(self._run(connection, self._statements["update"], rows).scalars())
            rows = [row for place, row in enumerate(rows, 1) if place not in updated]
        return len(updated) + int(self._run(connection, self._statements[verb], rows).rowcount)

    def holds(self, connection: sql.Connection, cells: Sequence[Any]) -> bool:
        return self._run(connection, self._holds, [cells]).first() is not None

    def locked(self, connection: sql.Connection, keys: Sequence[Any]) -> list[int]:
        return list(self._run(connection, self._locked, [[key] for key in keys]).scalars())

    def spellings(self, connection: sql.Connection, keys: Sequence[Any]) -> list[tuple[Any, Any]]:
        found = self._run(connection, self._spellings, [[key] for key in keys])
        if 0 in self._binary:
            return [(key, stored and key) for key, (_, stored) in zip(keys, found, strict=True)]
        return [(spelled, stored) for spelled, stored in found]

    def _run(self, connection: sql.Connection, statement: str, rows: Sequence[Sequence[Any]]) -> Any:
        if self._binary:
            rows = [[rf"\x{cell.hex()}" if type(cell) is bytes else cell for cell in row] for row in rows]
        return connection.exec_driver_sql(statement, (msgspec.json.encode(rows).decode(),))

    def refusal(self, problem: Any) -> Refusal | None:
        code = problem.sqlstate or ""
        if code.startswith(_CODES_OF_ROWS) or problem.diag.source_function in _SOURCES_OF_ROWS:
            return Refusal(self.cause(problem), code in _CODES_OF_ORDER)
        return None

    def is_late(self, problem: Any) -> bool:
        return bool(problem.sqlstate == "57014")

    def is_lock(self, problem: Any) -> bool:
        return bool(problem.sqlstate == "55P03")

    def cause(self, problem: Any) -> str:
        if self.is_lock(problem):
            return "another transaction keeps the table or one of its rows locked"
        if not (message := problem.diag.message_primary):
            return super().cause(problem)
        detail = None if problem.sqlstate in _CODES_WITH_THE_ROW else problem.diag.message_detail
        return f"{message}: {detail.removesuffix('.')}" if detail else str(message)

    def displace_others(self, connection: sql.Connection) -> None:
        with contextlib.suppress(sql.exc.ProgrammingError), connection.begin_nested():  # it may be forbidden
            connection.exec_driver_sql(_DISPLACE, (self._application,))

    def check_commit(self) -> None:
        """The server has confirmed it."""

    def interrupt(self, connection: Any) -> None:
        with socket.socket(fileno=os.dup(connection.fileno())) as channel:
            channel.shutdown(socket.SHUT_RDWR)


def _size_of(kind: str, modifier: int) -> int:
    if kind == "decimal":  # the scale, as 11 bits with a sign
        return ((modifier - 4 & 0x7FF) ^ 0x400) - 0x400
    return modifier - 4 if kind in ("text", "padded") else modifier


def _spelled(key: Column, value: str) -> str:
    """SQL for the text of a key, which compares byte by byte."""
    if key.kind == "bytes":
        return f"(chr(92) || 'x' || encode({value}, 'hex'))"
    text = f"concat({value})" if key.kind == "other" else f"CAST({value} AS text)"  # a cast changes inet
    return f'{text} COLLATE "C"'
