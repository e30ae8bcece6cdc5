"""Keeps PostgreSQL's sequences ahead of the ids that a job stores, so the application gets free ones.

Invariant: no sequence goes back. `setval` could undo a concurrent `nextval`, so it only bridges wide gaps.
"""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

import sqlalchemy as sql

from holdfast_worker.write_behind.values.cells import Column

_FORBIDDEN: Final = """
    SELECT CAST(CAST(seqrelid AS regclass) AS text) FROM pg_sequence WHERE seqrelid = %s
    AND NOT (has_sequence_privilege(seqrelid, 'UPDATE') AND has_sequence_privilege(seqrelid, 'USAGE, SELECT'))
"""
_STATE: Final = """
    SELECT coalesce(pg_sequence_last_value(seqrelid), nextval(seqrelid)),
        CASE WHEN seqincrement > 0 THEN seqmax ELSE seqmin END
    FROM pg_sequence WHERE seqrelid = %s
"""
_ADVANCE: Final = """
    SELECT CASE WHEN steps > 10000 THEN setval(seqrelid, reached + steps * seqincrement)
        WHEN steps > 0
        THEN (SELECT count(*) FROM generate_series(1, steps + seqcache - 1) WHERE nextval(seqrelid) <> 0) END
    FROM pg_sequence, pg_sequence_last_value(seqrelid) AS reached,
        LATERAL (SELECT (%s - reached) / seqincrement AS steps) AS gap
    WHERE seqrelid = %s
"""


class Sequences:
    """Keeps the PostgreSQL sequences of a job's columns ahead of the ids that the job stores.

    `unsafe` holds a warning for each sequence that the worker may not advance.
    """

    def __init__(self, connection: sql.Connection, columns: Sequence[Column]) -> None:
        self._sequences: dict[int, int] = {}
        self.unsafe: list[str] = []
        for at, column in enumerate(columns):
            if not column.sequence:
                continue
            if name := connection.exec_driver_sql(_FORBIDDEN, (column.sequence,)).scalar():
                self.unsafe.append(
                    f"the worker may not advance the sequence of column {column.name}, so inserts of the"
                    f" application can get an id that is taken: GRANT USAGE, UPDATE ON SEQUENCE {name} to it"
                )
            else:
                self._sequences[at] = column.sequence

    def advance(self, connection: sql.Connection, rows: Sequence[Sequence[Any]]) -> None:
        """Advances each sequence past the ids in these rows.

        An id in the far half of the remaining range is ignored, because it would use up the sequence.
        """
        for at, sequence in self._sequences.items() if rows else ():
            reached, end = connection.exec_driver_sql(_STATE, (sequence,)).one()
            low, high = sorted((reached, (reached + end) // 2))
            numbers = (Decimal(row[at]) for row in rows if row[at] is not None)
            if ahead := [int(each) for each in numbers if low <= each <= high and each != reached]:
                connection.exec_driver_sql(_ADVANCE, (max(ahead) if end > reached else min(ahead), sequence))
