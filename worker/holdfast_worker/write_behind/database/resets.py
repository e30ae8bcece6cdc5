"""Finds the writes that would reset a column without saying so. Values that have all fields need no query."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from datetime import datetime, time
from typing import Any, Final

import sqlalchemy as sql

from holdfast_worker.write_behind.database.dialect import Refusal
from holdfast_worker.write_behind.database.statements import Refused, Row, Statements
from holdfast_worker.write_behind.values.cells import Column
from holdfast_worker.write_behind.values.json_values import MISSING, json_text, json_value
from holdfast_worker.write_behind.values.rows import Inexact

_ABSENT: Final = (
    "has a value, and the write has no field %s: write it, as null to empty the column,"
    " or give the job --accept missing-as-null"
)
_UNLOADED: Final = (
    "would be reset, as the loader may have left out the field %s: load it, call `invalidate_all`, and write"
    " the key again. If the loader fills every field, give the job --accept unloaded-defaults"
)


def resets(connection: sql.Connection, statements: Statements, rows: Sequence[Row]) -> Refused:
    """Returns refusals for the writes that would silently reset a column.

    Call it in the transaction that then writes the other rows. A missing field leaves its column alone only
    while the column is empty or has its default. Otherwise the row would depend on timing, because the write
    may have replaced a queued one that had the field.
    """
    inexact = {row.key: row.cells for row in rows if type(row.cells) is Inexact and not row.device}
    refusals: Refused = {}
    for at, column in enumerate(statements.columns if inexact else ()):
        for key, reason in _of_column(connection, statements, inexact, at, column):
            refusals.setdefault(key, Refusal(f"{column.label} {reason}"))
    return refusals


def _of_column(
    connection: sql.Connection, statements: Statements, rows: dict[bytes, Inexact], at: int, column: Column
) -> Iterator[tuple[bytes, str]]:
    expected = {}
    for key, row in rows.items():
        if at in row.missing and not column.is_computed:
            expected[key] = [*row[:at], column.default, *row[at + 1 :]]
        elif any(default.at == at for default in row.defaults):
            expected[key] = list(row)
    keys = list(expected)
    for index, stored in statements.other_values(connection, list(expected.values()), at):
        row = rows[key := keys[index]]
        if at in row.missing:
            yield key, (_UNLOADED if row.is_loaded else _ABSENT) % ".".join(row.missing[at])
        for _, field, inside in (default for default in row.defaults if default.at == at):
            if column.is_computed and statements.traits.interferes and not inside:
                row.missing[at] = field  # a trigger has set it since the load, as it does a timestamp
            elif not _keeps(_part(row[at], inside), _part(stored, inside)):
                yield key, _UNLOADED % ".".join(field)


def _part(cell: Any, path: Sequence[str]) -> Any:
    """Returns the value at a path in a cell that holds a JSON object or array, or else the cell."""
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
    """Returns whether `new` keeps everything in `old`, allowing for other spellings of JSON and times."""
    if type(new) is type(old) is dict:
        return all(name in new and _keeps(new[name], item) for name, item in old.items())
    if type(new) is type(old) is list:
        return len(new) == len(old) and all(map(_keeps, new, old, strict=False))
    if old is MISSING or new == old:
        return True
    for kind in (datetime, time):
        with contextlib.suppress(ValueError, TypeError):
            return ":" in new and ":" in old and kind.fromisoformat(new) == kind.fromisoformat(old)
    return False
