"""What the calls for devices return."""

from __future__ import annotations

import copy
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

from holdfast._shared.documents import patches
from holdfast._shared.documents.section import Stamp
from holdfast._shared.protocol.argument_types import wrong_type


class Section(dict[str, Any]):
    """The values of a section. Changing this dict changes nothing in the cluster.

    Attributes:
        revision: of its last change, for `if_revision`; 0: there was none.
        point: for `since`.
        stamps: revision and time of each field, by JSON Pointer such as "/net/mtu". Empty in a list.
    """

    revision: int
    point: str
    stamps: dict[str, Stamp]


class _Aged:
    """Age and version are no fields, because programs may store or compare the fields that there are."""

    age_ms: int = 0
    version: int = 0

    def _aged(self, age_ms: int, version: int = 0) -> Self:
        object.__setattr__(self, "version", version)
        if age_ms:
            object.__setattr__(self, "age_ms", age_ms)
        return self


@dataclass(frozen=True)
class Device(_Aged):
    """A device's document. Times are ms since 1970.

    Attributes:
        labels: empty if the caller is the device itself.
        delta: the desired fields that are not reported with the same value.
        heard_ms: its last sync or report, up to 30 s early. None: never.
        version: rises by 1 with each change, and leaps after a restore or a copy. For `if_version`.
        age_ms: from a mirror: how old the document may be. 0: it is from the primary.
    """

    name: str
    desired: Section
    reported: Section
    labels: Section
    delta: dict[str, Any]
    created_ms: int
    heard_ms: int | None


@dataclass(frozen=True)
class Changes(_Aged):
    """What a device has missed. False if that is nothing.

    Attributes:
        patch: the fields that were set, and None for those that were deleted.
        point: the next `since`. Store it together with the settings.
        full: `patch` is the whole section, and all other settings are gone.
        missing: in a watch: there is no document.
        version: of the document; 0 if nothing was missed.
        age_ms: from a mirror: how old the changes may be. 0: they are from the primary.
    """

    patch: dict[str, Any]
    point: str
    full: bool = False
    missing: bool = False

    def applied_to(self, settings: Mapping[str, Any]) -> dict[str, Any]:
        """The settings after these changes, as a new dict."""
        if not isinstance(settings, Mapping):
            raise wrong_type("settings", "a dict", settings)
        return copy.deepcopy(patches.merged({} if self.full else settings, self.patch))

    def __bool__(self) -> bool:
        return self.full or bool(self.patch)


class Updated(int):
    """What an update has done. As a number, it is the revision of the given sections.

    Attributes:
        version: of the document afterwards.
        created: there was no document.
        changed: by section, a patch of the fields that got another value or were deleted. Sections without
            a change are left out. None: not known, because the answer to the first attempt was lost, or the
            node is of an earlier release.
        resent: the desired fields that kept their value and are sent again.
    """

    version: int
    created: bool
    changed: dict[str, dict[str, Any]] | None
    resent: dict[str, Any]


def updated_of(message: Any) -> Updated:
    found = Updated(message.revision)
    patched = {field.name: json.loads(text) for field, text in message.changes.ListFields()}
    found.version, found.created, found.resent = message.version, message.created, patched.pop("resent", {})
    found.changed = patched if message.HasField("changes") else None
    return found


def changes_of(message: Any) -> Changes:
    is_missing = getattr(message, "missing", False)
    changes = Changes(json.loads(message.patch or "{}"), message.point, message.full, is_missing)
    return changes._aged(message.age_ms, message.version)


def device_of(message: Any, age_ms: int) -> Device:
    desired, reported, labels = map(_section, (message.desired, message.reported, message.labels))
    return Device(
        message.device,
        desired,
        reported,
        labels,
        json.loads(message.delta),
        message.created_ms,
        message.heard_ms or None,
    )._aged(age_ms, message.version)


def _section(message: Any) -> Section:
    found = Section(json.loads(message.json or "{}"))
    found.revision, found.point = message.revision, message.point
    found.stamps = {field.path: Stamp(field.revision, field.time_ms) for field in message.fields}
    return found
