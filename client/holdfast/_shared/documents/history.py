"""Builds a device's per-field history by comparing the document versions that the shard still has."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from holdfast._shared.documents import patches
from holdfast._shared.documents.document import SECTIONS, Document
from holdfast._shared.documents.section import Stamp
from holdfast.errors import HoldfastError

WRITES_MAX: Final = 1000
"""The `limit` for Cache.History."""
_UNKNOWN_REVISION: Final = 1 << 63

Row = dict[str, Any]
"""One changed field, with the keys revision, time_ms, section, path and value.

If the shard still has the write, there are also author and previous, and if a rollout made that write,
rollout and taken_back.
"""
Stamped = tuple[dict[str, Any], Mapping[str, Stamp]]
"""The values of a section, and their stamps by JSON Pointer."""


class Write(NamedTuple):
    """One write to a device's key, from Cache.History. If `is_touch` is set, its values are ignored."""

    revision: int
    author: str
    stamp_ms: int
    previous: bytes
    value: bytes
    is_touch: bool


def rows(device: str, writes: Sequence[Write], current: Mapping[str, Stamped]) -> Iterator[list[Row]]:
    """Yields the changed fields of each write, newest first, and then the remaining older fields.

    `current` holds the document's current sections, and is empty if the document was deleted.
    """
    yield from (list(_of_write(device, write)) for write in writes if not write.is_touch)
    yield _of_stamps(current, min((write.revision for write in writes), default=_UNKNOWN_REVISION))


def _of_write(device: str, write: Write) -> Iterator[Row]:
    before, after = _document(device, write.previous), _document(device, write.value)
    for name in SECTIONS:
        old, new = patches.fields(before.values(name)), patches.fields(after.values(name))
        rollouts = _rollouts(before, after) if name == "desired" else {}
        times = getattr(after.record, name).times_ms
        time_ms = after.record.created_ms + times[-1] if times else write.stamp_ms or None
        for path in old | new:
            if not patches.is_identical(old.get(path), new.get(path)):
                row = _row(write.revision, time_ms, name, patches.pointer(path), new.get(path))
                row |= {"author": write.author, "previous": old.get(path)}
                yield row | rollouts.get(path, {})


def _rollouts(before: Document, after: Document) -> dict[patches.Path, Row]:
    """Returns, for each field path, the rollout that changed it. Fields changed by hand are omitted."""
    if before.record.desired.json == after.record.desired.json:
        return {}
    withdrawn = {mark.id for mark in after.record.marks if mark.withdrawn}
    taken_back = {path: mark for path, mark in before.holders().items() if mark.id in withdrawn}
    return {
        path: {"rollout": mark.name, "taken_back": mark.id in withdrawn}
        for path, mark in (after.holders() | taken_back).items()
    }


def _of_stamps(current: Mapping[str, Stamped], before: int) -> list[Row]:
    """Returns history rows, without authors or previous values, for the fields last set before a revision."""
    fields = []
    for name, (values, stamps) in current.items():
        for path, value in patches.fields(values).items():
            revision, time_ms = stamps[pointer := patches.pointer(path)]
            if revision < before:
                fields.append(_row(revision, time_ms, name, pointer, value))
    return sorted(fields, key=lambda row: -row["revision"])


def _row(revision: int, time_ms: int | None, section: str, path: str, value: Any) -> Row:
    return {"revision": revision, "time_ms": time_ms, "section": section, "path": path, "value": value}


def _document(device: str, value: bytes) -> Document:
    try:
        return Document(device, value, _UNKNOWN_REVISION, 0)
    except HoldfastError:
        return Document(device, b"", 0, 0)
