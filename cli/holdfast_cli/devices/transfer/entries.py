"""One device as a file gives it, whatever the format."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from holdfast._shared.documents import patches
from holdfast._shared.documents.patches import Json

from holdfast_cli.files.problems import RowError

VERSION_MAX: Final = 2**31 - 1

Remark = Callable[[str], None]
"""Reports what does not prevent the import. Equal texts are counted, so they name no device and no value."""


@dataclass(slots=True)
class Entry:
    """A document that has not been checked yet.

    Attributes:
        form: the name of its format, for people.
        version: None: the file has none.
        times: by section, ms since 1970 by JSON Pointer. One holds for all fields at or below its path.
    """

    form: str
    name: Any
    desired: Json
    reported: Json
    labels: Json
    version: Any = None
    times: dict[str, dict[str, int]] = field(default_factory=dict)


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
