"""Asks the database what a value alone does not show: whether it would reset a column, or be changed by it.

Rows that have all their fields, in columns of known types, need no query.
"""
# ruff: noqa: S608 - names are quoted

from __future__ import annotations

import contextlib
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import datetime, time
from decimal import Decimal
from typing import Any, Final

import sqlalchemy as sql

from holdfast_worker.write_behind.database.dialect import Dialect
from holdfast_worker.write_behind.mapping import Mapping
from holdfast_worker.write_behind.values.cells import Column, literal_text
from holdfast_worker.write_behind.values.json_values import MISSING, json_text, json_value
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
_RESET: Final = (
    "would be reset, as the loader may have left out the field %s: load it, give it no default in its class,"
    " call `invalidate_all`, and write the key again. If the loader fills every field,"
    " give the job --accept unloaded-defaults"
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
            reasons = dict(self._reset(connection, incomplete)) | reasons
        return reasons

    def _reset(
        self, connection: sql.Connection, rows: Sequence[tuple[int, Incomplete]]
    ) -> Iterator[tuple[int, str]]:
        """The rows in which a default would replace something else. `_filled` has locked them."""
        dialect, table = self._dialect, f"{self._dialect.name} AS stored"
        names = [f"stored.{dialect.quoted(column.name)}" for column in self._columns]
        cells = [dialect.cell(at, column) for at, column in enumerate(self._columns)]
        own = " AND ".join(f"{names[at]} = {cells[at]}" for at in range(len(self._keys)))
        for at in {at for _, row in rows for at, _, _ in row.defaults}:
            column = self._columns[at]
            group = [(index, row) for index, row in rows if any(each[0] == at for each in row.defaults)]
            other = f"FROM {table} WHERE {own} AND NOT ({dialect.same(column, names[at], cells[at])})"
            text = f"(SELECT {f'CAST({names[at]} AS text)' if column.cast else names[at]} {other})"
            given = [list(row) for _, row in group]
            for place, stored in dialect.select(connection, given, f"EXISTS (SELECT 1 {other})", text):
                index, row = group[place]
                for _, field, inside in (each for each in row.defaults if each[0] == at):
                    if not _keeps(_part(row[at], inside), _part(stored, inside)):
                        yield index, f"{column.label} {_RESET % '.'.join(field)}"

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


def _part(cell: Any, path: Sequence[str]) -> Any:
    """What a cell has at a path, if it is a JSON object or array."""
    if type(cell) is str and cell.lstrip().startswith(("{", "[")):
        with contextlib.suppress(ValueError):
            cell = json_value(json_text(json_value(cell.encode())).encode())  # without marks
    for name in path:
        if type(cell) is list and name.isdecimal():
            cell = cell[int(name)] if int(name) < len(cell) else MISSING
        elif type(cell) is dict:
            cell = cell.get(name, MISSING)
    return cell


def _keeps(new: Any, old: Any) -> bool:
    """Whether nothing of `old` is lost. Programs spell JSON and times in their own ways."""
    if type(new) is type(old) is dict:
        return all(name in new and _keeps(new[name], item) for name, item in old.items())
    if type(new) is type(old) is list:
        return len(new) == len(old) and all(map(_keeps, new, old))
    if old is MISSING or new == old:
        return True
    for kind in (datetime, time):
        with contextlib.suppress(ValueError, TypeError):
            return ":" in new and ":" in old and kind.fromisoformat(new) == kind.fromisoformat(old)
    return False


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
