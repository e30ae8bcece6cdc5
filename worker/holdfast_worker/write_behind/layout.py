"""Finds the columns of a mapping in its table, and says what does not match."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_worker.write_behind.cells import Column
from holdfast_worker.write_behind.dialect import Dialect, Unusable
from holdfast_worker.write_behind.mapping import Mapping, Source


def definition(mapping: Mapping, dialect: Dialect) -> str:
    """The statement that creates a table for the mapping."""
    key = mapping.key or Source("name" if mapping.devices else "key")
    first, *others = (
        f"{dialect.quoted(source.column)} {dialect.TYPES[source.type or 'text']}"
        for source in (key, *(mapping.sources or mapping.default_sources))
    )
    return f"CREATE TABLE {dialect.name} ({first} NOT NULL PRIMARY KEY, {', '.join(others)})"


def match(mapping: Mapping, columns: Sequence[Column]) -> tuple[Column, list[tuple[Source, Column]]]:
    """The column of the key, and that of each source. Raises Unusable."""
    primary = [column for column in columns if column.is_primary]
    if mapping.key is None and len(primary) != 1:
        flaw = "a primary key of several columns" if primary else "no primary key"
        raise Unusable(f"table {mapping.label} has {flaw}: name one column with a unique index as --key")
    key = _named(mapping, columns, mapping.key.column) if mapping.key else primary[0]
    targets = [(source, _named(mapping, columns, source.column)) for source in _sources(mapping, columns)]
    filled = [key, *(column for _, column in targets)]
    for column in columns:
        if filled.count(column) > 1:
            twice = "gets the key, so no --column may name it" if column == key else "is named twice"
            raise Unusable(f"column {column.name} of table {mapping.label} {twice}")
        if column.is_required and column not in filled and not mapping.only_updates:
            raise Unusable(
                f"column {column.name} of table {mapping.label} is NOT NULL, and the job has nothing for it:"
                " give it a default in the database, or give the job --column for it, or --update-only"
            )
    if key.is_array or key.kind in ("json", "boolean", "float"):
        raise Unusable(f"column {key.name} of table {mapping.label} is {key.type}, which cannot hold keys")
    return key, targets


def _sources(mapping: Mapping, columns: Sequence[Column]) -> Sequence[Source]:
    if mapping.sources:
        return mapping.sources
    names = {column.name.lower() for column in columns}
    if found := [source for source in mapping.default_sources if source.column in names]:
        return found
    wanted = " or ".join(source.column for source in mapping.default_sources)
    raise Unusable(
        f"table {mapping.label} has no column {wanted}: say what its columns get with --column or --value."
        f" It has: {_listed(columns)}"
    )


def _named(mapping: Mapping, columns: Sequence[Column], name: str) -> Column:
    found = [column for column in columns if column.name == name]
    found = found or [column for column in columns if column.name.lower() == name.lower()]
    if len(found) != 1:
        raise Unusable(f"table {mapping.label} has no column {name}; it has: {_listed(columns)}")
    return found[0]


def _listed(columns: Sequence[Column]) -> str:
    return ", ".join(column.name for column in columns[:30]) + (", ..." if len(columns) > 30 else "")
