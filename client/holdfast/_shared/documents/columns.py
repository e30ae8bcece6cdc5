"""Maps a column such as desired/net/mtu or labels/site to its field, for tables in files and in databases."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from decimal import Decimal, InvalidOperation
from typing import Any, Final, NamedTuple

from holdfast._shared.documents import patches
from holdfast._shared.row_errors import RowError
from holdfast._shared.text import printable
from holdfast.errors import InvalidError

SECTIONS: Final = {
    "desired": "desired", "reported": "reported",
    "labels": "labels", "label": "labels", "tags": "labels", "attributes": "labels",
}  # fmt: skip
_FIELD: Final = re.compile(
    rf"/?(?:(?:state|properties)[./])?({'|'.join(SECTIONS)})(?:([./])(.*))?", re.IGNORECASE | re.DOTALL
)
_KIND: Final = re.compile(r"(.*):(text|number)", re.IGNORECASE | re.DOTALL)
_SECRET: Final = re.compile(
    r"pass_?(word|wd|phrase|code)|secret|token|credential|(api|private|access)key|(^|_)keys?$"
    r"|(^|_)(pass|pw|pwd|psk|pin|t?otp|salt|hash|hashed|ssn|iban|cvv)(_|$)|(api|private|access)_key"
)


class Field(NamedTuple):
    """What a column holds. An empty path stands for the whole section, and `sign` has separated its names."""

    section: str
    path: patches.Path
    sign: str = "/"


def split_kind(title: str) -> tuple[str, str] | None:
    """Returns the name and the kind of a title that ends with :text or :number."""
    typed = _KIND.fullmatch(title)
    if not typed:
        return None
    return (typed[1], typed[2].lower())


def field_of(name: str) -> Field | None:
    """Returns the field that a column names, or None unless the name begins with a section."""
    field = _FIELD.fullmatch(name)
    if not field:
        return None
    section = SECTIONS[field[1].lower()]
    sign = field[2]
    if not sign:
        return Field(section, (), "")
    return Field(section, path_of(field[3], sign), sign)


def path_of(text: str, sign: str) -> patches.Path:
    return tuple(name.replace("~1", "/").replace("~0", "~") for name in text.split(sign))


def put(section: Any, path: patches.Path, value: Any) -> None:
    """Adds a cell to a section, or raises RowError. Without a path, the value is an object."""
    members = {path[-1]: value} if path else value
    for name, inner in members.items():
        values = section
        for step in path[:-1]:
            values = values.setdefault(step, {}) if type(values) is dict else None
        if type(values) is not dict or name in values:
            raise RowError("another column of this row sets the same field, or one above it")
        values[name] = inner


def labels_of(tags: patches.Json) -> patches.Json:
    """Converts tags or attributes to labels, joining paths with slashes and turning values into text."""
    labels: patches.Json = {}
    for path, value in patches.fields(tags).items():
        name = "/".join(path)
        if name in labels:
            raise RowError(f"two values would become the label {printable(patches.dumps(name[:80]))}")
        labels[name] = value if value is None or type(value) is str else patches.dumps(value)
    return labels


# ---- the rows of a database ----


class Column(NamedTuple):
    """The meaning of the cell at an index. `is_padded` is for text that spaces fill up, as in char(8)."""

    at: int
    section: str
    path: patches.Path
    kind: str = "auto"
    is_padded: bool = False


def looks_secret(name: str) -> bool:
    """Guesses from a column's name, such as ownerPasswordHash or wifi_psk, whether it holds a secret."""
    words = re.findall(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+", name)
    return _SECRET.search("_".join(words).lower()) is not None


def json_of(text: str | bytes) -> Any:
    """Parses a JSON cell. A number that a double would round becomes a Decimal, which no document takes."""
    return json.loads(text, parse_float=lambda it: Decimal(it) if patches.loses_digits(it) else float(it))


def column_of(at: int, title: str, *, is_padded: bool) -> Column:
    """Any title but desired, desired/PATH and labels/NAME is the name of a setting, even reported/mode."""
    name, kind = split_kind(title) or (title, "auto")
    if name.lower().startswith(("desired/", "labels/")):
        field = field_of(name)
        if field:
            return Column(at, field.section, field.path, kind, is_padded)
    if title.lower() == "desired":
        return Column(at, "desired", ())
    return Column(at, "desired", (title,))


class RowReader:
    """Turns rows into the settings and labels of devices, for `warm` and for a followed table."""

    def __init__(self, columns: Sequence[Column]) -> None:
        self._columns = columns
        self.has_labels = any(each.section == "labels" for each in columns)

    def read(self, cells: Sequence[Any]) -> tuple[str, str]:
        """Returns the settings and the labels as JSON, or raises RowError. Without labels, those are ""."""
        sections: dict[str, patches.Json] = {"desired": {}, "labels": {}}
        try:
            for column in self._columns:
                value = _value_of(column, cells[column.at])
                if value is not None:
                    put(sections[column.section], column.path, value)
            desired = patches.dumps(patches.checked(sections["desired"], "desired"))
            if not self.has_labels:
                return desired, ""
            return desired, patches.dumps(labels_of(patches.checked(sections["labels"], "labels")))
        except InvalidError as error:
            raise RowError(error.message) from None


def _digits_of(column: Column, number: Decimal) -> str:
    """Returns a number that a double would round as text, or raises RowError unless its field takes text."""
    if column.section != "labels" and column.kind != "text":
        field = patches.where(("desired", *column.path))
        raise RowError(
            f"{field}: {number!s:.60} would be rounded: round it in the database, or call its field"
            f" {field}:text to keep all digits"
        )
    return f"{number:f}"


def section_in(cell: Any, section: str) -> patches.Json:
    """Returns the object in a cell that holds a whole section, or raises InvalidError."""
    if not isinstance(cell, str):
        return patches.checked(cell, section)
    values = patches.parsed(cell, section)
    patches.check_digits(cell, section)
    return values


def _value_of(column: Column, cell: Any) -> Any:
    if cell is None:
        return None
    if not column.path:
        return section_in(cell, column.section)
    if isinstance(cell, Decimal) and cell.is_finite() and not patches.is_exact(cell):
        cell = _digits_of(column, cell)
    if isinstance(cell, str) and column.section == "labels":
        return cell.rstrip(" ") if column.is_padded else cell
    if isinstance(cell, str) and column.kind == "number":
        try:
            return Decimal(cell)
        except InvalidOperation:
            raise RowError(f"{patches.where(column.path)}: {cell!r:.80} is not a number") from None
    if column.kind == "text" and not isinstance(cell, str):
        return patches.dumps(patches.checked({column.path[-1]: cell}, column.section)[column.path[-1]])
    return cell
