"""Recognises the JSON of AWS IoT, Azure IoT Hub, Eclipse Ditto and Holdfast, and extracts devices.

Invariant: only the parts that are named here are imported, so keys and certificates never are. Every other
non-empty part is reported by name.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NoReturn

import msgspec
from holdfast._shared.documents import patches
from holdfast._shared.documents.columns import labels_of
from holdfast._shared.documents.exporting import INHERITANCE
from holdfast._shared.documents.patches import Json
from holdfast._shared.row_errors import RowError
from holdfast._shared.text import printable
from holdfast.groups import Group

from holdfast_cli.files.devices import names, times
from holdfast_cli.files.devices.entries import (
    AZURE_NAMES,
    GROUPS,
    MORE,
    OWN_FEATURE,
    PARTIAL,
    Entry,
    WarningCallback,
    object_at,
    shown,
)

_ROWS: Final = ("things", "items", "devices")
_NEXT_PAGE: Final = (
    "nextToken", "NextToken", "next_token", "nextMarker", "nextPageToken", "next_page_token",
    "nextPageOffset", "continuationToken", "nextLink", "next", "cursor", "hasNext", "hasMore", "has_more",
)  # fmt: skip
LACKS_LAST_PAGE: Final = (
    "every page of the search points to a next page, so the export is cut off: add the other pages."
    " To use only these, take their arrays with jq '.things // .items // .devices'"
)
PAGE: Final = re.compile(
    rf'\{{\s*(?:"(?:{"|".join(_NEXT_PAGE)})"\s*:\s*(?:"[^"]*"|[-\w]+)\s*,\s*)*"(?:{"|".join(_ROWS)})"\s*:\s*\['
)
"""The beginning of an object around an array of devices, such as the results of a search in AWS or Ditto."""

_SECTIONS: Final = ("desired", "reported")
_NAMES: Final = ("thingName", "thing_name", "thing", "device", "deviceId", "name", "id")
_TOPIC: Final = re.compile(r"\$aws/things/([^/]+)/shadow(?:/name/([^/]+))?/(get/accepted|update/documents)")

# These fields are imported, or only describe the response, the connection or the copy that was read.
_SHADOW_FIELDS: Final = frozenset(
    ("state", "metadata", "version", "timestamp", "clientToken", "hasDelta", "delta", "previous", "current")
).union(_NAMES, _SECTIONS, ("shadow", "payload", "shadowName", "topic", "attributes", "thingId", "thingArn"))
_REGISTRY_FIELDS: Final = frozenset(
    "thingName thingId thingArn thingTypeName thingGroupNames billingGroupName defaultClientId"  # noqa: SIM905 - a list would take a line for each
    " attributes connectivity deviceDefender shadow version".split()
)
_TWIN_FIELDS: Final = frozenset(
    "deviceId id moduleId tags properties desired reported version etag eTag twinETag deviceEtag status"  # noqa: SIM905 - a list would take a line for each
    " statusReason statusUpdateTime connectionState lastActivityTime cloudToDeviceMessageCount importMode"
    " authenticationType".split()
)
_THING_FIELDS: Final = frozenset(
    ("thingId", "attributes", "features", "_revision", "_modified", "_created", "_namespace")
)
_HOLDFAST_FIELDS: Final = frozenset(
    ("device", "desired", "reported", "labels", "version", "row_version", "times", "stamps")
) | {"delta", "revisions", "created_ms", "heard_ms", "point", "row_deleted", "sources", GROUPS}


class Formats:
    """Extracts devices from the JSON values in an import's files, in any supported format.

    Attributes:
        decoder: A JSON decoder that refuses duplicate names and notices numbers that lose digits.
        is_more_announced: Whether the last device read says that more of our export follows.
        groups: The groups that our exports have carried, by name.
    """

    def __init__(self, warn: WarningCallback) -> None:
        self._warn = warn
        self._pages_go_on: set[bool] = set()
        self._rounded, self.is_more_announced = "", False
        self.groups: dict[str, Group] = {}
        self.decoder = json.JSONDecoder(object_pairs_hook=_unique, parse_float=self._float)

    @property
    def lacks_last_page(self) -> bool:
        """Whether the last page of search results is missing: every page read names a next one."""
        return self._pages_go_on == {True}

    def entries(self, value: Any, name_of_file: Callable[[], str]) -> Iterator[Entry]:
        """Yields the devices in one JSON value, or raises RowError.

        `name_of_file` supplies the name for a shadow that has none, and may also raise RowError.
        """
        if type(value) is not dict:
            raise RowError("a device must be a JSON object", f"not {shown(value)}")
        self.is_more_announced = value.get(MORE) is True
        for entry in self._recognised(value, name_of_file):
            entry.is_partial |= value.get(PARTIAL) is True
            entry.inheritance = value.get(INHERITANCE, entry.inheritance)
            yield entry
        self._check_digits()

    def names(self, value: Any) -> Iterator[str]:
        """Yields the device names in one JSON value of a list, or raises RowError."""
        is_page = type(value) is dict and any(
            isinstance(value[at], list | None) for at in value.keys() & _ROWS
        )
        for row in self._rows_of(value) if is_page else [value]:
            name = row
            if type(row) is dict:
                self.is_more_announced = row.get(MORE) is True
                name = row.get(names.best_title([*row], "field", names.RENAME, self._warn), row)
            if type(name) is not str:
                raise RowError(f"{shown(name)} is neither a name nor an object with the field `device`")
            yield name

    def _recognised(self, value: Json, name_of_file: Callable[[], str]) -> Iterator[Entry]:
        keys = value.keys()
        if type(value.get("devices")) is dict and not keys & {*_NAMES, "thingId"}:
            yield from self._hub(value)
        elif keys & _ROWS and not keys & {*_NAMES, "thingId"}:
            for row in self._rows_of(value):
                yield from self.entries(row, no_name)
        elif keys & {"shadow", "thingName", "current", "payload"} or type(value.get("state")) is dict:
            yield from self._shadows(value, name_of_file)
        elif "thingId" in keys:
            yield self._thing(value)
        elif "deviceId" in keys or ("id" in keys and keys & {"properties", "tags", "authentication", "eTag"}):
            yield self._twin(value)
        elif "device" in keys and keys & {*_SECTIONS, "labels"}:
            yield self._holdfast_device(value)
        elif value and all(type(each) is dict and type(each.get("state")) is dict for each in value.values()):
            things = [{"thingName": name, "shadow": shadow} for name, shadow in value.items()]
            yield from (entry for thing in things for entry in self._shadows(thing, name_of_file))
        elif keys & {*_SECTIONS}:  # only the state of a shadow
            yield from self._shadows(value, name_of_file)
        else:
            raise _unknown(value)

    def _rows_of(self, page: Json) -> list[Any]:
        self._pages_go_on.add(any(page.get(name) not in (None, "", -1, False) for name in _NEXT_PAGE))
        rows: Any = next(filter(None, map(page.get, _ROWS)), [])
        if type(rows) is not list:
            raise RowError("the results of a search must be an array")
        return rows

    def _float(self, text: str) -> float:
        if patches.loses_digits(text):
            self._rounded = text
        return float(text)

    def _check_digits(self) -> None:
        """Raises RowError if the decoder has rounded a number since the last check."""
        rounded, self._rounded = self._rounded, ""
        if rounded:
            raise RowError(patches.rounding_text(rounded))

    def _leave_out(self, value: Json, known: Iterable[str]) -> None:
        for name in sorted(value.keys() - known):
            if name not in (MORE, PARTIAL, INHERITANCE) and _holds_something(value[name]):
                self._warn(f"left out: {printable(name[:60])}")

    # ---- AWS ----

    def _shadows(self, value: Json, name_of_file: Callable[[], str]) -> Iterator[Entry]:
        """Yields the entries in a get-thing-shadow response, update/documents message or indexed thing."""
        self._leave_out(value, _SHADOW_FIELDS)
        name, labels = _name_of_shadow(value), _labels(value, "attributes")
        if name is None:
            name = no_name() if value.keys() & _NAMES else name_of_file()
        shadow = value.get("shadow") or value.get("payload") or value
        if type(shadow) is str:
            try:
                shadow = self.decoder.decode(shadow)
            except ValueError as error:
                raise RowError(f"the shadow of {shown(name)} is not JSON", str(error)) from None
        if type(shadow) is not dict:
            raise RowError(f"the shadow of {shown(name)} must be a JSON object", f"not {shown(shadow)}")
        named = object_at(shadow, "name") if shadow is not value and "state" not in shadow else {}
        if is_message := "current" in shadow:
            shadow = object_at(shadow, "current")
        if shadow.keys() & {"state", *_SECTIONS} or (shadow is not value and "version" in shadow):
            yield _shadow(name, shadow, labels, is_message=is_message)
        elif shadow.keys() - (_REGISTRY_FIELDS if shadow is value else ("name", "hasDelta")):
            raise _unknown(shadow)
        elif not named:
            self._warn("things without a shadow bring only their attributes")
            yield Entry("AWS thing", name, labels=labels)
        for each in named:
            yield _shadow(f"{name}/{each}", object_at(named, each), labels)

    # ---- Azure ----

    def _hub(self, hub: Json) -> Iterator[Entry]:
        """Yields the device twins and module twins in the output of `az iot hub state export`."""
        self._leave_out(hub, ("devices",))
        for name in (devices := hub["devices"]):
            device = object_at(devices, name)
            if "twin" not in device:
                raise RowError(f"devices has {shown(name)} without a twin", "make devices an array")
            self._leave_out(device, ("twin", "identity", "modules"))
            yield self._twin({**object_at(device, "identity"), **object_at(device, "twin"), "deviceId": name})
            for module in (modules := object_at(device, "modules")):
                twin = object_at(object_at(modules, module), "twin")
                yield self._twin({**twin, "deviceId": name, "moduleId": module})

    def _twin(self, twin: Json) -> Entry:
        """Converts an Azure device twin to an `Entry`.

        The twin may also be a partial one from a query, or a line from Azure's export job.
        """
        name = twin.get("deviceId", twin.get("id"))
        if str(twin.get("importMode")).lower().startswith("delete"):
            raise RowError(f"{shown(name)} has the importMode delete, but an import deletes nothing")
        if not twin.keys() & {"properties", "tags", "status", "authentication", *_SECTIONS}:
            raise RowError(f"{shown(name)} has neither properties nor tags", "query with select *")
        self._leave_out(twin, _TWIN_FIELDS)
        if str(twin.get("status")).lower() == "disabled":
            self._warn("disabled in Azure, and imported all the same: give them no credentials")
        if twin.get("moduleId") and type(name) is str:
            name = f"{name}/{twin['moduleId']}"
        entry = Entry("Azure twin", name, labels=_labels(twin, "tags"))
        if entry.labels:
            entry.labels.pop("$etag", None)
        properties, versions = object_at(twin, "properties"), [twin.get("version")]
        self._leave_out(properties, _SECTIONS)
        for section in _SECTIONS:
            if section not in (properties or twin):
                self._warn(f"the twin comes without its {section} properties")
                continue
            given = object_at(properties or twin, section)
            values = {key: value for key, value in given.items() if key not in AZURE_NAMES}
            setattr(entry, section, values)
            entry.times[section] = times.of_fields(values, given.get("$metadata"), times.of_azure)
            versions.append(given.get("$version"))
        # Firmware may compare any of the three versions, so the highest is kept. A version that is not an
        # integer sorts highest, so that it is validated later.
        known = [each for each in versions if each is not None]
        entry.version = max(known, key=lambda each: each if type(each) is int else 2**64, default=None)
        return entry

    # ---- Ditto ----

    def _thing(self, thing: Json) -> Entry:
        self._leave_out(thing, _THING_FIELDS)
        entry = Entry("Ditto thing", thing["thingId"], labels=_labels(thing, "attributes"))
        entry.version = thing.get("_revision")
        if "features" in thing:
            entry.desired, entry.reported = {}, {}
            parts = {"desiredProperties": entry.desired, "properties": entry.reported}
            for name in (features := object_at(thing, "features")):
                self._leave_out(feature := object_at(features, name), parts)
                for part, section in parts.items():
                    if feature.get(part) is not None:
                        _add_feature(section, name, object_at(feature, part))
        if modified_ms := times.of_text(thing.get("_modified")):
            entry.times = {section: {"": modified_ms} for section in (*_SECTIONS, "labels")}
        return entry

    # ---- Holdfast ----

    def _holdfast_device(self, value: Json) -> Entry:
        """Converts the JSON of `device export`, `device list` or `device show` to an `Entry`."""
        self._leave_out(value, _HOLDFAST_FIELDS)
        entry = Entry("Holdfast device", value["device"], version=value.get("version"))
        entry.row_version, entry.is_live = value.get("row_version"), value.get("row_deleted") is False
        if GROUPS in value:
            self._add_groups(value[GROUPS])
        sources = object_at(value, "sources")
        if any(object_at(sources, path).get("source") in ("group", "fallback") for path in sources):
            self._warn("the defaults that `device show` prints become own values; `device export` keeps them")
        for section in value.keys() & {*_SECTIONS, "labels"}:
            setattr(entry, section, object_at(value, section))
            if "stamps" in value:
                stamps = object_at(object_at(value, "stamps"), section)
                of_stamps: Json = {path: object_at(stamps, path).get("time_ms") for path in stamps}
                entry.times[section] = of_stamps
            if "times" in value and (given := object_at(object_at(value, "times"), section)):
                entry.times[section] = given
        return entry

    def _add_groups(self, value: Any) -> None:
        try:
            groups = msgspec.convert(value, list[Group])
        except msgspec.ValidationError as error:
            raise RowError(f"{GROUPS} is not as an export has written it", str(error)) from None
        for group in groups:
            if self.groups.setdefault(group.name, group) != group:
                raise RowError(f"the files disagree about group {shown(group.name)}", "import one at a time")


def no_name() -> NoReturn:
    """Raises the RowError for an unnamed shadow that cannot be named after its file."""
    raise RowError(
        "the shadow does not name its thing", "add thingName, or save each alone in a file called THING.json"
    )


def _unique(pairs: list[tuple[str, Any]]) -> Json:
    fields = dict(pairs)
    if len(fields) < len(pairs):
        seen: set[str] = set()
        for name, _ in pairs:
            if name in seen:
                raise RowError(f"an object has the field {shown(name)} twice")
            seen.add(name)
    return fields


def _holds_something(value: Any) -> bool:
    return any(map(_holds_something, value.values())) if type(value) is dict else value not in (None, "", [])


def _labels(value: Json, name: str) -> Json | None:
    return labels_of(object_at(value, name)) if name in value else None


def _add_feature(section: Json, name: str, properties: Json) -> None:
    added = properties if name == OWN_FEATURE else {name: properties}
    if twice := section.keys() & added.keys():
        raise RowError(f"{shown(min(twice))} is a feature, and a property of the feature {OWN_FEATURE}")
    section |= added


def _unknown(value: Json) -> RowError:
    if message := value.get("message") or value.get("Message"):
        return RowError("this is an error message, not a device", shown(message))
    return RowError(
        f"an object with the fields {shown([*value])} is not a device",
        "an AWS shadow has state, an Azure twin deviceId, a Ditto thing thingId, and a Holdfast device has"
        " device and desired",
    )


def _name_of_shadow(value: Json) -> Any:
    """Returns THING, THING/SHADOW for a named shadow, or None if the value has no name."""
    name, shadow = next((value[key] for key in _NAMES if key in value), None), value.get("shadowName")
    if str(value.get("topic")).startswith("$aws/things/"):
        if not (topic := _TOPIC.fullmatch(value["topic"])):
            raise RowError(
                f"a message of {shown(value['topic'])} has no whole shadow", "use update/documents"
            )
        name, shadow = topic[1], topic[2]
    if shadow and type(name) is not str:
        raise RowError(f"the shadow {shown(shadow)} has no thingName")
    return f"{name}/{shadow}" if shadow else name


def _shadow(name: Any, shadow: Json, labels: Json | None, *, is_message: bool = False) -> Entry:
    state = object_at(shadow, "state") if "state" in shadow else shadow
    if state is not shadow and (others := state.keys() - {*_SECTIONS, "delta"}):
        raise RowError(
            f"state has {shown(sorted(others))} in place of desired and reported",
            "a message from update/delta is not a whole shadow",
        )
    desired, reported = object_at(state, "desired"), object_at(state, "reported")
    metadata = object_at(shadow, "metadata")
    changed = {
        "desired": times.of_fields(desired, metadata.get("desired"), times.of_aws),
        "reported": times.of_fields(reported, metadata.get("reported"), times.of_aws),
    }
    return Entry("AWS shadow", name, desired, reported, labels, shadow.get("version"), changed, is_message)
