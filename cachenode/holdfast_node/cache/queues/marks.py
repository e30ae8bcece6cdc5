"""What a queued write must show a consumer that stores about the changes that it has replaced.

Invariant: a mark ends only when a page that had it is confirmed, or when a later change makes it pointless.
change_queue.py keeps the marks. See docs/design/change-queues.md#marks.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from holdfast_node.cache.keyspace.bucket import HEADER, HEADER_BYTES
from holdfast_node.cache.results import QueuedChange

ASIDE_MARKS: Final = struct.Struct("<QqQ?")
"""The first four fields, in the record of a change that is set aside."""
_RECORD: Final = struct.Struct("<QQqQ?")


class Marks(NamedTuple):
    """The first four fields are those of holdfast.v1.Change.

    Attributes:
        aside_at, back_at: between these revisions the key was set aside, so normal pages have skipped it.
    """

    removed_at: int = 0
    counted_from: int = 0
    counted_at: int = 0
    hides_write: bool = False
    aside_at: int = 0
    back_at: int = 0

    @staticmethod
    def of(record: bytes | None) -> Marks:
        if record is None:
            return Marks()
        aside_at, removed_at, counted_from, counted_at, hides_write = _RECORD.unpack_from(
            record, HEADER_BYTES
        )
        return Marks(
            removed_at, counted_from, counted_at, hides_write, aside_at, HEADER.unpack_from(record)[1]
        )

    def record(self) -> bytes:
        return HEADER.pack(0, self.back_at, 0) + _RECORD.pack(self.aside_at, *self[:4])

    def on(self, change: QueuedChange) -> QueuedChange:
        return change._replace(marks=self[:4]) if any(self[:4]) else change

    def after_page(self, revision: int, *, is_set_aside: bool) -> Marks:
        """What is left when the consumer has applied a page of the key's range."""
        had_key = self.aside_at <= revision < self.back_at if is_set_aside else self.back_at <= revision
        if not had_key:
            return self
        left = self._replace(removed_at=0, hides_write=False) if 0 < self.removed_at <= revision else self
        return left if self.counted_at > revision else left._replace(counted_from=0, counted_at=0)
