"""Maps a column such as desired/net/mtu or labels/site to its field, for tables in files and in databases."""

from __future__ import annotations

import re
from typing import Any, Final, NamedTuple

from holdfast._shared.documents import patches

from holdfast_cli.files.errors import RowError

SECTIONS: Final = {
    "desired": "desired", "reported": "reported",
    "labels": "labels", "label": "labels", "tags": "labels", "attributes": "labels",
}  # fmt: skip
_FIELD: Final = re.compile(
    rf"/?(?:(?:state|properties)[./])?({'|'.join(SECTIONS)})(?:([./])(.*))?", re.IGNORECASE | re.DOTALL
)
_KIND: Final = re.compile(r"(.*):(text|number)", re.IGNORECASE | re.DOTALL)


class Field(NamedTuple):
    """What a column holds. An empty path stands for the whole section, and `sign` has separated its names."""

    section: str
    path: patches.Path
    sign: str = "/"


def split_kind(title: str) -> tuple[str, str] | None:
    """Returns the name and the kind of a title that ends with :text or :number."""
    return (typed[1], typed[2].lower()) if (typed := _KIND.fullmatch(title)) else None


def field_of(name: str) -> Field | None:
    """Returns the field that a column names, or None unless the name begins with a section."""
    if not (field := _FIELD.fullmatch(name)):
        return None
    return Field(SECTIONS[field[1].lower()], path_of(field[3], field[2]) if field[2] else (), field[2] or "")


def path_of(text: str, sign: str) -> patches.Path:
    return tuple(name.replace("~1", "/").replace("~0", "~") for name in text.split(sign))


def put(section: Any, path: patches.Path, value: Any) -> None:
    """Adds a cell to a section, or raises RowError. Without a path, the value is an object."""
    for name, inner in ({path[-1]: value} if path else value).items():
        values = section
        for step in path[:-1]:
            values = values.setdefault(step, {}) if type(values) is dict else None
        if type(values) is not dict or name in values:
            raise RowError("another column of this row sets the same field, or one above it")
        values[name] = inner
