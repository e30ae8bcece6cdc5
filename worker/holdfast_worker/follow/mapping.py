"""Chooses the columns of a table that become a device's settings and labels, and converts its rows."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from holdfast._shared.documents import columns, patches
from holdfast._shared.jobs.tables import Settings
from holdfast._shared.row_errors import RowError

from holdfast_worker.follow.dialect import Layout, column_named

_NEVER_SETTINGS: Final = ("row_version", "labels", "reported")


class Mapping:
    """The columns that a job reads. The constructor raises StoppedError if one is missing.

    Attributes:
        fields: The field of each column, such as desired/net/mtu, by the column's name.
    """

    def __init__(self, layout: Layout, settings: Settings) -> None:
        chosen = [(column_named(name, layout.columns, settings.table), to) for name, to in settings.columns]
        if settings.devices and not any(field.startswith("desired") for _, field in chosen):
            rest = {it.name: it for it in layout.columns if it != layout.key and it not in dict(chosen)}
            chosen += [(rest[name], name) for name in ("desired", "labels") if name in rest]
            if "desired" not in rest:
                chosen += [
                    (column, "desired" + patches.pointer([name]))
                    for name, column in rest.items()
                    if name not in _NEVER_SETTINGS
                ]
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
