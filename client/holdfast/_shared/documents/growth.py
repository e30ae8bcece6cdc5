"""Decides which part of a full shard's reserve the write of a document may use.

A document grows by the user's values, and by what the cluster notes about them. A full shard refuses only the
first kind of growth. See docs/internals/state-machine.md#the-reserve-for-devices.
"""

from __future__ import annotations

from typing import Final

from holdfast._shared.device_values import record_in
from holdfast._shared.documents import patches
from holdfast._shared.documents.patches import Path
from holdfast._shared.documents.writing import Draft, Swap, Write
from holdfast.v1.cache_pb2 import CompareAndSet
from holdfast.v1.device_record_pb2 import DeviceRecord

VALUE_BYTES_MIN: Final = 8
"""What a shorter value counts as, so that 9 may become 20, and true false.

Unlike an allowance for each write, it does not let a value grow without end.
"""


def claim_of(write: Write, draft: Draft) -> CompareAndSet.Reserve.ValueType:
    """Returns a draft's claim on the reserve, which is 0 if it has none."""
    before = record_in(draft.found.value)
    if before is None or not isinstance(draft.change, Swap):
        return CompareAndSet.RESERVE_UNSPECIFIED
    if write.takes_back:
        return CompareAndSet.RESERVE_UNDO
    # A step that gives a change would use up the room for the fetches and reports that follow it.
    if write.is_step or _adds_values(before, draft.document.record):
        return CompareAndSet.RESERVE_UNSPECIFIED
    return CompareAndSet.RESERVE_BOOKKEEPING


def _adds_values(before: DeviceRecord, after: DeviceRecord) -> bool:
    """Returns whether the settings and labels have grown, or the report has other than by confirming."""
    settings = _growth(before.desired.json, after.desired.json)
    labels = _growth(before.labels.json, after.labels.json)
    if sum(settings.values()) + sum(labels.values()) > 0:
        return True
    report = _growth(before.reported.json, after.reported.json)
    grown = [path for path, size in report.items() if size > 0]
    if not grown:
        return False
    desired = _parsed(after.desired.json)
    reported = _parsed(after.reported.json)
    for path in grown:
        if patches.agrees(patches.at(desired, path), patches.at(reported, path)):
            del report[path]
    return sum(report.values()) > 0


def _growth(before: str, after: str) -> dict[Path, int]:
    """Returns by how many bytes each field of a section's JSON has grown."""
    if before == after:
        return {}
    old = _sizes(before)
    new = _sizes(after)
    return {path: new.get(path, 0) - old.get(path, 0) for path in old | new}


def _sizes(text: str) -> dict[Path, int]:
    sizes = {}
    for path, value in patches.fields(_parsed(text)).items():
        value_bytes = len(patches.dumps(value).encode())
        sizes[path] = len(patches.pointer(path).encode()) + max(value_bytes, VALUE_BYTES_MIN)
    return sizes


def _parsed(text: str) -> patches.Json:
    return dict(patches.loads(text or "{}"))
