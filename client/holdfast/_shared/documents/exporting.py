"""Writes a document as the line of JSON that `holdfast device export` has for it.

A line says which settings are not the device's own. It repeats their values there, so that an import can tell
if somebody has edited one.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

import msgspec

from holdfast._shared.documents import marks, old_marks, patches, rows
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.groups import Groups
from holdfast._shared.documents.home import Home
from holdfast._shared.documents.inheritance import FALLBACK, Inheritance
from holdfast._shared.documents.patches import Json
from holdfast._shared.documents.stored import StoredDocument
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1.device_record_pb2 import DeviceRecord
from holdfast.v1.devices_pb2 import DeviceDocument

INHERITANCE: Final = "inheritance"
"""The field or column with the settings that are not a device's own, in every format."""
_CACHED_NAMES_MAX: Final = 100


@lru_cache(maxsize=128)
def _pointers_of(above: str, names: tuple[str, ...]) -> list[str]:
    """The devices of a fleet share the names of their fields."""
    return [above + patches.pointer((name,)) for name in names]


def _pointers(values: Json, above: str = "") -> list[str]:
    """Returns the JSON Pointer of each field, in order."""
    if len(values) <= _CACHED_NAMES_MAX:
        pointers = _pointers_of(above, tuple(values))
    else:
        pointers = _pointers_of.__wrapped__(above, tuple(values))  # without the cache
    if dict not in map(type, values.values()):
        return pointers
    leaves = []
    for pointer, value in zip(pointers, values.values(), strict=True):
        if type(value) is dict and value:
            leaves += _pointers(value, pointer)
        else:
            leaves.append(pointer)
    return leaves


def _inheritance_of(record: DeviceRecord) -> Json:
    if not (record.HasField("inheritance") or record.marks):
        return {}
    desired = patches.loads(record.desired.json or "{}")
    notes = Inheritance.of(record)
    groups: dict[str, Json] = {}
    for path, group in notes.inherited.items():
        groups.setdefault(group, {})[patches.pointer(path)] = patches.at(desired, path)
    fallbacks = groups.pop(FALLBACK, {})
    for path, value in marks.restored_fallbacks(record).items():
        if path not in notes.inherited and patches.is_identical(patches.at(desired, path), value):
            fallbacks[patches.pointer(path)] = value
    parts = {"groups": groups, "fallbacks": fallbacks, "unset": [*map(patches.pointer, notes.unset)]}
    return {name: part for name, part in parts.items() if part}


def inherits_from_group(line: str) -> bool:
    """Returns whether a line seems to have a group's values, without the cost of parsing it."""
    return f'"{INHERITANCE}": {{"groups": ' in line


def add_inheritance(document: DeviceDocument, desired: Json, inheritance: Any) -> None:
    """Marks in a document for an import what its line has inherited or unset, or raises INVALID.

    A setting that was edited since the export is the device's own.
    """

    def unedited(values: Json) -> list[str]:
        present = {pointer: patches.at(desired, patches.path_of(pointer)) for pointer in values}
        return [pointer for pointer, value in present.items() if _is_same(value, values[pointer])]

    try:
        for group, values in inheritance.get("groups", {}).items():
            for pointer in unedited(values):
                document.defaults.add(path=pointer, group=group, applies=True)
        document.fallbacks.extend(unedited(inheritance.get("fallbacks", {})))
        document.unset.extend(msgspec.convert(inheritance.get("unset", []), list[str]))
    except TypeError, AttributeError, msgspec.ValidationError:
        raise invalid(
            INHERITANCE, "is not as an export has written it: remove it to import own values"
        ) from None


def _is_same(one: Any, other: Any) -> bool:
    """Other programs write 1.0 as 1, which is no edit."""
    return one is not None and one == other and (type(one) is bool) == (type(other) is bool)


def _line(device: str, version: int, source: Any, times: Mapping[str, Json], inheritance: Json) -> str:
    """`source` has the sections and the row version. The sections are JSON already, so they are copied."""
    line: Json = {"device": device, "version": version}
    if source.HasField("row_version"):
        line["row_version"] = source.row_version
    if source.HasField("row_deleted"):
        line["row_deleted"] = source.row_deleted
    elif source.HasField("row_version") and source.desired.json == "{}" and not rows.is_deleted(source):
        line["row_deleted"] = False  # a reset has emptied it, and an import must not take that for a deletion
    if source.is_partial or not source.desired.json:
        line["partial"] = True
    for name in SECTIONS:
        line[name] = msgspec.Raw(getattr(source, name).json or "{}")
    line["times"] = times
    if inheritance:
        line[INHERITANCE] = inheritance
    return msgspec.json.format(msgspec.json.encode(line), indent=0).decode()


def line_of_stored(device: str, value: bytes, revision: int, now_ms: int, home: Home, groups: Groups) -> str:
    """Exports the value of a key. Raises WRONG_TYPE if it is not a document, or is damaged."""
    document = StoredDocument(device, value, revision, home)
    noted = document.record
    try:
        if not document.is_sealed or old_marks.has_any(noted):
            document = Document(device, value, revision, now_ms, home)
            document.groups = groups
            noted = old_marks.readable(document).record
        record = document.record
        times = {}
        for name in SECTIONS:
            section = getattr(record, name)
            stamped = [record.created_ms + each for each in section.times_ms[:]]
            pointers = _pointers(patches.loads(section.json or "{}"))
            stamps = section.stamps[:]
            times[name] = dict(zip(pointers, map(stamped.__getitem__, stamps[: len(pointers)]), strict=True))
        inheritance = _inheritance_of(noted)
    except ValueError, TypeError, LookupError, AttributeError, RecursionError:
        raise document.foreign() from None
    return _line(device, document.version, record, times, inheritance)
