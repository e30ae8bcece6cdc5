"""The result types of `client.devices`."""

from __future__ import annotations

import copy
import json
from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, NamedTuple, Self, cast

from holdfast._shared.documents import patches
from holdfast._shared.documents.section import Stamp
from holdfast._shared.protocol.argument_types import text, wrong_type
from holdfast._shared.text import printable


class Section(dict[str, Any]):
    """One section of a device's document, as a dict. Changing it does not affect the cluster.

    Attributes:
        revision: The revision of the section's last change, or 0 if it has never changed. Use it as
            `if_revision`.
        point: Pass this as `since` to receive only later changes.
        stamps: The revision and time of each field, keyed by a JSON Pointer such as `"/net/mtu"`.
            `Devices.list` fills them in only with `stamps=True`.
        partial: For `desired`, the same as `Desired.partial`. Otherwise False.
    """

    revision: int
    point: str
    partial: bool
    stamps: dict[str, Stamp]


class Desired(dict[str, Any]):
    """The desired settings of a device, as a dict. Changing it does not affect the cluster.

    Attributes:
        revision: The revision of the last change to the settings, or 0 if there was none. Use it as
            `if_revision`.
        point: Pass this as `since` to receive only later changes.
        partial: True if the settings were never given as a whole, by `replace`, a row or an import. The
            device or your database may then have others, so a missing field does not count as deleted.
        version: The document's version. Use it as `if_version`.
        row_version: The highest `row_version` of any update, or None if no update had one.
        age_ms: How stale the settings may be if they came from a mirror, or 0 if they came from the primary.
    """

    revision: int
    point: str
    partial: bool
    version: int
    row_version: int | None
    age_ms: int


class _Aged:
    """A mixin that adds the `age_ms` and `version` attributes to a result.

    They are not dataclass fields, because programs store and compare those.
    """

    age_ms: int = 0
    version: int = 0

    def _aged(self, age_ms: int, version: int = 0) -> Self:
        object.__setattr__(self, "version", version)
        if age_ms:
            object.__setattr__(self, "age_ms", age_ms)
        return self


@dataclass(frozen=True)
class Connection:
    """A device's connection as seen by an MQTT bridge. Times are Unix times in milliseconds.

    Attributes:
        state: One of "connected", "disconnected" and "unknown". The state is known only if the running bridge
            has seen the device connect or disconnect in its broker's log.
        since_ms: When the state began, or None if that is unknown.
        rejected: Whether a request was rejected and none has been accepted since.
        rejection: The reason for the last rejection, or None if there was none. It may quote the device.
        rejection_ms: When the last rejection happened.
    """

    state: str = "unknown"
    since_ms: int | None = None
    rejected: bool = False
    rejection: str | None = None
    rejection_ms: int | None = None


class _DefaultTuple(NamedTuple):
    value: Any
    rollout: str
    applies: bool


class Default(_DefaultTuple):
    """The value that a group gives a field of one device. It unpacks as `(value, rollout, applies)`.

    Attributes:
        value (Any): The default.
        rollout (str): The rollout that gave the group this value, or else the group's name.
        applies (bool): False if the device has a value of its own, the field was unset, or the default is
            withheld.
        group: The group's name.
        problem: Why the default is withheld, or why the device keeps it although no group gives it. Usually
            None.
    """

    group: str = ""
    problem: str | None = None


class Source(NamedTuple):
    """What decides one desired field of a device, as returned by `Device.source`.

    Attributes:
        kind: One of these:

            - `"own"`: The device's own value, from a patch or a row.
            - `"rollout"`: A rollout has set or deleted the field, and its undo would revert that.
            - `"group"`: A group's default.
            - `"fallback"`: What the device had reported before it got a value that it has lost again.
            - `"unset"`: The field was unset for this device, so it gets no default.
            - `"unknown"`: The document does not say, because the caller is the device itself, or because
              `Devices.list` was called without `stamps=True`.
        name: The name of the rollout or group, and otherwise None.
    """

    kind: str
    name: str | None = None


class _Sourced(_Aged):
    """A mixin that says where settings come from, in attributes that are not dataclass fields."""

    row_version: int | None = None
    row_deleted: bool | None = None
    rollouts: Mapping[str, str] = MappingProxyType({})
    defaults: Mapping[str, Default] = MappingProxyType({})
    unset: tuple[str, ...] = ()
    fallbacks: tuple[str, ...] = ()
    _has_sources: bool = False


@dataclass(frozen=True)
class Device(_Sourced):
    """A device's document. Times are Unix times in milliseconds.

    Attributes:
        name: The device's name.
        desired: The settings that the device should have.
        reported: The state that the device has reported.
        labels: The device's labels. They are empty if the caller is the device itself.
        delta: The desired fields that the device has not reported with the same value.
        created_ms: When the document was created.
        heard_ms: When the device last synced or reported, or None if it never has. The time may be up to 30
            seconds too early.
        version (int): The document's version, for use as `if_version`. It increases by 1 with each change,
            and jumps after a restore or a copy.
        row_version (int | None): The highest `row_version` of any update, or None if no update had one.
        row_deleted (bool | None): If the latest row had no settings, whether it was deleted or is live.
        rollouts (Mapping[str, str]): The rollout that has set a field, by JSON Pointer. `Devices.list` fills
            this and the next three in only with `stamps=True`. `source` combines them.
        defaults (Mapping[str, Default]): The defaults of the device's groups, by JSON Pointer, including
            those that do not apply.
        unset (tuple[str, ...]): The JSON Pointers of fields that were unset, so that they get no default.
        fallbacks (tuple[str, ...]): The JSON Pointers of fields that have what the device had reported before
            it got a value that it has lost again.
        age_ms (int): How stale the document may be if it came from a mirror, or 0 if it came from the
            primary.
        unfetched (bool): Whether a rollout is waiting for the device to fetch its settings.
        unconfirmed (tuple[str, ...]): The JSON Pointers of fields that may be out of sync although they are
            not in `delta`: the device still reports a value that was removed, it went down after it reported
            a rollout's value, or the field is `unverified`.
        unverified (tuple[str, ...]): The JSON Pointers of desired fields whose reported value agrees, but
            came from a backup, a mirror or an import. What the device runs is unknown until it reports again.
        refused_row (str | None): Why the device's latest row could not be stored, or None if it was. The
            device keeps its earlier settings.
        connection (Connection): The device's MQTT connection. It is not filled in for a `get` with `fetch`,
            or if the caller is the device itself.
    """

    unfetched = False  # like `age_ms`, these are not dataclass fields
    unconfirmed = tuple[str, ...]()
    unverified = tuple[str, ...]()
    refused_row = cast("str | None", None)
    connection = Connection()
    name: str
    desired: Section
    reported: Section
    labels: Section
    delta: dict[str, Any]
    created_ms: int
    heard_ms: int | None

    def source(self, path: str) -> Source | None:
        """Returns what decides a desired field, or None if it has no value and nothing keeps one away.

        ```python
        device.source("net/mtu")  # Source(kind="group", name="oslo")
        ```

        Args:
            path: The path of one field, with or without a leading slash. An object that has fields is no
                field itself, because they may have different sources.
        """
        pointer = "/" + text(path, "path").removeprefix("/")
        if not self._has_sources:
            return Source("unknown")
        default = self.defaults.get(pointer)
        if default and default.applies:
            return Source("group", default.group)
        if pointer in self.fallbacks:
            return Source("fallback")
        if pointer in self.rollouts:
            return Source("rollout", self.rollouts[pointer])
        value = patches.at(dict(self.desired), patches.path_of(pointer))
        if value is not None and not (isinstance(value, dict) and value):
            return Source("own")
        is_unset = any(f"{pointer}/".startswith(f"{each}/") for each in self.unset)
        return Source("unset") if is_unset else None


@dataclass(frozen=True)
class Changes(_Aged):
    """The changes to a section since a given point. It is falsy if there are none.

    Attributes:
        patch: The fields that were set, with None for deleted fields.
        point: Pass this as `since` to receive only later changes. Store it together with the settings.
        full: Whether `patch` is the whole section, so that all other settings must be dropped.
        missing: In a watch, whether the document does not exist. Keep the settings unless `full` is also set.
        version (int): The document's version, or 0 if nothing changed.
        age_ms (int): How stale the changes may be if they came from a mirror, or 0 if they came from the
            primary.
    """

    patch: dict[str, Any]
    point: str
    full: bool = False
    missing: bool = False

    def applied_to(self, settings: Mapping[str, Any]) -> dict[str, Any]:
        """Returns a copy of `settings` with these changes applied."""
        if not isinstance(settings, Mapping):
            raise wrong_type("settings", "a dict", settings)
        return copy.deepcopy(patches.merged({} if self.full else settings, self.patch))

    def __bool__(self) -> bool:
        return self.full or bool(self.patch)


class Updated(int):
    """The result of `Devices.update`. As an `int`, it is the revision of the given sections.

    Attributes:
        version: The document's version after the update.
        created: Whether the update created the document.
        changed: For each section that changed, a patch of the changed and deleted fields. It is None if the
            response to the first attempt was lost, or if you may not read the device.
        resent: The desired fields that kept their value but will be sent to the device again.
        superseded: Whether the document kept its settings because it has a newer `row_version` than the
            update.
    """

    version: int
    created: bool
    changed: dict[str, dict[str, Any]] | None
    resent: dict[str, Any]
    superseded: bool


def updated_of(message: Any) -> Updated:
    updated = Updated(message.revision)
    patched = {field.name: json.loads(patch) for field, patch in message.changes.ListFields()}
    updated.version = message.version
    updated.created = message.created
    updated.resent = patched.pop("resent", {})
    is_known = message.HasField("changes") or (message.superseded and not message.repeated)
    updated.changed = patched if is_known else None
    updated.superseded = message.superseded
    return updated


def changes_of(message: Any) -> Changes:
    is_missing = getattr(message, "missing", False)
    changes = Changes(json.loads(message.patch or "{}"), message.point, message.full, is_missing)
    return changes._aged(message.age_ms, message.version)


def desired_of(message: Any, age_ms: int) -> Desired:
    section = message.desired
    desired = Desired(json.loads(section.json or "{}"))
    desired.revision = section.revision
    desired.point = section.point
    desired.partial = section.partial
    desired.version = message.version
    desired.age_ms = age_ms
    desired.row_version = message.row_version if message.HasField("row_version") else None
    return desired


def device_of(message: Any, age_ms: int, *, with_sources: bool = True) -> Device:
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
    if message.HasField("row_deleted"):
        object.__setattr__(device, "row_deleted", message.row_deleted)
    _add_sources(device, message)
    if with_sources and message.HasField("labels"):  # the device itself gets neither labels nor sources
        object.__setattr__(device, "_has_sources", True)
    if message.unfetched:
        object.__setattr__(device, "unfetched", True)
    if message.unconfirmed:
        object.__setattr__(device, "unconfirmed", tuple(message.unconfirmed))
    if message.unverified:
        object.__setattr__(device, "unverified", tuple(message.unverified))
    if message.refused_row:
        object.__setattr__(device, "refused_row", message.refused_row)
    given = {field.name: value for field, value in message.connection.ListFields()}
    if given:
        object.__setattr__(device, "connection", Connection(**given))
    return device


def _add_sources(device: Device, message: Any) -> None:
    if message.rollouts:
        object.__setattr__(device, "rollouts", dict(message.rollouts))
    if message.defaults:
        object.__setattr__(device, "defaults", {each.path: _default(each) for each in message.defaults})
    if message.unset:
        object.__setattr__(device, "unset", tuple(message.unset))
    if message.fallbacks:
        object.__setattr__(device, "fallbacks", tuple(message.fallbacks))


def _default(message: Any) -> Default:
    default = Default(json.loads(message.value), message.rollout, message.applies)
    default.group = message.group or message.rollout
    default.problem = message.problem or None
    return default


def _section(message: Any) -> Section:
    section = Section(json.loads(message.json or "{}"))
    section.revision = message.revision
    section.point = message.point
    section.partial = message.partial
    section.stamps = {field.path: Stamp(field.revision, field.time_ms) for field in message.fields}
    return section


@dataclass(frozen=True)
class Doubt:
    """A set of devices for which a condition has no clear answer. `str()` describes it in a sentence.

    There are four kinds:

    - `"missing"`: The devices lack the field, so they do not match.
    - `"incomparable"`: The values cannot be compared, so the devices do not match.
    - `"ambiguous"`: Comparing as numbers and as versions gives different answers, as in `"1.10" < 1.2`.
      Stored strings were compared as versions, and stored numbers as numbers.
    - `"similar"`: The values nearly match but count as different, such as `"v1.2.0"` for `=1.2` or `"ECO"`
      for `=eco`.

    Attributes:
        about: The condition, or the path given in `by`.
        kind: One of the four kinds above.
        count: The number of affected devices.
        device: The name of one affected device.
        value: That device's value. If the condition compares two fields, it is a list of both values.
    """

    about: str
    kind: str
    count: int
    device: str
    value: Any

    def __str__(self) -> str:
        example = f"{self.device!r} with {patches.dumps(self.value)}"
        lacking = "this field" if self.value is None else "one of these fields"
        is_number = isinstance(self.value, int | float)
        used, other = ("numbers", "versions") if is_number else ("versions", "numbers")
        outcome = {
            "missing": f"left out without {lacking}, such as {self.device!r}",
            "incomparable": f"left out with a value that cannot be compared, such as {example}",
            "ambiguous": f"ordered as {used}, although {other} would differ, such as {example}",
            "similar": f"with a similar value that counts as different, such as {example}",
        }[self.kind]
        devices = "device" if self.count == 1 else "devices"
        return printable(f"{self.about}: {self.count} {devices} {outcome}")


@dataclass(frozen=True)
class Counts:
    """The result of `Devices.count`. It is falsy if no device matched.

    Attributes:
        total: The number of matching devices.
        groups: The `(value, count)` pairs for `by`, largest count first. The value is None for a missing
            field, and a tuple if `by` is a list.
        doubts: The cases in which a condition had no clear answer.
        age_ms: How stale the documents may be if they came from a mirror, or 0 if they came from the primary.
    """

    total: int
    groups: list[tuple[Any, int]]
    doubts: list[Doubt]
    age_ms: int = 0

    def __bool__(self) -> bool:
        return self.total > 0


@dataclass(frozen=True)
class FleetChange:
    """One change to a device's document, yielded by `Devices.watch_fleet`.

    Attributes:
        device: The device's name.
        desired: The desired fields that changed, with None for deleted fields.
        reported: The reported fields that changed, in the same form.
        labels: The labels that changed, in the same form.
        created: Whether the document was created. If so, the patches contain the whole sections.
        deleted: Whether the document was deleted.
        revision: A number that increases with each write to the document.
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
        values = patches.fields({name: patch for name, patch in sections.items() if patch})
        return {patches.pointer(path)[1:]: value for path, value in values.items()}


def doubt_of(message: Any) -> Doubt:
    kind = message.Kind.Name(message.kind).removeprefix("KIND_").lower()
    return Doubt(message.about, kind, message.count, message.device, json.loads(message.value))


def counts_of(message: Any, age_ms: int, *, by_one: bool) -> Counts:
    buckets = [(tuple(map(json.loads, each.values)), each.count) for each in message.groups]
    named = [(values[0] if by_one else values, count) for values, count in buckets]
    return Counts(message.total, named, [*map(doubt_of, message.doubts)], age_ms)


def fleet_change_of(message: Any) -> FleetChange:
    desired, reported, labels = (
        json.loads(patch or "{}") for patch in (message.desired, message.reported, message.labels)
    )
    return FleetChange(
        message.device, desired, reported, labels, message.created, message.deleted, message.revision
    )
