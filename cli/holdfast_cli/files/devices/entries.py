"""The format-independent representation of a device in an import file."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from holdfast._shared.documents import patches
from holdfast._shared.documents.patches import Json
from holdfast._shared.row_errors import RowError
from holdfast._shared.text import printable

MORE: Final = "more"
"""The field in our exports that is true for all devices but the last, which reveals truncation."""
PARTIAL: Final = "partial"
"""The field or column by which our exports mark partial settings, in every format."""
GROUPS: Final = "namespace_groups"
"""The field of the last device in which our own format has the groups, as a file of groups has them."""
PART_OF_EXPORT: Final = f"this is only a part of an export: the device whose {MORE!r} is false is missing"
"""The warning for a truncated list. It is not an error, because a list may be a selection from an export."""
OWN_FEATURE: Final = "holdfast"
"""The Ditto feature that holds our top-level fields that are not objects.

Ditto allows properties only inside features.
"""
AZURE_NAMES: Final = frozenset(("$metadata", "$version", "$etag"))
"""The fields that Azure itself adds to the sections of a twin."""

WarningCallback = Callable[[str], None]
"""A callback that reports a warning.

Identical messages are counted together, so they must not name a device or a value.
"""


@dataclass(slots=True)
class Entry:
    """A device document from an import file, before validation.

    Attributes:
        form: The human-readable name of its format.
        desired: The section, or None if the file lacks it, in which case an overwrite leaves it alone. The
            same holds for `reported` and `labels`.
        version: The version, or None if the file has none. The same holds for `row_version`.
        times: For each section, a map from JSON Pointers to milliseconds since 1970. A time applies to all
            fields at or below its path.
        is_message: Whether it is one of a series of changes, of which the highest version wins.
        is_live: Whether its row exists although it has no settings.
        is_partial: Whether the device may have settings that `desired` lacks.
        inheritance: Which of its settings are not its own, as an export says it, or None.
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
    is_live: bool = False
    is_partial: bool = False
    inheritance: Any = None


def shown(value: object) -> str:
    """Formats a value for a message, truncated to 80 characters."""
    text = printable(patches.dumps(value))
    return text[:80] + "..." * (len(text) > 80)


def object_at(parent: Json, name: str) -> Json:
    """Returns a nested object, or {} if it is null or missing. Raises RowError for other types."""
    value = parent.get(name)
    if value is None:
        return {}
    if type(value) is not dict:
        raise RowError(f"{printable(name)} must be a JSON object", f"not {shown(value)}")
    return value
