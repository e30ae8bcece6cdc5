"""Asks the database what a value alone does not show: whether it would empty a column, or be changed by it.

Rows that have all their fields, in columns of known types, need no query.
"""
# ruff: noqa: S608 - names are quoted

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Any, Final

import sqlalchemy as sql

from holdfast_worker.write_behind.database.dialect import Dialect
from holdfast_worker.write_behind.mapping import Mapping
from holdfast_worker.write_behind.values.cells import Column, literal_text
from holdfast_worker.write_behind.values.json_values import json_text
from holdfast_worker.write_behind.values.rows import Incomplete, shown

_GIVEN: Final = "jsonb_array_elements(CAST(%s AS jsonb)) WITH ORDINALITY AS given(cells, place)"
_ABSENT: Final = (
    "the value has no field %s: write it, as null to empty the column,"
    " or give the job --accept missing-as-null"
)
_DEFAULT: Final = (
    "the loader may have left out the field %s: load it, give it no default in its class,"
    " call `invalidate_all`, and write the key again with all its fields"
)
_CONTENT: Final = re.compile(r"(-?\d*\.?\d+(?:[eE][+-]?\d{1,6})?)|(\w+|[^\0-\x7f])", re.ASCII)


class ReadBack:
    """For one table, as long as its columns stay as they are."""

    def __init__(
        self, dialect: Dialect, keys: Sequence[Column], others: Sequence[Column], mapping: Mapping
    ) -> None:
        self._dialect, self._keys, self._columns = dialect, keys, [*keys, *others]
        self._doubtful = [
            (at, column)
            for at, column in enumerate(others, len(keys))
            if column.is_doubtful
            and not (mapping.rounds if column.kind == "interval" else mapping.allows("converted-values"))
        ]

    def refusals(self, connection: sql.Connection, rows: Sequence[Sequence[Any]]) -> dict[int, str]:
        """Reasons by the index of their row. Call it in the transaction that then writes the others."""
        reasons: dict[int, str] = {}
        for at, column in self._doubtful:
            reasons.update(_changed(connection, column, [row[at] for row in rows]))
        if incomplete := [(index, row) for index, row in enumerate(rows) if type(row) is Incomplete]:
            for place, *is_filled in self._filled(connection, [row for _, row in incomplete]):
                index, row = incomplete[place]
                if emptied := [at for at in row.missing if is_filled[at]]:
                    why = (_DEFAULT if row.has_defaults else _ABSENT) % ".".join(row.missing[emptied[0]])
                    reasons[index] = f"{self._columns[emptied[0]].label} would be emptied, as {why}"
        return reasons

    def _filled(self, connection: sql.Connection, rows: Sequence[Incomplete]) -> Sequence[Any]:
        """For each row that exists: its index, and for each column whether it has a value."""
        names = [f"stored.{self._dialect.quoted(column.name)}" for column in self._columns]
        table, keys = f"{self._dialect.name} AS stored", [row[: len(self._keys)] for row in rows]
        if connection.dialect.name == "sqlite":
            driver: Any = connection.connection.driver_connection  # a tenth of the cost of SQLAlchemy's call
            own = " AND ".join(f"{name} = ?" for name in names[: len(self._keys)])
            query = f"SELECT ?, {', '.join(f'{name} IS NOT NULL' for name in names)} FROM {table} WHERE {own}"
            return [row for place, key in enumerate(keys) for row in driver.execute(query, (place, *key))]
        own = " AND ".join(
            f"{names[at]} = CAST(given.cells ->> {at} AS {key.cast})" for at, key in enumerate(self._keys)
        )
        query = f"""
            SELECT given.place - 1, {", ".join(f"num_nonnulls({name})" for name in names)}
            FROM {table}, {_GIVEN} WHERE {own} FOR NO KEY UPDATE OF stored"""
        return connection.exec_driver_sql(
            query, (json_text([[*map(literal_text, key)] for key in keys]),)
        ).all()


def _changed(connection: sql.Connection, column: Column, cells: Sequence[Any]) -> Iterator[tuple[int, str]]:
    read = f"CAST(given.cells #>> '{{}}' AS {column.cast})"
    query = f"SELECT concat({read}), concat(CAST({read} AS {column.declared})) FROM {_GIVEN} ORDER BY place"
    for index, (whole, stored) in enumerate(connection.exec_driver_sql(query, (json_text(cells),))):
        if (cell := cells[index]) is None or cell == stored:
            continue
        if whole != stored if column.kind == "interval" else _content(cell) != _content(stored):
            option = "--round" if column.kind == "interval" else "--accept converted-values"
            change = f"{shown(cell)} would be stored as {shown(stored)}"
            yield index, f"{column.label}: {change}: write that, or give the job {option}"


def _content(text: str) -> Counter[Decimal | str]:
    """Its words and numbers. Types add quotes and brackets, and sort the members of sets."""
    return Counter(word or Decimal(number) for number, word in _CONTENT.findall(text))
