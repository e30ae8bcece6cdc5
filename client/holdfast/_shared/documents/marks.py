"""What a document records about rollouts: who holds a field, its predecessor, and the device's contacts.

Invariants:
- A value and its predecessor are stored in the same write.
- A rollout holds a field until it is set by hand, and except while a later rollout holds it.
- A step of a rollout changes a document only if its number is above that of the mark.

What the marks mean for a rollout is in holdfast_node/devices/rollouts. See docs/design/rollouts.md.
"""

from __future__ import annotations

import enum
from collections.abc import Collection
from typing import Any, Final, NamedTuple

from holdfast._shared.documents import patches
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.patches import Path
from holdfast.v1.device_record_pb2 import DeviceRecord

Mark = DeviceRecord.Mark

MARKS_MAX, MARKS_BYTES_MAX = 16, 256 << 10
EVERYTHING: Final[Path] = ()


class Holder(enum.IntEnum):
    """Who has last decided about a field. The numbers are stored."""

    ROLLOUT = 0
    HAND = 1
    LATER_ROLLOUT = 2


class Field(NamedTuple):
    """A field that a rollout has set or deleted.

    Attributes:
        depth: how many names of the path lead to the predecessor. Fewer than all if no object was there.
        predecessor: None if there was none.
    """

    path: Path
    depth: int
    predecessor: Any
    holder: int = Holder.ROLLOUT


def overlap(one: Path, other: Path) -> bool:
    """Whether the paths are equal, or one leads into the other."""
    return one[: len(other)] == other[: len(one)]


def fields_of(mark: Mark) -> list[Field]:
    return [Field(tuple(path), *rest) for path, *rest in patches.loads(mark.fields or "[]")]


def store_fields(mark: Mark, fields: list[Field]) -> None:
    mark.fields = patches.dumps([[*each[:3], int(each.holder)] for each in fields]) if fields else ""


def find(document: Document, rollout_id: int) -> Mark | None:
    return next((mark for mark in document.record.marks if mark.id == rollout_id), None)


def add(document: Document, new: Mark) -> None:
    """Makes it the latest mark, in place of an earlier one of its rollout. Old marks give way."""
    marks = document.record.marks
    if (earlier := find(document, new.id)) is not None:
        marks.remove(earlier)
    while marks and (
        len(marks) >= MARKS_MAX or sum(each.ByteSize() for each in (*marks, new)) > MARKS_BYTES_MAX
    ):
        marks.remove(min(marks, key=lambda each: (not each.withdrawn, each.standing)))
    marks.append(new)


def take_over(document: Document, by_hand: Collection[Path]) -> None:
    """Records that these desired fields are set by hand, whether or not their values change."""
    for mark in document.record.marks:
        before = fields_of(mark)
        after = [
            each._replace(predecessor=None, holder=Holder.HAND)
            if any(overlap(each.path, path) for path in by_hand)
            else each
            for each in before
        ]
        if after != before:
            store_fields(mark, after)
            document.must_be_stored = True


def note_fetch(document: Document) -> bool:
    """Records that the device gets its settings. Returns whether that requires a write."""
    unfetched = document.unfetched_marks()
    for mark in unfetched:
        mark.fetched_ms = document.now_ms - document.record.created_ms
    return bool(unfetched)


def note_contact(document: Document, *, is_sync: bool) -> bool:
    """Records a sync or report. Returns whether that requires a write."""
    must_write, age_ms = False, document.now_ms - document.record.created_ms
    for mark in document.record.marks:
        if mark.HasField("fetched_ms") and (not mark.answered or age_ms < mark.fetched_ms + mark.listen_ms):
            mark.answered = must_write = True
    return (is_sync and note_fetch(document)) or must_write
