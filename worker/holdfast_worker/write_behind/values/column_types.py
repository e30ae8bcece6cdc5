"""Reads the columns of a table from the catalog of its database, and decides which converter suits each."""

from __future__ import annotations

import re
from typing import Any, Final

import sqlalchemy as sql

from holdfast_worker.django_columns import is_json_field
from holdfast_worker.write_behind.values.cells import Column

# The bits of tgtype: 1 for each row, 2 before, 4 insert.
_ATTRIBUTES: Final = """
    SELECT attname, atttypid, atttypmod,
        attnotnull AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = attrelid AND tgtype & 7 = 7),
        (SELECT array_position(conkey, attnum) FROM pg_constraint
            WHERE conrelid = attrelid AND contype = 'p'),
        CASE WHEN attidentity <> '' THEN 'nextval()'
            ELSE coalesce(pg_get_expr(adbin, adrelid), typdefault) END,
        (SELECT min(seqrelid) FROM pg_sequence WHERE seqrelid IN (
            SELECT refobjid FROM pg_depend WHERE classid = CAST('pg_attrdef' AS regclass) AND objid = d.oid
            UNION SELECT objid FROM pg_depend WHERE refclassid = CAST('pg_class' AS regclass)
                AND refobjid = attrelid AND refobjsubid = attnum AND deptype = 'i'))
    FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
        LEFT JOIN pg_attrdef d ON adrelid = attrelid AND adnum = attnum
    WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
_CONSTANT: Final = re.compile(r"(?i)([+-]?[\d.]+|true|false|null|x?'([^']|'')*')(::[^()']+(\([\d,]+\))?)?")
# The query uses to_jsonb because servers before version 14 have no rngmultitypid.
_TYPE: Final = """
    SELECT format_type(t.oid, %s) AS shown, quote_ident(nspname) || '.' || quote_ident(typname) AS name,
        CASE WHEN nspname = 'pg_catalog' OR typname = 'citext' THEN typname END AS known,
        typtype, typbasetype, typtypmod, typrelid, typdelim,
        CASE WHEN typinput = CAST('array_in' AS regproc) THEN typelem END AS element,
        (SELECT rngsubtype FROM pg_range r
            WHERE t.oid IN (rngtypid, CAST(to_jsonb(r) ->> 'rngmultitypid' AS oid))) AS bound,
        scale(CAST(CAST(0 AS money) AS numeric)) AS cents, getdatabaseencoding() AS encoding
    FROM pg_type t JOIN pg_namespace n ON n.oid = typnamespace WHERE t.oid = %s
"""
_KINDS: Final[dict[str, tuple[str, int | None]]] = {
    **dict.fromkeys(("text", "varchar", "citext"), ("text", None)),
    **dict.fromkeys(("json", "jsonb"), ("json", None)),
    **dict.fromkeys(("uuid", "inet", "cidr", "macaddr", "macaddr8", "bit", "varbit", "xml"), ("exact", None)),
    **{name: (name, None) for name in ("date", "time", "timetz", "timestamp", "timestamptz", "interval")},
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
}
# The first part that is in a declared type decides. Up to DOUB these are SQLite's rules of affinity.
_KINDS_OF_SQLITE: Final = (
    ("INT", "integer"), ("CHAR", "text"), ("CLOB", "text"), ("TEXT", "text"), ("BLOB", "bytes"),
    ("REAL", "float"), ("FLOA", "float"), ("DOUB", "float"),
    ("BOOL", "boolean"), ("JSON", "loose json"), ("NUM", "number"), ("DEC", "number"), ("", "loose"),
)  # fmt: skip
_KINDS_OF_DJANGO: Final = {"datetime": "django datetime", "time": "django time", "date": "date"}
_KINDS_OF_SQLALCHEMY: Final = {
    **dict.fromkeys(("DATETIME", "TIMESTAMP"), "sqlalchemy datetime"),
    "TIME": "sqlalchemy time",
    "DATE": "date",
}


def of_postgresql(connection: sql.Connection, relation: int, *, is_nested: bool = False) -> list[Column]:
    """Returns the columns of a table, or the fields of a composite type."""
    attributes = connection.exec_driver_sql(_ATTRIBUTES, (relation,)).all()
    used = {(row.atttypid, row.atttypmod) for row in attributes}
    types = {each: _type(connection, *each, is_nested) for each in used}
    columns = []
    for name, oid, modifier, is_required, place, default, sequence in attributes:
        column = types[oid, modifier]._replace(name=name, is_required=is_required, primary_place=place or 0)
        if sequence and default.startswith("nextval(") and column.kind in ("integer", "decimal"):
            column = column._replace(sequence=sequence)
        columns.append(_with_default(connection, column, default))
    return columns


def _with_default(connection: sql.Connection, column: Column, default: str | None) -> Column:
    """Returns the column with its default filled in, given the default's SQL expression."""
    if default is None:
        return column
    if not _CONSTANT.fullmatch(default):
        return column._replace(is_required=False, is_computed=True)
    if column.cast:
        default = f"CAST(CAST({default.replace('%', '%%')} AS {column.cast}) AS text)"
    cell = connection.exec_driver_sql(f"SELECT {default}").scalar()
    return column._replace(is_required=False, default=cell)


def _type(connection: sql.Connection, oid: int, modifier: int, is_nested: bool) -> Column:
    """Describes a PostgreSQL type as an unnamed Column.

    `is_nested` means that the type is parsed as part of another type's text, so no cast applies to it.
    """
    type_row = connection.exec_driver_sql(_TYPE, (modifier, oid)).one()
    own = Column(
        "", type_row.shown, "other", cast=type_row.name.replace("%", "%%"), delimiter=type_row.typdelim
    )
    if type_row.typtype == "d":
        return _type(connection, type_row.typbasetype, type_row.typtypmod, is_nested)._replace(type=own.type)
    if type_row.element:
        item = _type(connection, type_row.element, modifier, is_nested)
        if item.is_array or is_nested:  # given as text
            return own._replace(is_doubtful=True)
        return item._replace(type=own.type, cast=f"{item.cast}[]", is_array=True)
    if type_row.bound:
        kind, parts = "range", [_type(connection, type_row.bound, -1, True)]
    elif type_row.typrelid:
        kind, parts = "composite", of_postgresql(connection, type_row.typrelid, is_nested=True)
    else:
        return (
            own._replace(kind="exact")
            if type_row.typtype == "e"
            else _base(own, type_row, modifier, is_nested)
        )
    return own._replace(kind=kind, parts=tuple(parts), is_doubtful=any(part.is_doubtful for part in parts))


def _base(own: Column, type_row: Any, modifier: int, is_nested: bool) -> Column:
    if type_row.known == "money" and not is_nested:  # in some locales, money reads "1.25" as 125
        return own._replace(kind="money", size=type_row.cents, cast="pg_catalog.numeric")
    kind, size = _KINDS.get(type_row.known, ("other", None))
    if modifier >= 0 and kind == "decimal":  # the scale, as 11 bits with a sign
        size = ((modifier - 4 & 0x7FF) ^ 0x400) - 0x400
    elif modifier >= 0 and kind not in ("other", "exact"):
        size = modifier - 4 if kind in ("text", "padded") else modifier
    # These encodings have one code for some pairs of characters.
    is_recoded = kind in ("text", "padded", "json") and type_row.encoding.startswith("EUC")
    return own._replace(
        kind=kind,
        size=size,
        counts_bytes=type_row.known in ("char", "name") or type_row.encoding == "SQL_ASCII",
        is_doubtful=kind == "other" or is_recoded or (kind == "interval" and modifier >= 0),
    )


def of_sqlite(connection: sql.Connection, table: str) -> list[Column]:
    query = 'SELECT name, type, "notnull", pk, dflt_value FROM pragma_table_info(?)'
    rows = connection.exec_driver_sql(query, (table,)).all()
    tables = connection.exec_driver_sql("PRAGMA main.table_list")  # versions without STRICT lack this too
    is_strict = tables.returns_rows and any(row.name == table and row.strict for row in tables.all())
    has_one_key = sum(bool(row.pk) for row in rows) == 1
    columns = []
    for name, declared, is_required, place, default in rows:
        kind = next(kind for part, kind in _KINDS_OF_SQLITE if part in declared.upper())
        if not declared or (is_strict and declared.upper() == "ANY"):
            kind = "untyped"
        is_rowid = place and has_one_key and declared.upper() == "INTEGER"
        column = Column(name, declared, kind, is_required=is_required and not is_rowid, primary_place=place)
        columns.append(_with_default(connection, column, default))
    query = "SELECT sql FROM sqlite_master WHERE type = 'table' AND name = ?"
    definition, migrations = (
        connection.exec_driver_sql(query, (name,)).scalar() or "" for name in (table, "django_migrations")
    )
    return [each._replace(orm_kind=_orm_kind(each, definition, bool(migrations))) for each in columns]


def _orm_kind(column: Column, definition: str, has_django: bool) -> str:
    """Returns the converter that matches the ORM which created the column, or an empty string.

    SQLite compares these values as text, so an ORM finds only its own spelling.
    """
    if column.type.lower() == "char(32)":  # Django and SQLAlchemy both store UUIDs this way
        return "hex uuid"
    if is_json_field(column.name, definition):
        return "django json"
    if " (\n\t" in definition and ", \n\t" in definition:  # as SQLAlchemy and Alembic lay it out
        return _KINDS_OF_SQLALCHEMY.get(column.type, "")
    is_of_django = has_django and f'"{column.name}" {column.type} ' in definition
    return _KINDS_OF_DJANGO.get(column.type, "") if is_of_django else ""
