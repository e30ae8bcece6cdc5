"""Merges the writes to device documents into their rows."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import sqlalchemy as sql

from holdfast_worker.write_behind.database.dialect import Refusal
from holdfast_worker.write_behind.database.statements import Refused, Row, Statements
from holdfast_worker.write_behind.values.cells import Misfit
from holdfast_worker.write_behind.values.rows import Inexact, Rows

_HAS_SETTINGS: Final = (
    "has another value, and the write required a device without settings: write the setting that you want,"
    " or `discard` the write"
)


def merged(
    connection: sql.Connection, statements: Statements, builder: Rows, rows: Sequence[Row], *, locks: bool
) -> tuple[list[Row], Refused]:
    """Computes the cells of device rows by merging their writes into the stored rows.

    Returns the rows that need a statement, and the refusals.
    """
    devices = [(row, row.device) for row in rows if row.device]
    result, refusals = [row for row in rows if not row.device], Refused()
    stored_rows = statements.texts(connection, [row for row, _ in devices], locks=locks)
    for row, writes in devices:
        stored = stored_rows.get(row.key)
        if (patch := writes.update if stored else writes.insert) is None:
            continue
        try:
            if stored and writes.initial.written:
                _check_is_unset(
                    connection, statements, builder.patched(row.key, writes.initial, stored), stored
                )
            result.append(row._replace(cells=builder.patched(row.key, patch, stored), is_new=not stored))
        except Misfit as misfit:
            refusals[row.key] = Refusal(str(misfit))
        except (ValueError, TypeError, LookupError, ArithmeticError, RecursionError) as error:
            refusals[row.key] = Refusal(f"the value cannot be read: {error}")
    return result, refusals


def _check_is_unset(
    connection: sql.Connection, statements: Statements, cells: Inexact, stored: Sequence[Any]
) -> None:
    for at, text in enumerate(stored):
        is_at_stake = at not in cells.missing and text not in (None, "{}")
        if is_at_stake and statements.other_values(connection, [list(cells)], at):
            raise Misfit(f"{statements.columns[at].label} {_HAS_SETTINGS}")
