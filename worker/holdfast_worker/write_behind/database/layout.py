"""Finds the columns of a mapping in its table, and reports what does not match."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_worker.connections import Unusable
from holdfast_worker.write_behind.database.dialect import Dialect
from holdfast_worker.write_behind.mapping import RISKS, Mapping, Source
from holdfast_worker.write_behind.values.cells import Column


def definition(mapping: Mapping, dialect: Dialect) -> str:
    """Returns the CREATE TABLE statement for the mapping."""
    keys = mapping.keys or (Source("name" if mapping.devices else "key"),)
    columns = []
    for source in (*keys, *(mapping.sources or mapping.default_sources)):
        column = f"{dialect.quoted(source.column)} {dialect.TYPES[source.type or 'text']}"
        if source in keys:
            column += " NOT NULL"
        columns.append(column)
    primary = ", ".join(dialect.quoted(key.column) for key in keys)
    return f"CREATE TABLE {dialect.name} ({', '.join(columns)}, PRIMARY KEY ({primary}))"


def match(mapping: Mapping, columns: Sequence[Column]) -> tuple[list[Column], list[tuple[Source, Column]]]:
    """Returns the key columns and each source's column, or raises Unusable if the table does not fit.

    A join table may have no sources.
    """
    if {"base64", "text-as-bytes"} <= set(mapping.accepts or ()):
        raise Unusable("a string cannot be both: give --accept base64 or --accept text-as-bytes")
    primary = sorted((each for each in columns if each.primary_place), key=lambda each: each.primary_place)
    keys = [_named(mapping, columns, key.column) for key in mapping.keys] or primary
    if not keys:
        raise Unusable(f"table {mapping.label} has no primary key: give --key the columns of a unique index")
    may_be_set = len(keys) > 1 or len(columns) == 1
    sources = _sources(mapping, columns, may_be_none=may_be_set and not mapping.only_updates)
    targets = [(source, _named(mapping, columns, source.column)) for source in sources]
    filled = [*keys, *(column for _, column in targets)]
    for column in columns:
        if filled.count(column) > 1:
            is_key = keys.count(column) == 1
            twice = "gets the key, so no --column may name it" if is_key else "is named twice"
            raise Unusable(f"column {column.name} of table {mapping.label} {twice}")
    lacking = [column.name for column in columns if column.is_required and column not in filled]
    if lacking and not mapping.only_updates:
        others = f". The same applies to {','.join(lacking[1:])}" if lacking[1:] else ""
        raise Unusable(
            f"column {lacking[0]} of table {mapping.label} is NOT NULL, and the job has nothing for it:"
            f" give it a default in the database, or give the job --column for it, or --update-only{others}"
        )
    for key in keys:
        if key.kind == "untyped" and not mapping.allows("untyped-key"):
            raise Unusable(
                f"column {key.name} of table {mapping.label} has no type, and {RISKS['untyped-key']}:"
                " declare it as TEXT or INTEGER, or give the job --accept untyped-key"
            )
        if key.is_array or key.kind in ("json", "boolean", "float"):
            flaw = f"is {key.type}, which cannot hold keys"
            raise Unusable(f"column {key.name} of table {mapping.label} {flaw}: name others as --key")
    return [key._replace(is_key_part=len(keys) > 1) for key in keys], targets


def _sources(mapping: Mapping, columns: Sequence[Column], *, may_be_none: bool) -> Sequence[Source]:
    if mapping.sources:
        return mapping.sources
    names = {column.name.lower() for column in columns}
    if (sources := [source for source in mapping.default_sources if source.column in names]) or may_be_none:
        return sources
    wanted = " or ".join(source.column for source in mapping.default_sources)
    raise Unusable(
        f"table {mapping.label} has no column {wanted}: name the columns to fill with --column or --value."
        f" It has: {_listed(columns)}"
    )


def _named(mapping: Mapping, columns: Sequence[Column], name: str) -> Column:
    matches = [column for column in columns if column.name == name]
    matches = matches or [column for column in columns if column.name.lower() == name.lower()]
    if len(matches) != 1:
        raise Unusable(f"table {mapping.label} has no column {name}; it has: {_listed(columns)}")
    return matches[0]


def _listed(columns: Sequence[Column]) -> str:
    return ", ".join(column.name for column in columns[:30]) + (", ..." if len(columns) > 30 else "")
