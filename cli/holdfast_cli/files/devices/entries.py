"""One device as a file gives it, in any format."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from holdfast._shared.documents import patches
from holdfast._shared.documents.patches import Json

from holdfast_cli.files.problems import RowError

MORE: Final = "more"
"""In the JSON Lines and tables that we export, true for all devices but the last. So any cut is noticed."""
PART_OF_EXPORT: Final = f"this is only a part of an export: the device whose {MORE!r} is false is missing"
"""Only a warning in a list, which may be a selection from an export."""
OWN_FEATURE: Final = "holdfast"
"""Ditto has properties only in features. This one holds our top-level fields that are no objects."""
AZURE_NAMES: Final = frozenset(("$metadata", "$version", "$etag"))
"""What Azure itself adds to the sections of a twin."""

Remark = Callable[[str], None]
"""Reports what does not prevent the import. Equal texts are counted, so they name no device and no value."""


@dataclass(slots=True)
class Entry:
    """A document that has not been checked yet.

    Attributes:
        form: the name of its format, for people.
        desired: None if the file does not have this section, which an overwrite then leaves alone.
            So are `reported` and `labels`.
        version, row_version: None: the file has none.
        times: by section, ms since 1970 by JSON Pointer. One holds for all fields at or below its path.
        is_message: it is one of a series of changes, of which the highest version counts.
    """

    form: str
    name: Any
    desired: Json | None = None
    reported: Json | None = None
    labels: Json | None = None
    version: Any = None
    times: dict[str, dict[str, int]] = field(default_factory=dict)
    is_message: bool = field(default=False, compare=False)
    row_version: Any = None


def shown(value: object) -> str:
    """A value of a file, for a message."""
    text = patches.printable(patches.dumps(value))
    return text[:80] + "..." * (len(text) > 80)


def object_at(parent: Json, name: str) -> Json:
    """An inner object, which may be null or missing. Raises RowError."""
    found = parent.get(name)
    if found is None:
        return {}
    if type(found) is not dict:
        raise RowError(f"{patches.printable(name)} must be a JSON object", f"not {shown(found)}")
    return found


def labels_of(tags: Json) -> Json:
    """Tags or attributes as labels: paths become names with slashes, and values become text."""
    labels: Json = {}
    for path, value in patches.fields(tags).items():
        if (name := "/".join(path)) in labels:
            raise RowError(f"two values would become the label {shown(name)}")
        labels[name] = value if value is None or type(value) is str else patches.dumps(value)
    return labels
