"""Reads a table for a comparison with its keys. The functions block, and may raise Unusable."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Any, Literal

from holdfast._shared.protocol.arguments import key_bytes
from holdfast.changes import Change
from holdfast.errors import HoldfastError

from holdfast_worker.write_behind.database import merging
from holdfast_worker.write_behind.database.dialect import Rejected
from holdfast_worker.write_behind.database.statements import Row
from holdfast_worker.write_behind.position import Position
from holdfast_worker.write_behind.table import Table
from holdfast_worker.write_behind.values.cells import Misfit

Likeness = Literal["same", "other", "missing", "impossible"]
"""How a row compares with a change.

A removed key and an absent row are the "same", and "impossible" means that no row can have the key.
"""


def position_of(table: Table) -> Position | None:
    with table.reading() as connection:
        return table.position_row.read(connection)


def likenesses(table: Table, changes: Sequence[Change]) -> list[Likeness]:
    outcomes: dict[bytes, Likeness] = {each.key: "impossible" for each in changes}
    keys, by_key = [], {each.key: each for each in changes}
    for key, change in by_key.items():
        with contextlib.suppress(Misfit):
            keys.append(Row(key, "find", table.rows.key_cells(key)))
            outcomes[key] = "same" if change.value is None else "missing"
    rows = []
    for key in _matching(table, keys):
        outcomes[key] = "other"
        if (value := by_key[key].value) is not None:
            with contextlib.suppress(Misfit):
                device = table.rows.device(by_key[key]) if table.mapping.devices else None
                cells = table.rows.key_cells(key) if device else table.rows.cells(key, value)
                rows.append(Row(key, "write", cells, device=device))
    outcomes.update((key, "same") for key in _matching(table, rows))
    return [outcomes[each.key] for each in changes]


def _matching(table: Table, rows: Sequence[Row]) -> list[bytes]:
    """Returns the keys of the rows that match the table.

    A cell that the database cannot read matches nothing.
    """
    if not rows:
        return []
    try:
        with table.reading() as connection:
            if rows[0].verb == "find":
                return [row.key for row in table.statements.present(connection, rows)]
            groups = [(table.statements, list(rows))]
            if table.mapping.devices:
                ready, _ = merging.merged(connection, table.statements, table.rows, rows, locks=False)
                groups = list(table.statements.narrowed(ready))
            keys = []
            for statements, group in groups:
                others = set(statements.differing(connection, [row.cells for row in group]))
                keys += [row.key for at, row in enumerate(group) if at not in others]
            return keys
    except Rejected:
        half = len(rows) // 2
        return _matching(table, rows[:half]) + _matching(table, rows[half:]) if half else []


def keys_after(table: Table, last: Sequence[Any], limit: int) -> tuple[list[bytes], Sequence[Any] | None]:
    """Returns the keys of the next page of rows, and the cursor to pass as `last` next time.

    The cursor is empty at first, and None at the end.
    """
    with table.reading() as connection:
        rows = table.statements.keys_after(connection, last, limit)
    keys = []
    for _, cells in rows:
        with contextlib.suppress(HoldfastError):  # the key would be too long or empty
            keys.append(key_bytes(table.rows.key_of(cells)))
    return keys, rows[-1][0] if len(rows) == limit else None
