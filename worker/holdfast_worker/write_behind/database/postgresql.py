"""The dialect for PostgreSQL, which uses psycopg.

The rows of a statement travel as one JSON parameter, so there is no protocol overhead per row. Settings last
one transaction, and nothing is prepared, so a pooler such as PgBouncer may be in between.
"""
# ruff: noqa: S608 - names are quoted

from __future__ import annotations

import contextlib
import zlib
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, ClassVar, Final

import msgspec
import sqlalchemy as sql

from holdfast_worker.connections import Unusable, postgresql_engine
from holdfast_worker.write_behind.database.dialect import Dialect, Refusal, Traits, Version
from holdfast_worker.write_behind.database.links import Event, Link, Name
from holdfast_worker.write_behind.values import column_types
from holdfast_worker.write_behind.values.cells import Column

LOCK_MS: Final = 2000
"""How long a transaction waits for its table and its position row."""
_BEGIN: Final = """
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    SET LOCAL application_name = '{application}';
    SET LOCAL lock_timeout = {lock_ms};
    SET LOCAL statement_timeout = '20s';
    SET LOCAL idle_in_transaction_session_timeout = '15s';
    SET LOCAL DateStyle = ISO;
    SET LOCAL array_nulls = on;
    SET LOCAL extra_float_digits = 3;
    SELECT set_config('jit', 'off', true) WHERE current_setting('jit', true) = 'on';
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'
"""
_FIND: Final = """
    SELECT nspname, relname, c.oid, relkind, relpersistence
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = to_regclass(%s)
"""
_VERSION: Final = """
    SELECT string_agg(concat_ws(' ', attrelid, attname, atttypid, atttypmod, attnotnull, attidentity,
        (SELECT oid FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum)),
        ',' ORDER BY attnum), concat(
        (SELECT (count(*), max(oid)) FROM pg_trigger), (SELECT (count(*), max(oid)) FROM pg_rewrite),
        (SELECT array_agg(xmin) FROM pg_policy WHERE polrelid = %(table)s), row_security_active(%(table)s),
        (SELECT count(*) FROM pg_inherits WHERE inhparent = %(table)s), current_setting('track_counts'))
    FROM pg_attribute WHERE attrelid = to_regclass(%(name)s) AND attnum > 0
"""
"""The query for `Version`. Every foreign key has triggers, so they reveal its changes too."""
_PARTS: Final = """(
    WITH RECURSIVE parts(relid) AS (
        SELECT CAST({} AS oid) UNION SELECT inhrelid FROM pg_inherits JOIN parts ON inhparent = relid
        WHERE (SELECT relispartition FROM pg_class WHERE oid = inhrelid)
    ) TABLE parts
)"""
"""A subquery for a table and its partitions. Servers before version 12 have no pg_partition_tree."""
# The bits of tgtype: 1 for each row, 2 before, 8 delete.
_TRAITS: Final = rf"""
    WITH triggers AS (
        SELECT tgtype, prosrc, tginitdeferred FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid
        WHERE NOT tgisinternal AND tgrelid IN {_PARTS.format("%(table)s")}
    ), rules AS (
        SELECT ev_type, is_instead, pg_get_ruledef(oid) ~ '\mUPDATE\s' AS updates
        FROM pg_rewrite WHERE ev_class = %(table)s
    ), policies AS (
        SELECT polpermissive, pg_get_expr(polqual, polrelid) = 'true' AS shows_all FROM pg_policy
        WHERE polrelid = %(table)s AND polcmd IN ('r', '*')
        AND EXISTS (SELECT FROM unnest(polroles) AS r WHERE r = 0 OR pg_has_role(nullif(r, 0), 'USAGE'))
    )
    SELECT (SELECT count(*) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped),
        EXISTS (TABLE triggers) OR EXISTS (TABLE rules) OR has_policies OR has_heirs,
        EXISTS (SELECT FROM rules WHERE ev_type = '4' AND is_instead AND updates) OR EXISTS (
            SELECT FROM triggers WHERE tgtype & 11 = 11 AND prosrc ~* '\mupdate\s.*\mreturn\s+null\M'),
        has_policies,
        has_policies AND (NOT EXISTS (SELECT FROM policies WHERE polpermissive AND shows_all)
            OR EXISTS (SELECT FROM policies WHERE NOT polpermissive AND NOT shows_all)),
        has_heirs, current_setting('track_counts') = 'on', EXISTS (SELECT FROM triggers WHERE tginitdeferred)
    FROM pg_class c, row_security_active(c.oid) AS has_policies, LATERAL (
        SELECT relkind = 'r' AND EXISTS (SELECT FROM pg_inherits WHERE inhparent = c.oid) AS has_heirs) AS h
    WHERE c.oid = %(table)s
"""
# The foreign key of a single partition counts for its whole table too.
_LINKS: Final = """
    WITH RECURSIVE wholes(part, whole) AS (
        SELECT oid, oid FROM pg_class WHERE relkind IN ('r', 'p')
        UNION SELECT part, inhparent FROM wholes JOIN pg_inherits ON inhrelid = whole
            JOIN pg_class c ON c.oid = whole WHERE relispartition
    )
    SELECT DISTINCT cn.nspname, c.relname, pn.nspname, p.relname,
        ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = conrelid AND attnum = ANY(conkey)
            ORDER BY array_position(conkey, attnum)),
        ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = confrelid AND attnum = ANY(confkey)
            ORDER BY array_position(confkey, attnum)),
        confdeltype = 'c', confdeltype IN ('n', 'd'), confupdtype IN ('c', 'n', 'd'),
        conrelid = c.oid AND confrelid = p.oid AND c.oid <> p.oid AND NOT p.relispartition
            AND NOT row_security_active(p.oid) AND has_schema_privilege(pn.oid, 'USAGE')
            AND has_table_privilege(p.oid, 'SELECT') AND has_table_privilege(p.oid, 'UPDATE')
    FROM pg_constraint
        JOIN wholes cw ON cw.part = conrelid JOIN pg_class c ON c.oid = cw.whole
        JOIN wholes pw ON pw.part = confrelid JOIN pg_class p ON p.oid = pw.whole
        JOIN pg_namespace cn ON cn.oid = c.relnamespace JOIN pg_namespace pn ON pn.oid = p.relnamespace
    WHERE contype = 'f'
"""
_SCHEMAS: Final = """
    SELECT nspname, has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relname = %s AND relkind = 'r'
"""
_COUNT: Final = f"""(
    SELECT coalesce(sum(CASE given.cells ->> 2 WHEN 'DELETE' THEN pg_stat_get_xact_tuples_deleted(relid)
        WHEN 'INSERT' THEN pg_stat_get_xact_tuples_inserted(relid)
        ELSE pg_stat_get_xact_tuples_updated(relid) END), 0)
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace,
        LATERAL {_PARTS.format("c.oid")} AS parts
    WHERE nspname = CAST(given.cells ->> 0 AS name) AND relname = CAST(given.cells ->> 1 AS name)
)"""
_DISPLACE: Final = """
    SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = %s
    AND datname = current_database() AND usename = current_user AND pid <> pg_backend_pid()
"""
_GIVEN: Final = "jsonb_array_elements(CAST(%s AS jsonb)) WITH ORDINALITY AS given(cells, place)"
# These codes blame a row: cardinality, data, constraints, check options, limits such as the size of an index
# entry, and PL/pgSQL. Some types, such as tsvector and extension types, report bad input as a syntax error or
# an internal one.
_CODES_OF_ROWS: Final = ("21", "22", "23", "44", "54", "P0", "42601", "XX000")
# The detail of these errors shows the whole row, including columns that the key's readers may not see.
_CODES_WITH_THE_ROW: Final = ("23502", "23514")
_CODES_OF_LINKS: Final = ("23001", "23503")
_CODES_OF_ORDER: Final = (*_CODES_OF_LINKS, "23505", "23P01")
# A lock timeout, a deadlock, and a row that has moved to another partition.
_CODES_OF_LOCKS: Final = ("55P03", "40P01", "40001")
# RAISE in a trigger may have any code, and row-level security uses the code for a missing privilege.
_SOURCES_OF_ROWS: Final = ("exec_stmt_raise", "ExecWithCheckOptions")


class Postgresql(Dialect):
    """A table in PostgreSQL. Creating it raises Unusable if psycopg is missing."""

    TYPES: ClassVar = {
        "text": "text", "integer": "bigint", "number": "numeric", "boolean": "boolean", "json": "jsonb",
        "timestamp": "timestamptz", "bytes": "bytea",
    }  # fmt: skip
    LOCKING = "FOR NO KEY UPDATE"
    SHARING = "FOR KEY SHARE SKIP LOCKED"
    NOW_MS = "SELECT 1000 * extract(epoch FROM clock_timestamp())"
    # This also covers subtransactions. No other transaction that is in progress has visible rows.
    WRITTEN = """CASE WHEN age(stored.xmin) BETWEEN -100000 AND 0
        THEN txid_status(txid_current() - age(stored.xmin)) = 'in progress' END"""

    def __init__(self, url: sql.URL, schema: str, table: str) -> None:
        super().__init__(schema, table)
        self.engine = postgresql_engine(url)

    @property
    def _application(self) -> str:
        return f"holdfast write-behind {zlib.crc32(self.name.encode()):08x}"

    @property
    def _name_as_value(self) -> str:
        return self.name.replace("%%", "%")

    def begin(self, connection: sql.Connection, *, writes: bool = True) -> None:  # noqa: ARG002
        connection.exec_driver_sql(_BEGIN.format(application=self._application, lock_ms=LOCK_MS))

    def find(self, connection: sql.Connection) -> bool:
        for name in (self._name_as_value, self._name_as_value.lower()):  # as for a name without quotes
            if row := connection.exec_driver_sql(_FIND, (name,)).first():
                self.schema, self.table, self._oid, kind, persistence = row
                if kind not in "rp":
                    raise Unusable(f"{self.table} is not a table, but a view or similar: name a table")
                if persistence != "p":
                    raise Unusable(f"table {self.table} is UNLOGGED, so a crash would empty it")
                return True
        return False

    def version(self, connection: sql.Connection) -> Version:
        connection.exec_driver_sql(f"LOCK TABLE ONLY {self.name} IN ROW EXCLUSIVE MODE")
        row = connection.exec_driver_sql(_VERSION, {"name": self._name_as_value, "table": self._oid}).one()
        return Version(*row)

    def columns(self, connection: sql.Connection) -> list[Column]:
        columns = column_types.of_postgresql(connection, self._oid)
        self._has_bytes = any(each.kind == "bytes" for each in columns)
        return columns

    def traits(self, connection: sql.Connection) -> Traits:
        *traits, self._defers_triggers = connection.exec_driver_sql(_TRAITS, {"table": self._oid}).one()
        return Traits(*traits)

    def links(self, connection: sql.Connection) -> list[Link]:
        return [
            Link((child_schema, child), (parent_schema, parent), *details)
            for child_schema, child, parent_schema, parent, *details in connection.exec_driver_sql(_LINKS)
        ]

    def schemas_with(self, connection: sql.Connection, table: str) -> list[tuple[str, bool]]:
        return [(schema, may_read) for schema, may_read in connection.exec_driver_sql(_SCHEMAS, (table,))]

    def given(self, at: int) -> str:
        return f"given.cells ->> {at}"

    def spelled(self, key: Column, value: str) -> str:
        if key.kind == "bytes":
            return f"(chr(92) || 'x' || encode({value}, 'hex'))"
        if key.is_key_part and key.kind.startswith("timestamp"):
            zone, ending = (" AT TIME ZONE 'UTC'", "Z") if key.kind == "timestamptz" else ("", "")
            text = f"""replace(to_char({value}{zone}, 'YYYY-MM-DD"T"HH24:MI:SS.US{ending}'), '.000000', '')"""
        elif key.kind in ("decimal", "money") and key.size is not None:
            text = f"CAST(round(CAST({value} AS numeric), {key.size}) AS text)"
        elif key.kind in ("other", "interval"):
            text = f"concat(CAST({value} AS {key.declared}))"
        else:  # a cast changes inet
            text = f"concat({value})" if key.kind == "exact" else f"CAST({value} AS text)"
        return f'{text} COLLATE "C"'

    def same(self, column: Column, stored: str, cell: str) -> str:
        """Compares the stored value and the cell as JSON, because not every type has an equality operator."""
        return f"to_jsonb({stored}) IS NOT DISTINCT FROM to_jsonb(CAST({cell} AS {column.declared}))"

    def heads(self, table: str, names: str, cells: str, settings: str) -> tuple[str, str, str]:
        return (
            f"INSERT INTO {table} ({names}) OVERRIDING SYSTEM VALUE SELECT {cells} FROM {_GIVEN}",
            f"UPDATE {table} SET {settings} FROM {_GIVEN}",
            f"DELETE FROM {table} USING {_GIVEN}",
        )

    def explain(self, connection: sql.Connection, statement: str, _width: int) -> None:
        self._execute(connection, f"EXPLAIN {statement}", []).all()

    def run(self, connection: sql.Connection, statement: str, rows: Sequence[Sequence[Any]]) -> int:
        return self._execute(connection, statement, rows).rowcount

    def select(
        self, connection: sql.Connection, rows: Sequence[Sequence[Any]], condition: str, *values: str
    ) -> Sequence[Any]:
        query = f"SELECT {', '.join(('given.place - 1', *values))} FROM {_GIVEN} WHERE {condition}"
        return self._execute(connection, query, rows).all() if rows else []

    def _execute(
        self, connection: sql.Connection, statement: str, rows: Sequence[Sequence[Any]]
    ) -> sql.CursorResult[Any]:
        if self._has_bytes:
            rows = [[rf"\x{cell.hex()}" if type(cell) is bytes else cell for cell in row] for row in rows]
        return connection.exec_driver_sql(statement, (msgspec.json.encode(rows).decode(),))

    @contextlib.contextmanager
    def counting(
        self, connection: sql.Connection, events: Sequence[Event], _keys: Sequence[Column]
    ) -> Iterator[Counter[Event]]:
        """Counts the row changes made inside the `with` block, using the session's statistics.

        These statistics are exact, and are not reset during a transaction.
        """
        rows = [(*name, event) for name, event in events]
        before = dict(self.select(connection, rows, "true", _COUNT))
        counts: Counter[Event] = Counter()
        yield counts
        if self._defers_triggers:
            connection.exec_driver_sql("SET CONSTRAINTS ALL IMMEDIATE")
        for at, count in self.select(connection, rows, "true", _COUNT):
            counts[events[at]] = int(count - before[at])

    def limit_lock_waits(self, connection: sql.Connection, wait_ms: int) -> None:
        connection.exec_driver_sql(f"SET LOCAL lock_timeout = {wait_ms}")

    def refusal(self, error: Any, needs: frozenset[Name]) -> Refusal | None:
        code = error.sqlstate or ""
        if code.startswith(_CODES_OF_ROWS) or error.diag.source_function in _SOURCES_OF_ROWS:
            needs = needs if code in _CODES_OF_LINKS else frozenset()
            return Refusal(self.cause(error), code in _CODES_OF_ORDER, needs)
        return None

    def is_late(self, error: Any) -> bool:
        return bool(error.sqlstate == "57014")

    def is_lock(self, error: Any) -> bool:
        return error.sqlstate in _CODES_OF_LOCKS

    def cause(self, error: Any) -> str:
        if self.is_lock(error):
            return "another transaction keeps the table or one of its rows locked"
        if not (message := error.diag.message_primary):
            return super().cause(error)
        detail = None if error.sqlstate in _CODES_WITH_THE_ROW else error.diag.message_detail
        return f"{message}: {detail.removesuffix('.')}" if detail else str(message)

    def displace_others(self, connection: sql.Connection) -> None:
        with contextlib.suppress(sql.exc.ProgrammingError), connection.begin_nested():  # it may be forbidden
            connection.exec_driver_sql(_DISPLACE, (self._application,))
