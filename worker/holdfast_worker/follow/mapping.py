"""Finds the columns that a job names as a device's settings and labels, and converts their cells."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Any

from holdfast._shared.documents import columns
from holdfast._shared.jobs.tables import Settings
from holdfast._shared.row_errors import RowError

from holdfast_worker.follow.dialect import Layout, column_named


def digest(fingerprint: str) -> str:
    """Shortens a fingerprint for the job's basis."""
    return hashlib.blake2s(fingerprint.encode(), digest_size=8).hexdigest()


class Mapping:
    """The columns that a job reads. The constructor raises StoppedError if one is missing.

    Attributes:
        fields: The field of each column, such as desired/net/mtu, by the column's name.
    """

    def __init__(self, layout: Layout, settings: Settings) -> None:
        chosen = [(column_named(name, layout.columns, settings.table), to) for name, to in settings.columns]
        self.columns = [column for column, _ in chosen]
        self.fields = {column.name: field for column, field in chosen}
        # A cached value may be made of any column.
        matter = chosen if settings.devices else [(column, "") for column in layout.columns]
        self.fingerprint = repr([(it.name, it.type, it.number, field) for it, field in matter])
        self._decoded = [(at, it) for at, it in enumerate(self.columns) if it.decode]
        self._reader = columns.RowReader([
            columns.Column(at, "labels", ()) if field == "labels"
            else columns.column_of(at, field, is_padded=column.type == "bpchar")
            for at, (column, field) in enumerate(chosen)
        ])  # fmt: skip
        self.has_labels = self._reader.has_labels

    def read(self, row: Sequence[Any]) -> tuple[str, str]:
        """Returns the settings and labels of a row as `RowReader` does, or raises RowError."""
        cells = list(row)
        for at, column in self._decoded:
            try:
                if cells[at] is not None and column.decode:
                    cells[at] = column.decode(cells[at])
            except (ValueError, RecursionError) as flaw:
                raise RowError(f"column {column.name}", str(flaw)) from None
        return self._reader.read(cells)
