"""The changes that a shard keeps for one consumer, until the consumer confirms them.

A queue has the latest change of each key, as a record in buckets of its own. So it is frozen, cut and joined
as the keys are. A written key shares its record with the keyspace. Other records have their kind where the
recency is.

A queue also knows which ranges the consumer has copied. A page of any other range has all keys that exist
there. So the first copy needs no second mechanism, and no change can fall between it and the queue.

Invariants:
- A queued record has the revision of its change, and only a later change replaces it.
- A page has every queued change of its range. So a range and the shard's revision name exactly what the
  consumer has seen, also after splits and merges: revisions only grow.

See docs/design/change-queues.md.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from operator import itemgetter
from typing import Final

from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE

from holdfast_node import limits
from holdfast_node.cache.keyspace.bucket import HEADER, HEADER_BYTES
from holdfast_node.cache.keyspace.buckets import Buckets
from holdfast_node.cache.keyspace.history import DELETED, PUT, TOUCHED
from holdfast_node.cache.keyspace.inherited_events import Change
from holdfast_node.cache.policy import Consumer
from holdfast_node.cache.results import ChangePage, QueuedChange

# The first byte of a record whose key is gone: this bit, the kind of the event, and whether a value follows.
_GONE, _HAS_VALUE, _KIND = 0x80, 0x40, 0x0F
COPIED_RANGES_MAX: Final = 1024
"""Beyond it, a copy that touches no copied range is not recorded. A consumer that goes in order needs one."""


class ChangeQueue:
    """See the module docstring.

    Attributes:
        copied: disjoint, in order, and not adjacent.
        copy_revision: where the present copy began. An earlier page was not part of it.
    """

    __slots__ = ("consumer", "copied", "copy_revision", "records")

    def __init__(self, consumer: Consumer, revision: int) -> None:
        self.consumer = consumer
        self.records = Buckets()
        self.copied: tuple[KeyRange, ...] = () if consumer.copies else (EVERYWHERE,)
        self.copy_revision = revision

    @property
    def is_full(self) -> bool:
        return self.records.byte_count >= self.consumer.bytes_max

    # ---- changes in ----

    def add(self, changes: Sequence[Change]) -> None:
        """Queues those of the changes that the consumer wants. There is at least one."""
        consumer, records, revision = self.consumer, self.records, changes[-1][2]
        if consumer.prefix:
            changes = [change for change in changes if consumer.wants(change[1])]
        for change in changes:
            kind, key, record = change[0], change[1], change[3]
            if kind == PUT:
                assert record is not None, "a put has a record"
                records.set(key, record)
            elif not consumer.stores:
                records.set(key, self._record_of(change))
        if changes and consumer.starts_over and self.is_full:
            self.records = Buckets()
            self.copy_again(revision)

    def add_removal(self, key: bytes, revision: int) -> None:
        """For a consumer that stores. The key need not have existed."""
        if self.consumer.wants(key):
            self.records.set(key, HEADER.pack(_GONE | DELETED, revision, 0))

    def copy_again(self, revision: int) -> None:
        """Keys have changed without being queued."""
        if self.consumer.copies:
            self.copied, self.copy_revision = (), revision

    def _record_of(self, change: Change) -> bytes:
        kind, key, revision, record = change[:4]
        if kind == TOUCHED:  # its record has the revision of the value, which may have been taken
            assert record is not None, "a touch has a record"
            return HEADER.pack(0, revision, HEADER.unpack_from(record)[2]) + record[HEADER_BYTES:]
        queued = self.records.get(key)
        if kind == DELETED or queued is None or queued[0] & _GONE:
            return HEADER.pack(_GONE | kind, revision, 0)
        return HEADER.pack(_GONE | _HAS_VALUE | kind, revision, 0) + queued[HEADER_BYTES:]

    # ---- changes out ----

    def take(self, keys: Buckets, span: KeyRange, limit: int, revision: int, stamp_ms: int) -> ChangePage:
        """The first page of a range. keys, revision, stamp_ms: of the shard. Changes nothing."""
        is_copy, end = self._first_part(span)
        found = self.records.items(span.start, end)
        if is_copy:
            found = _without_repeats(heapq.merge(found, keys.items(span.start, end), key=itemgetter(0)))
        changes: list[QueuedChange] = []
        size = 0
        for visited, (key, record) in enumerate(found):
            if len(changes) >= limit or size >= limits.SCAN_BYTES_MAX or visited >= limits.SCAN_VISITS_MAX:
                end = key
                break
            if self.consumer.wants(key):
                changes.append(_change_of(key, record, stamp_ms))
                size += len(record)
        return ChangePage(tuple(changes), KeyRange(span.start, end), revision, is_copy)

    def _first_part(self, span: KeyRange) -> tuple[bool, bytes]:
        """Whether the range begins with keys that have to be copied, and where that changes."""
        for copied in self.copied:
            if span.start in copied:
                return False, span.intersect(copied).end
            if copied.start in span:
                return True, copied.start
        return True, span.end

    def confirm(self, span: KeyRange, revision: int) -> tuple[int, bytes]:
        """Removes the changes of a page. Returns how many, and where to continue; b'': all are removed."""
        if (
            revision >= self.copy_revision
            and len(copied := _united((*self.copied, span))) <= COPIED_RANGES_MAX
        ):
            self.copied = copied
        found = list(islice(self.records.items(*span), limits.DELETE_VISITS_MAX + 1))
        following = found.pop()[0] if len(found) > limits.DELETE_VISITS_MAX else b""
        seen = [key for key, record in found if HEADER.unpack_from(record)[1] <= revision]
        for key in seen:
            self.records.remove(key)
        return len(seen), following

    # ---- hand-over ----

    def cut(self, span: KeyRange) -> ChangeQueue:
        """The queue of a shard that continues with this range."""
        part = ChangeQueue(self.consumer, self.copy_revision)
        part.records = self.records.cut(*span)
        if self.consumer.copies:
            part.copied = _united(copied.intersect(span) for copied in self.copied)
        return part

    def extend(self, following: ChangeQueue, shift_ms: int) -> None:
        """Adds the queue of a merge's next source, whose clock is `shift_ms` behind."""
        records = following.records.shifted(shift_ms) if shift_ms else following.records
        self.records = self.records.joined(records)
        self.copied = _united((*self.copied, *following.copied))
        self.copy_revision = max(self.copy_revision, following.copy_revision)


def _change_of(key: bytes, record: bytes, stamp_ms: int) -> QueuedChange:
    first, revision, deadline_ms = HEADER.unpack_from(record)
    if first & _GONE:
        return QueuedChange(
            first & _KIND, key, record[HEADER_BYTES:] if first & _HAS_VALUE else None, revision
        )
    ttl_ms = max(deadline_ms - stamp_ms, 1) if deadline_ms else 0
    return QueuedChange(PUT, key, record[HEADER_BYTES:], revision, ttl_ms)


def _without_repeats(items: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """The first item of each key."""
    before = None
    for item in items:
        if item[0] != before:
            before = item[0]
            yield item


def _united(ranges: Iterable[KeyRange]) -> tuple[KeyRange, ...]:
    """The same keys as ranges that are disjoint, in order, and not adjacent."""
    united: list[KeyRange] = []
    for span in sorted(span for span in ranges if not span.is_empty()):
        if not united or b"" < united[-1].end < span.start:
            united.append(span)
        elif not united[-1].covers(span):
            united[-1] = KeyRange(united[-1].start, span.end)
    return tuple(united)
