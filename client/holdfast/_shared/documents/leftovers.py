"""Keeps `DeviceRecord.leftovers`, by which a document recognises a removed value in the device's report.

A delta has no deletions, so without this such a device would look as if it were in sync. The values may be
secrets, so the document has only their checksums.

A *removed* value counts until the device stops reporting it. A *suspected* one is older than the removed
setting, so it may be either an earlier setting or the device's factory value. It also ends with a sync which
shows that the device has applied the deletion.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from holdfast._shared.documents import checksums, marks, patches
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.section import Removal, Section
from holdfast.v1.device_record_pb2 import DeviceRecord

UNREPORTED_MAX: Final = 32
"""How many values of earlier writes are kept although the report lacks them. One may be on its way."""


def record_removals(record: DeviceRecord, removals: Sequence[Removal], own: Collection[Path]) -> None:
    """Records the fields that `desired` has just lost. Those in `own` had the device's own value."""
    report = Section("reported", record.reported, 0)
    stamps = report.stamps()
    present = _checksums_of(report.values)
    unreported = [each for each in record.leftovers.removed if each not in present]
    removed = [each for each in record.leftovers.removed if each in present] + unreported[-UNREPORTED_MAX:]
    suspected = record.leftovers.suspected[:]
    for path, value, set_ms in removals:
        actual = patches.at(report.values, path)
        is_same = patches.agrees(value, actual)
        is_older = path in stamps and stamps[path].time_ms < set_ms
        if is_same and path in own:
            continue
        if is_older:
            suspected.append(checksums.of_field(path, actual))
        if path not in own and not (is_same and is_older):
            removed.append(checksums.of_field(path, actual if is_same else value))
    _store(record, removed, suspected)


def record_report(record: DeviceRecord, before: Json, after: Json) -> None:
    """Forgets the values that the device has stopped reporting."""
    gone = _checksums_of(before) - _checksums_of(after)
    removed = [each for each in record.leftovers.removed if each not in gone]
    suspected = [each for each in record.leftovers.suspected if each not in gone]
    _store(record, removed, suspected)


def record_current(record: DeviceRecord) -> bool:
    """Records that the device has applied all deletions. Returns whether that must be stored."""
    had_suspected = bool(record.leftovers.suspected)
    present = _checksums_of(marks.values_of(record.reported))
    _store(record, [each for each in record.leftovers.removed if each in present], [])
    return had_suspected


def reported_paths(record: DeviceRecord) -> list[Path]:
    """Returns the fields that `desired` lacks, and for which the device reports a leftover."""
    if not record.HasField("leftovers"):
        return []
    known = {*record.leftovers.removed, *record.leftovers.suspected}
    desired = marks.values_of(record.desired)
    return [
        path
        for path, value in patches.fields(marks.values_of(record.reported)).items()
        if patches.at(desired, path) is None and checksums.of_field(path, value) in known
    ]


def _checksums_of(values: Json) -> set[int]:
    return {checksums.of_field(path, value) for path, value in patches.fields(values).items()}


def _store(record: DeviceRecord, removed: Iterable[int], suspected: Iterable[int]) -> None:
    new = DeviceRecord.Leftovers(removed=dict.fromkeys(removed), suspected=dict.fromkeys(suspected))
    if new.removed or new.suspected:
        record.leftovers.CopyFrom(new)
    else:
        record.ClearField("leftovers")
