"""Turns the rows of a query into the settings and labels of devices, for `warm --devices`.

On its way from the query to the cluster, a row is one value: its version, its settings as JSON, and, after a
line break, its labels if the query has some.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from holdfast._shared.documents import patches, rows
from holdfast.errors import InvalidError
from holdfast.v1.devices_pb2 import DevicesUpdateRequest

from holdfast_cli.commands import CommandError, note
from holdfast_cli.files.devices import cells, fields
from holdfast_cli.files.devices.entries import labels_of, shown
from holdfast_cli.files.errors import RowError
from holdfast_cli.files.rows import Row

VERSION_COLUMN: Final = "row_version"
_VERSION_BYTES: Final = 8


class _Column(NamedTuple):
    at: int
    section: str
    path: patches.Path
    kind: str = "auto"


def _column_of(at: int, title: str) -> _Column:
    """Any title but these three kinds is the name of a setting, even one such as reported/mode."""
    name, kind = fields.split_kind(title) or (title, "auto")
    if name.lower().startswith(("desired/", "labels/")) and (field := fields.field_of(name)):
        return _Column(at, field.section, field.path, kind)
    if title.lower() != "desired" and fields.field_of(name):
        note(f"warning: column {shown(title)} is a setting of that name, not desired/PATH or labels/NAME")
    return _Column(at, "desired", () if title.lower() == "desired" else (title,))


class Reader:
    """Reads the rows of one query, whose first column names the device."""

    def __init__(self, titles: Sequence[str], is_padded: Sequence[bool]) -> None:
        """Raises CommandError if the columns are unsuitable."""
        others = [(at, title) for at, title in enumerate(titles) if at and title != VERSION_COLUMN]
        self._columns, self._is_padded = [_column_of(*each) for each in others], is_padded
        settings = [each.path for each in self._columns if each.section == "desired"]
        if VERSION_COLUMN not in titles[1:] or not settings:
            raise CommandError(
                f"with --devices, --query needs the device's name first, a column called {VERSION_COLUMN},"
                f" and the settings, which may be '{{}}' AS desired; it has {titles}"
            )
        if () in settings and len(settings) > 1:
            raise CommandError(
                f"the column desired holds all settings: leave out the other columns of {titles}"
            )
        self._version_at, self._has_labels = titles.index(VERSION_COLUMN, 1), len(settings) < len(others)

    def encode(self, values: Sequence[Any]) -> bytes:
        """Encodes a row as one value, or raises RowError."""
        sections: dict[str, patches.Json] = {"desired": {}, "labels": {}}
        try:
            version = rows.version_of(values[self._version_at])
            for column in self._columns:
                if (value := self._value(column, values[column.at])) is not None:
                    fields.put(sections[column.section], column.path, value)
            text = patches.dumps(patches.checked(sections["desired"], "desired"))
            if self._has_labels:
                text += "\n" + patches.dumps(labels_of(patches.checked(sections["labels"], "labels")))
        except InvalidError as error:
            raise RowError(error.message) from None
        return version.to_bytes(_VERSION_BYTES) + text.encode()

    def _value(self, column: _Column, cell: Any) -> Any:
        if not column.path:
            if cell is None:
                raise RowError("desired is NULL: select '{}' for a device that has no settings")
            return (patches.parsed if isinstance(cell, str) else patches.checked)(cell, "desired")
        if isinstance(cell, str) and column.section == "labels":
            return cell.rstrip(" ") if self._is_padded[column.at] else cell
        if isinstance(cell, str) and column.kind == "number":
            return cells.value_of(cell.strip(), "number", ".", has_commas=True)
        if column.kind == "text" and not isinstance(cell, str | None):
            return patches.dumps(patches.checked({column.path[-1]: cell}, column.section)[column.path[-1]])
        return cell


def version_of(value: bytes) -> int:
    return int.from_bytes(value[:_VERSION_BYTES])


def check_name(key: bytes) -> None:
    """Raises RowError unless the key can name a device."""
    try:
        key.decode()
    except UnicodeError:
        raise RowError("device: the name is not UTF-8") from None


def request_of(row: Row) -> DevicesUpdateRequest:
    """Returns the update that stores an encoded row."""
    desired, _, labels = row.value[_VERSION_BYTES:].decode().partition("\n")
    request = DevicesUpdateRequest(device=row.key.decode(), labels=labels, first_attempt=True)
    given = request.row
    given.version, given.desired = version_of(row.value), desired
    return request
