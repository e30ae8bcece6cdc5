"""Remembers the defaults that a device has had, so that a late echo of one cannot become its own value.

They may be the secrets of a former customer, so a document has only checksums (`Inheritance.former`). Those
of a field go once the device reports the field's present value. It has then caught up, and may choose any.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from holdfast._shared.documents import checksums, marks, patches
from holdfast._shared.documents.patches import Json, Path
from holdfast.v1.device_record_pb2 import DeviceRecord

OF_A_FIELD_MAX: Final = 8
"""Beyond it, the first stays, which a device that is offline may still run, and so do the latest."""


def remember(record: DeviceRecord, values: Mapping[Path, Any]) -> None:
    if not values:
        return
    by_field: dict[int, list[int]] = {}
    added = (checksums.of_field(path, value) for path, value in values.items())
    for each in dict.fromkeys([*record.inheritance.former, *added]):
        alike = by_field.setdefault(checksums.path_in(each), [])
        alike.append(each)
        if len(alike) > OF_A_FIELD_MAX:
            del alike[1]
    record.inheritance.former[:] = [it for alike in by_field.values() for it in alike][-patches.FIELDS_MAX :]


def has(record: DeviceRecord, path: Path, value: Any) -> bool:
    former = record.inheritance.former
    return bool(former) and checksums.of_field(path, value) in former


def hear(record: DeviceRecord, report: Json) -> None:
    """Forgets the fields whose present values a device has just reported."""
    former = record.inheritance.former[:]
    if not former:
        return
    noted = {checksums.path_in(each) for each in former}
    desired = marks.values_of(record.desired)
    caught_up = {
        checksums.of_path(path)
        for path, value in patches.fields(report).items()
        if checksums.of_path(path) in noted
        and value is not None
        and patches.agrees(patches.at(desired, path), value)
    }
    record.inheritance.former[:] = [each for each in former if checksums.path_in(each) not in caught_up]
