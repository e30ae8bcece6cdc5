"""Builds a device's per-field history by comparing the document versions that the shard still has."""

from __future__ import annotations

import heapq
from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from holdfast._shared.device_values import record_in
from holdfast._shared.documents import marks, patches
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.inheritance import FALLBACK, Inheritance
from holdfast._shared.documents.section import Stamp
from holdfast._shared.documents.selection import DAMAGE
from holdfast.errors import HoldfastError
from holdfast.v1.device_record_pb2 import DeviceRecord

WRITES_MAX: Final = 1000
"""The `limit` for Cache.History. Ask it for each section, so that reports do not crowd out the others."""
_UNKNOWN_REVISION: Final = 1 << 63

Row = dict[str, Any]
"""One changed field, with the keys revision, time_ms, section, path and value.

If the shard still has the write, there are also author and previous. If a rollout made that write, there are
rollout and taken_back, and if a group gave the value or took it away, there is group.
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


class SectionChanges:
    """Picks the writes that have changed a section of a key's latest document. Pass it all, newest first.

    Earlier documents are left out, because their device may have had another owner.
    """

    def __init__(self, section: str) -> None:
        self._section = section
        self._is_over = False

    def __call__(self, previous: bytes, value: bytes) -> bool:
        if self._is_over:
            return False
        before, after = (record_in(each) or DeviceRecord() for each in (previous, value))
        self._is_over = after.created_ms not in (0, before.created_ms)
        if self._is_over and before.created_ms:  # a copy has replaced another document
            return False
        return bool(getattr(before, self._section).json != getattr(after, self._section).json)


def rows(
    device: str, writes: Mapping[str, Sequence[Write]], current: Mapping[str, Stamped]
) -> Iterator[list[Row]]:
    """Yields the changed fields of each write, newest first, and those that are older than all writes.

    `writes` has those of each wanted section. `current` holds the document's current sections, and is empty
    if the document was deleted.
    """
    sections = (_of_section(device, name, each, current.get(name)) for name, each in writes.items())
    return (changes for _, changes in heapq.merge(*sections, key=lambda each: -each[0]))


def _of_section(
    device: str, name: str, writes: Sequence[Write], current: Stamped | None
) -> Iterator[tuple[int, list[Row]]]:
    yield from ((it.revision, [*_of_write(device, name, it)]) for it in writes if not it.is_touch)
    oldest = min((write.revision for write in writes), default=_UNKNOWN_REVISION)
    if current:
        yield from ((row["revision"], [row]) for row in _of_stamps(name, current, oldest))


def _of_write(device: str, name: str, write: Write) -> Iterator[Row]:
    before = _document(device, write.previous)
    after = _document(device, write.value)
    old = patches.fields(before.values(name))
    new = patches.fields(after.values(name))
    causes = _causes(before, after, new) if name == "desired" else {}
    times = getattr(after.record, name).times_ms
    time_ms = write.stamp_ms or None
    if times:
        time_ms = after.record.created_ms + times[-1]
    for path in old | new:
        if not patches.is_identical(old.get(path), new.get(path)):
            row = _row(write.revision, time_ms, name, patches.pointer(path), new.get(path))
            row |= {"author": write.author, "previous": old.get(path)}
            yield row | causes.get(path, {})


def _causes(before: Document, after: Document, values: Container[patches.Path]) -> dict[patches.Path, Row]:
    """Returns, for each field, the rollout that changed it and the group whose default came or went.

    `values` are the fields that have a value afterwards. Fields that were changed by hand are omitted.
    """
    if before.record.desired.json == after.record.desired.json:
        return {}
    try:
        had = Inheritance.of(before.record).inherited
        notes = Inheritance.of(after.record)
    except DAMAGE:
        raise after.foreign() from None
    causes: dict[patches.Path, Row] = {}
    for path, mark, is_taken_back in _moved_marks(before, after):
        is_own = path in notes.unset or (path in values and path not in notes.inherited)
        if not (mark.group and is_own):  # any write may withdraw a trial record in passing
            causes[path] = {"rollout": mark.name, "taken_back": is_taken_back}
    is_live = after.record.created_ms and not after.record.row_deleted
    lost = {path: had[path] for path in had if is_live and path not in values and path not in notes.unset}
    for path, group in (lost | notes.inherited).items():
        if group != FALLBACK:
            causes[path] = causes.get(path, {}) | {"group": group}
    return causes


def _moved_marks(before: Document, after: Document) -> Iterator[tuple[patches.Path, marks.Mark, bool]]:
    """Yields the fields that rollouts have taken back in a write (True), and then those that they have given.

    A rollout that merely holds a field before and after the write has not changed it.
    """
    withdrawn = {mark.id for mark in after.record.marks if mark.withdrawn}
    yield from ((path, mark, True) for path, mark in before.holders().items() if mark.id in withdrawn)
    held = {(it.id, path) for it in before.record.marks if not it.withdrawn for path in marks.paths_of(it)}
    for path, mark in after.holders().items():
        if not mark.withdrawn and (mark.id, path) not in held:
            yield path, mark, False


def _of_stamps(name: str, current: Stamped, before: int) -> list[Row]:
    """Returns history rows, without authors or previous values, for the fields last set before a revision."""
    values, stamps = current
    fields = []
    for path, value in patches.fields(values).items():
        pointer = patches.pointer(path)
        revision, time_ms = stamps[pointer]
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
