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
        stamps: revision and time of each field, by JSON Pointer such as "/net/mtu". A list has them if asked.
    """

    revision: int
    point: str
    stamps: dict[str, Stamp]


class Desired(dict[str, Any]):
    """The desired settings of a device. Changing this dict changes nothing in the cluster.

    Attributes:
        revision, point: as in `Section`.
        version, row_version, age_ms: as in `Device`.
    """

    revision: int
    point: str
    version: int
    row_version: int | None
    age_ms: int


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
class Connection:
    """What an MQTT bridge knows of a device. Times are ms since 1970.

    Attributes:
        state: "connected", "disconnected" or "unknown". It is known only if the bridge that runs now has seen
            the device come or go in its broker's log.
        since_ms: when that state began. None: it is unknown.
        rejected: no request was accepted after `rejection`.
        rejection: why a request was last rejected. It may quote the device. None: none was.
        rejection_ms: when that was.
    """

    state: str = "unknown"
    since_ms: int | None = None
    rejected: bool = False
    rejection: str | None = None
    rejection_ms: int | None = None


class _FromRow(_Aged):
    """Keeps `row_version` out of the fields too."""

    row_version: int | None = None


@dataclass(frozen=True)
class Device(_FromRow):
    """A device's document. Times are ms since 1970.

    Attributes:
        labels: empty if the caller is the device itself.
        delta: the desired fields that are not reported with the same value.
        heard_ms: its last sync or report, up to 30 s early. None: never.
        version: rises by 1 with each change, and leaps after a restore or a copy. For `if_version`.
        row_version: the highest that an update has given. None: no update has given one.
        age_ms: from a mirror: how old the document may be. 0: it is from the primary.
        unfetched: a rollout waits for the device to fetch its settings.
        unconfirmed: JSON Pointers of fields that are not in sync after a rollout, though `delta` lacks them.
        connection: what an MQTT bridge knows of it. Not in a `get` with `fetch`, or by the device itself.
    """

    unfetched = False  # no field, as the age
    unconfirmed = tuple[str, ...]()
    connection = Connection()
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
        missing: in a watch: there is no document. Keep the settings unless `full` is set too.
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
        superseded: the document has a newer `row_version` than the update, and keeps its settings.
    """

    version: int
    created: bool
    changed: dict[str, dict[str, Any]] | None
    resent: dict[str, Any]
    superseded: bool


def updated_of(message: Any) -> Updated:
    found = Updated(message.revision)
    patched = {field.name: json.loads(text) for field, text in message.changes.ListFields()}
    found.version, found.created, found.resent = message.version, message.created, patched.pop("resent", {})
    is_known = message.HasField("changes") or (message.superseded and not message.repeated)
    found.changed, found.superseded = patched if is_known else None, message.superseded
    return found


def changes_of(message: Any) -> Changes:
    is_missing = getattr(message, "missing", False)
    changes = Changes(json.loads(message.patch or "{}"), message.point, message.full, is_missing)
    return changes._aged(message.age_ms, message.version)


def desired_of(message: Any, age_ms: int) -> Desired:
    section = message.desired
    found = Desired(json.loads(section.json or "{}"))
    found.revision, found.point = section.revision, section.point
    found.version, found.age_ms = message.version, age_ms
    found.row_version = message.row_version if message.HasField("row_version") else None
    return found


def device_of(message: Any, age_ms: int) -> Device:
    desired, reported, labels = map(_section, (message.desired, message.reported, message.labels))
    device = Device(
        message.device,
        desired,
        reported,
        labels,
        json.loads(message.delta),
        message.created_ms,
        message.heard_ms or None,
    )._aged(age_ms, message.version)
    if message.HasField("row_version"):
        object.__setattr__(device, "row_version", message.row_version)
    if message.unfetched:
        object.__setattr__(device, "unfetched", True)
    if message.unconfirmed:
        object.__setattr__(device, "unconfirmed", tuple(message.unconfirmed))
    if given := {field.name: value for field, value in message.connection.ListFields()}:
        object.__setattr__(device, "connection", Connection(**given))
    return device


def _section(message: Any) -> Section:
    found = Section(json.loads(message.json or "{}"))
    found.revision, found.point = message.revision, message.point
    found.stamps = {field.path: Stamp(field.revision, field.time_ms) for field in message.fields}
    return found


@dataclass(frozen=True)
class Doubt:
    """Devices for which a condition has no clear answer. `str` gives it as a sentence.

    Attributes:
        about: the condition, or the path of `by`.
        kind: "missing" and "incomparable" ones do not match. For "ambiguous" ones, numbers and versions give
            different answers, as for "1.10" < 1.2: a stored text was taken as a version, a number as such.
            "similar" ones count as different, as "v1.2.0" for =1.2, or "ECO" for =eco.
        device, value: one of them.
    """

    about: str
    kind: str
    count: int
    device: str
    value: Any

    def __str__(self) -> str:
        example = f"{self.device!r} with {patches.dumps(self.value)}"
        outcome = {
            "missing": f"left out without this field, such as {self.device!r}",
            "incomparable": f"left out with a value that cannot be compared, such as {example}",
            "ambiguous": f"ordered as {'versions' if isinstance(self.value, str) else 'numbers'}, although"
            f" {'numbers' if isinstance(self.value, str) else 'versions'} would differ, such as {example}",
            "similar": f"with a similar value that counts as different, such as {example}",
        }[self.kind]
        return patches.printable(f"{self.about}: {self.count} device{'s' * (self.count != 1)} {outcome}")


@dataclass(frozen=True)
class Counts:
    """How many devices meet the conditions.

    Attributes:
        groups: pairs of a value and its count, the largest count first. None means a missing field. If
            `by` is a list, each value is a tuple.
        age_ms: from a mirror: how old the documents may be. 0: they are from the primary.
    """

    total: int
    groups: list[tuple[Any, int]]
    doubts: list[Doubt]
    age_ms: int = 0

    def __bool__(self) -> bool:
        return self.total > 0


@dataclass(frozen=True)
class FleetChange:
    """One change of a device's document.

    Attributes:
        desired, reported, labels: patches with the fields that got another value; None for deleted ones.
        created: the patches are the whole sections.
        revision: rises with each write of the document.
    """

    device: str
    desired: dict[str, Any]
    reported: dict[str, Any]
    labels: dict[str, Any]
    created: bool
    deleted: bool
    revision: int

    @property
    def fields(self) -> dict[str, Any]:
        """The new values by path, such as "reported/net/mtu"."""
        sections = {"desired": self.desired, "reported": self.reported, "labels": self.labels}
        found = patches.fields({name: patch for name, patch in sections.items() if patch})
        return {patches.pointer(path)[1:]: value for path, value in found.items()}


def doubt_of(message: Any) -> Doubt:
    kind = message.Kind.Name(message.kind).removeprefix("KIND_").lower()
    return Doubt(message.about, kind, message.count, message.device, json.loads(message.value))


def counts_of(message: Any, age_ms: int, *, by_one: bool) -> Counts:
    groups = [(tuple(map(json.loads, group.values)), group.count) for group in message.groups]
    named = [(values[0] if by_one else values, count) for values, count in groups]
    return Counts(message.total, named, [*map(doubt_of, message.doubts)], age_ms)


def fleet_change_of(message: Any) -> FleetChange:
    desired, reported, labels = (
        json.loads(patch or "{}") for patch in (message.desired, message.reported, message.labels)
    )
    return FleetChange(
        message.device, desired, reported, labels, message.created, message.deleted, message.revision
    )
