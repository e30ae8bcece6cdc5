"""Defines the marks that tell a storing consumer about the changes that a queued write has replaced.

Invariant: a mark ends only when a page that had it is confirmed, or when a later change makes it pointless.
change_queue.py keeps the marks. See docs/internals/queues.md#marks.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from holdfast_node.cache.keyspace.record import HEADER, HEADER_BYTES
from holdfast_node.cache.results import ANY_NUMBER, QueuedChange

ASIDE_MARKS: Final = struct.Struct("<QqQ?")
"""The layout of the first four fields of `Marks` in the record of a change that is set aside."""
LATER_MARKS: Final = struct.Struct("<BQ")
"""The layout of `premise` and `changed_at`, stored only if one of them is set."""
ALL_FIELDS: Final = 1
"""The value of `changed_at` when the consumer may have seen nothing of the document."""
_RECORD: Final = struct.Struct("<QQqQ?")


class Marks(NamedTuple):
    """What a queued change records about the changes it replaced. Most fields match holdfast.v1.Change.

    Attributes:
        premise: What the writes from `counted_at` on assume about the row. With NO_ROW, `counted_at` is the
            message's `inserted_at`.
        aside_at: The revision at which the key was set aside. Normal pages skipped it from then until
            `back_at`.
        back_at: The revision at which the key was queued again.
    """

    removed_at: int = 0
    counted_from: int = 0
    counted_at: int = 0
    hides_write: bool = False
    premise: int = ANY_NUMBER
    changed_at: int = 0
    aside_at: int = 0
    back_at: int = 0

    @staticmethod
    def of(record: bytes | None) -> Marks:
        if record is None:
            return Marks()
        aside_at, *first = _RECORD.unpack_from(record, HEADER_BYTES)
        rest = record[HEADER_BYTES + _RECORD.size :]
        later = LATER_MARKS.unpack(rest) if rest else (ANY_NUMBER, 0)
        return Marks._make((*first, *later, aside_at, HEADER.unpack_from(record)[1]))

    @staticmethod
    def of_change(change: QueuedChange | None) -> Marks:
        return Marks(*change.marks) if change and change.marks else Marks()

    def record(self) -> bytes:
        return HEADER.pack(0, self.back_at, 0) + _RECORD.pack(self.aside_at, *self[:4]) + self.later_bytes()

    def later_bytes(self) -> bytes:
        return LATER_MARKS.pack(self.premise, self.changed_at) if self.premise or self.changed_at else b""

    def on(self, change: QueuedChange) -> QueuedChange:
        return change._replace(marks=self[:6] if any(self[:6]) else None)

    def without_count(self) -> Marks:
        return self._replace(counted_from=0, counted_at=0, premise=ANY_NUMBER)

    def after_page(self, revision: int, *, is_set_aside: bool) -> Marks:
        """Returns the marks that remain after the consumer has applied a page of the key's range."""
        had_key = self.aside_at <= revision < self.back_at if is_set_aside else self.back_at <= revision
        if not had_key:
            return self
        left = self._replace(removed_at=0, hides_write=False) if 0 < self.removed_at <= revision else self
        if 0 < self.changed_at <= revision:
            left = left._replace(changed_at=revision + 1)
        return left if self.counted_at > revision else left.without_count()
