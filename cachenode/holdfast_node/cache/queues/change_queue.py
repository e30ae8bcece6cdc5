"""The changes that a shard keeps for one consumer, until the consumer confirms them.

A queue stores the latest change of each key as a record in pages of its own, so it can be frozen, cut and
joined like the keys. A written key has the same record as in the keyspace. Other records store their kind in
place of the recency.

A queue also knows which ranges the consumer has copied. A page of any other range contains all keys that
exist there. The initial copy therefore needs no second mechanism, and no change can fall between the copy and
the queue.

A change that the consumer has refused is set aside in separate pages. It gets a new revision there, so that
no earlier page can confirm it.

Invariants:
- A key is at most one of these: queued, set aside, discarded. Only queued keys are in `marks`.
- A queued record has the revision of its change, and only a later change replaces it.
- A page has every queued change of its range, so a range and the shard's revision identify exactly what the
  consumer has seen. This also holds after splits and merges, because revisions only grow.

See docs/internals/queues.md.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, chain, islice
from operator import add
from typing import Any, Final, NamedTuple

from holdfast._shared.consumers import DISCARDED
from holdfast._shared.device_prefixes import DEFLATED, PLAIN
from holdfast._shared.retry import NOT_YET
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE

from holdfast_node import limits
from holdfast_node.cache.keyspace.event_log import Change
from holdfast_node.cache.keyspace.history import DELETED, PUT, TOUCHED
from holdfast_node.cache.keyspace.keyspace import Keyspace
from holdfast_node.cache.keyspace.pages import Pages
from holdfast_node.cache.keyspace.record import HEADER, HEADER_BYTES
from holdfast_node.cache.policy import Consumer
from holdfast_node.cache.queues.leases import Leases
from holdfast_node.cache.queues.lost import LostWrites
from holdfast_node.cache.queues.marks import ALL_FIELDS, ASIDE_MARKS, LATER_MARKS, Marks
from holdfast_node.cache.results import ChangePage, QueuedChange, QueueStats
from holdfast_node.feature_levels import MARKS_LEVEL, UNCACHED_ROWS_LEVEL

# The first byte of a record whose key is gone: this bit, the kind of the event, and whether a value follows.
_GONE, _HAS_VALUE, _KIND = 0x80, 0x40, 0x0F
# In a record that is set aside, the header is followed by the revision of the change, whether it came from a
# copy, and the length of the reason. Then come the reason and the value. If these bits are set, marks precede
# the reason.
_MARKED, _MARKED_LATER = 0x20, 0x10
_ASIDE: Final = struct.Struct("<Q?H")
_new = tuple.__new__  # This takes a third of the constructor's time.
COPIED_RANGES_MAX: Final = 1024
"""The most copied ranges that a queue tracks.

Beyond this, a copy that touches no copied range is not recorded. A consumer that copies in order needs only
one range.
"""
DISCARDED_KEYS_MAX: Final = 10_000
_PASSED_PAGES_MAX: Final = 16
EARLY_EVENTS_MAX: Final = 10_000
"""The number of recent events that a new queue searches for writes that it has missed."""


class QueueAge(NamedTuple):
    """An upper bound on the age of a queue's oldest change, which needs no time in each record.

    It follows a consumer's confirmations through the places. Once they have passed all queued keys, no change
    from before that round is left. A key that is rewritten constantly stays old until it is confirmed. All
    times are stamps.

    Attributes:
        since_ms: A time that no queued change precedes.
        round_ms: The time at which the current round began.
        round_revision: The revision at which the current round began.
        reached: The place before which all changes from before the round are confirmed.
    """

    since_ms: int = 0
    round_ms: int = 0
    round_revision: int = 0
    reached: bytes = b""

    def after(self, records: Pages, span: KeyRange, page_revision: int, now: tuple[int, int]) -> QueueAge:
        """Returns the queue's age after the consumer has confirmed a page of changes.

        `records` holds the remaining changes, and `now` is the shard's stamp and revision.
        """
        waiting = records.first_key(self.reached)
        if waiting is not None and waiting in span and page_revision >= self.round_revision:
            waiting = records.first_key(span.end) if span.end else None
        return QueueAge(self.round_ms, *now) if waiting is None else self._replace(reached=waiting)


class PageLimit(NamedTuple):
    """The limits of a page. It ends after `changes` changes, or with the one that reaches `size` bytes."""

    changes: int
    size: int


class ChangeQueue:
    """One consumer's unconfirmed changes in one shard.

    Attributes:
        bytes_max: The size limit. It is the consumer's limit, or less while a node lacks memory.
        copied: The ranges that have been copied. They are disjoint, in order, and not adjacent.
        copy_revision: The revision at which the current copy began. Earlier pages are not part of it.
        first_revision: The revision up to which the queue may lack changes.
        later_firsts: After a merge, the ranges in which the queue began at a higher revision.
        replaced_revision: The last revision at which a change replaced one that was set aside. An earlier
            page may have skipped a key that is queued now.
        discarded: The keys whose last change was given up. They do not count towards `bytes_max`.
        forgotten_revision: The revision up to which writes may be missing from `discarded`, because it grew
            too large and was emptied.
        confirmations: The number of confirmations that this object has applied. It is not replicated.
        early: The keys that were last written shortly before the queue began, with their revisions. It is not
            replicated, and a replica that lacks it knows only the keys that still exist.
    """

    __slots__ = (
        "_passed",
        "age",
        "bytes_max",
        "confirmations",
        "consumer",
        "copied",
        "copy_revision",
        "discarded",
        "early",
        "first_revision",
        "forgotten_revision",
        "later_firsts",
        "leases",
        "marks",
        "records",
        "refused",
        "replaced_revision",
    )  # fmt: skip

    def __init__(self, consumer: Consumer, revision: int) -> None:
        self.consumer = consumer
        self.bytes_max = consumer.bytes_max
        self.records, self.refused = Pages(), Pages()
        self.marks, self.discarded, self.leases = Pages(), Pages(), Leases()
        self.copied: tuple[KeyRange, ...] = () if consumer.copies else (EVERYWHERE,)
        self.copy_revision = self.first_revision = revision
        self.later_firsts: tuple[tuple[KeyRange, int], ...] = ()
        self.replaced_revision = self.forgotten_revision = self.confirmations = 0
        self.early: dict[bytes, int] = {}
        self.age = QueueAge()
        # The range, revision and refusals of the latest confirmed pages, needed for keys that had changed
        # again by then. This is not replicated: a replica that lacks it learns it from the next confirmation.
        self._passed: deque[tuple[KeyRange, int, dict[bytes, str]]] = deque(maxlen=_PASSED_PAGES_MAX)

    # ---- status ----

    @property
    def byte_count(self) -> int:
        return self.records.byte_count + self.refused.byte_count + self.marks.byte_count

    @property
    def parts(self) -> tuple[Pages, ...]:
        """All of the queue's per-key data, in the order in which a snapshot stores it."""
        return self.records, self.refused, self.marks, self.discarded

    @property
    def is_full(self) -> bool:
        return self.byte_count >= self.bytes_max

    def has_page(self, span: KeyRange) -> bool:
        """Returns whether the range has changes or still has to be copied."""
        if not self._has_copied(span):
            return True
        first = self.records.first_key(span.start)
        return first is not None and first in span

    def refusal_of(self, key: bytes) -> str:
        """Returns why the key's change is set aside, or '' if it is not."""
        record = self.refused.get(key)
        return "" if record is None else _refused_change_of(key, record, 0).refusal

    def change_of(self, key: bytes) -> QueuedChange | None:
        """Returns the key's change that is queued or set aside, if there is one."""
        if (record := self.records.get(key)) is not None:
            return self._marked([_change_of(key, record, 0)])[0]
        record = self.refused.get(key)
        return None if record is None else _refused_change_of(key, record, 0)

    def row_may_differ(self, key: bytes, record: bytes) -> bool:
        """Returns whether the database row may differ from the key, although no change is pending."""
        _, revision, deadline_ms = HEADER.unpack_from(record)
        if (
            revision <= max(self.forgotten_revision, self.first_revision)
            or self.discarded.get(key) is not None
        ):
            return True
        # After a merge, only `copy_revision` comes from the latest source. A repeated copy is meant to
        # overwrite the key's row, unless the key has a deadline.
        is_older = revision <= self.copy_revision
        return is_older and (deadline_ms > 0 or any(key in span for span in self.copied))

    def verdict(self, keys: Pages, key: bytes, revision: int) -> str | None:
        """Returns why a write of the key was refused, '' if it is confirmed, or None if it is pending."""
        if refusal := self.refusal_of(key):
            return None if refusal.startswith(NOT_YET) else refusal
        if self.discarded.get(key) is not None:
            return DISCARDED
        if self.records.get(key) is None:
            is_copied = any(key in span for span in self.copied)
            return "" if is_copied or keys.get(key) is None else None
        pages = ((at, refusals.get(key, "")) for span, at, refusals in self._passed if key in span)
        page_revision, refusal = max(pages, default=(-1, ""))
        return refusal if page_revision >= revision and not refusal.startswith(NOT_YET) else None

    def first_revision_at(self, key: bytes) -> int:
        """Returns the revision up to which the queue may lack changes of this key."""
        return max([self.first_revision, *(at for span, at in self.later_firsts if key in span)])

    def has_missed(self, keys: Pages, lost: LostWrites, key: bytes, revision: int) -> bool:
        """Returns whether the consumer may never receive a write of the key, because it came too early.

        `revision` is the write's revision, or 0 if that is not known.
        """
        record = keys.get(key)
        _, present, deadline_ms = HEADER.unpack_from(record) if record else (0, 0, 0)
        is_copied = self.consumer.copies and present and not deadline_ms  # else the job may keep the row
        if lost.has(key, present if is_copied else 0):
            return True
        may_be_loaded = not present or deadline_ms  # A loaded value says nothing about the last write.
        if not revision and may_be_loaded and (self.forgotten_revision or lost.is_incomplete):
            return True
        if not (revision := revision or self.early.get(key) or present):
            return False
        return revision <= self.forgotten_revision or (
            revision <= self.first_revision_at(key) and not is_copied
        )

    def unstored(self) -> Iterator[tuple[bytes, int]]:
        """Yields the keys whose last change has not been stored, each with its revision."""
        for key, record in chain(self.records.items(), self.discarded.items()):
            yield key, HEADER.unpack_from(record)[1]
        for key, record in self.refused.items():
            yield key, _ASIDE.unpack_from(record, HEADER_BYTES)[0]

    def stats(self, keys: Pages, span: KeyRange, now_ms: int) -> QueueStats:
        """Returns the queue's stats, given the shard's keys, range and current time."""
        is_copying, uncopied_keys = not self._has_copied(span), 0
        if is_copying:
            uncopied_keys = max(0, keys.key_count - sum(keys.count_about(*each) for each in self.copied))
        return QueueStats(
            consumer=self.consumer.id,
            keys=self.records.key_count,
            bytes=self.byte_count,
            refused=self.refused.key_count,
            oldest_ms=max(0, now_ms - self.age.since_ms) if self.records.key_count else 0,
            fullness=self.byte_count / max(1, self.bytes_max),
            uncopied_keys=uncopied_keys,
            copying_shards=int(is_copying),
        )

    def _has_copied(self, span: KeyRange) -> bool:
        return any(copied.covers(span) for copied in self.copied)

    # ---- changes in ----

    def add(self, changes: Sequence[Change], stamp_ms: int, level: int) -> None:
        """Queues the changes that the consumer wants, and ignores the others."""
        consumer = self.consumer
        if consumer.prefix:
            prefix, skipped = consumer.prefix, consumer.hash_bytes
            changes = [change for change in changes if change[1].startswith(prefix, skipped)]
        if consumer.stores:
            changes = [change for change in changes if change[0] == PUT]
        if not changes:
            return
        for change in changes if self.early else ():
            self.early.pop(change[1], None)
        revision = changes[-1][2]
        self._record_arrival(stamp_ms, revision)
        if consumer.stores and level >= MARKS_LEVEL:
            self._inherit_marks([change[1] for change in changes], revision)
            self._mark_documents(changes if level >= UNCACHED_ROWS_LEVEL else ())
        for change in changes:
            self.records.set(change[1], self._record_of(change))
        if self.refused.key_count or self.discarded.key_count:
            self._replace_refused([change[1] for change in changes], revision)
        if consumer.starts_over and self.is_full:
            self.records, self.refused = Pages(), Pages()
            self.copy_again(revision)

    def add_removal(self, key: bytes, revision: int, stamp_ms: int, *, hides_write: bool) -> None:
        """Queues a key's removal for a consumer that writes to a database. The key need not have existed."""
        if self.consumer.wants(key):
            self.early.pop(key, None)
            self._record_arrival(stamp_ms, revision)
            self.records.set(key, HEADER.pack(_GONE | DELETED, revision, 0))
            self._set_marks(key, Marks(hides_write=hides_write))
            self._replace_refused((key,), revision)

    def mark_count(self, key: bytes, start: int, revision: int, premise: int) -> None:
        """Marks the key's queued write as built on the number `start`, by writes since `revision`.

        `premise` is what those writes assume about the database row.
        """
        marks = Marks.of(self.marks.get(key))
        self._set_marks(key, marks._replace(counted_from=start, counted_at=revision, premise=premise))

    def _mark_documents(self, writes: Sequence[Change]) -> None:
        """Marks the first unconfirmed write of each device. Call it before the writes are queued."""
        for write in writes:
            if (record := write[3]) and record.startswith((PLAIN, DEFLATED), HEADER_BYTES):
                marks = Marks.of(self.marks.get(key := write[1]))
                if not marks.changed_at:
                    has_unmarked = self.records.get(key) or self.refused.get(key)
                    if not marks.back_at and (aside := self.refused.get(key)):
                        marks = marks._replace(aside_at=HEADER.unpack_from(aside)[1], back_at=write[2])
                    self._set_marks(key, marks._replace(changed_at=ALL_FIELDS if has_unmarked else write[2]))

    def _inherit_marks(self, keys: list[bytes], revision: int) -> None:
        """Carries the marks of these keys' changes over to the writes that are about to replace them.

        The writes count as plain puts until `mark_count` is called.
        """
        for key, record in _existing(self.marks, keys):
            self._set_marks(key, Marks.of(record).without_count())
        for key, record in _existing(self.records, keys):
            if record[0] & _GONE:
                self._set_marks(
                    key, Marks.of(self.marks.get(key))._replace(removed_at=HEADER.unpack_from(record)[1])
                )
        for key, record in _existing(self.refused, keys):
            change = _refused_change_of(key, record, 0)
            marks = Marks.of_change(change).without_count()
            removed_at = change.revision if change.kind == DELETED else marks.removed_at
            if removed_at or change.marks:
                marks = marks._replace(removed_at=removed_at, hides_write=removed_at > 0)
                self._set_marks(key, marks._replace(aside_at=HEADER.unpack_from(record)[1], back_at=revision))

    def _set_marks(self, key: bytes, marks: Marks) -> None:
        if any(marks):
            self.marks.set(key, marks.record())
        else:
            self.marks.remove(key)

    def copy_again(self, revision: int) -> None:
        """Restarts the consumer's copy of all keys, because keys have changed without being queued.

        This does nothing for a consumer that does not copy.
        """
        if self.consumer.copies:
            self.copied, self.copy_revision = (), revision

    def _record_arrival(self, stamp_ms: int, revision: int) -> None:
        if not self.records.key_count:
            self.age = QueueAge(stamp_ms, stamp_ms, revision)

    def _replace_refused(self, keys: Iterable[bytes], revision: int) -> None:
        for key in keys:
            if self.refused.remove(key) or self.discarded.remove(key):
                self.replaced_revision = revision
                self._passed.clear()  # these pages may have skipped the key

    def _record_of(self, change: Change) -> bytes:
        kind, key, revision, record = change[:4]
        if kind == PUT and record is not None:
            return record
        if kind == TOUCHED:  # A touched record keeps its value's revision, which may have been taken.
            assert record is not None, "a touch has a record"
            return HEADER.pack(0, revision, HEADER.unpack_from(record)[2]) + record[HEADER_BYTES:]
        before = self.change_of(key)
        if kind == DELETED or before is None or before.value is None:
            return HEADER.pack(_GONE | kind, revision, 0)
        return HEADER.pack(_GONE | _HAS_VALUE | kind, revision, 0) + before.value

    # ---- changes out ----

    def take(self, keys: Pages, span: KeyRange, limit: PageLimit, revision: int, stamp_ms: int) -> ChangePage:
        """Returns the first page of changes in a key range, without modifying the queue.

        `keys`, `revision` and `stamp_ms` are the shard's.
        """
        is_copy, end = self._first_part(span)
        if is_copy:
            return self._take_copy(keys, KeyRange(span.start, end), limit, revision, stamp_ms)
        places, records = self.records.first_items(span.start, end, limit.changes + 1)
        length = _page_length(places, records, limit)
        changes = self._marked(_changes_of(places[:length], records[:length], stamp_ms))
        end = places[length] if length < len(places) else end
        return ChangePage(tuple(changes), KeyRange(span.start, end), revision, False)

    def _take_copy(
        self, keys: Pages, span: KeyRange, limit: PageLimit, revision: int, stamp_ms: int
    ) -> ChangePage:
        """Returns a page that copies the existing keys.

        It also ends after it has skipped many keys that the consumer does not want.
        """
        # The pages of a copy follow each other without a pause, so large ones would stall the writers.
        limit = limit._replace(changes=min(limit.changes, limits.SCAN_ITEMS_MAX))
        visits = limits.SCAN_VISITS_MAX if self.consumer.prefix else limit.changes
        queued = dict(zip(*self.records.first_items(*span, visits + 1), strict=True))
        visited = sorted({*keys.first_keys(*span, visits + 1), *queued})
        places = list(filter(self.consumer.wants, visited[:visits]))
        if marked := {key for key, _ in _existing(self.refused, places) if self._has_lasting_marks(key)}:
            places = [place for place in places if place not in marked]  # their copies would lack the marks
        records, bytes_left = [], limit.size
        for place in places[: limit.changes]:  # a compressed value takes memory once it is read
            records.append(queued.get(place) or keys.get(place) or b"")
            if (bytes_left := bytes_left - len(records[-1])) < 0:
                break
        length = _page_length(places, records, limit)
        changes = tuple(
            Marks.of_change(each)._replace(changed_at=0).on(each)
            if each.key in queued
            else _new(QueuedChange, (*each[:5], True, "", None))
            for each in self._marked(_changes_of(places[:length], records[:length], stamp_ms))
        )
        if left := places[length:] or visited[visits:]:
            middle = keys.middle(left[0], span.end)
            return ChangePage(changes, KeyRange(span.start, left[0]), revision, True, middle)
        return ChangePage(changes, span, revision, True)

    def _has_lasting_marks(self, key: bytes) -> bool:
        """Returns whether the key's change has marks other than `changed_at`, which a copy omits."""
        return any(Marks.of_change(self.change_of(key))._replace(changed_at=0))

    def take_refused(self, span: KeyRange, limit: PageLimit, revision: int, stamp_ms: int) -> ChangePage:
        """Returns the first page of the changes in a key range that the consumer has refused."""
        places, records = self.refused.first_items(*span, limit.changes + 1)
        length = _page_length(places, records, limit)
        changes = tuple(_refused_change_of(places[at], records[at], stamp_ms) for at in range(length))
        end = places[length] if length < len(places) else span.end
        return ChangePage(changes, KeyRange(span.start, end), revision, False)

    def _marked(self, changes: list[QueuedChange]) -> list[QueuedChange]:
        if not self.marks.key_count:
            return changes
        pairs = zip(changes, self.marks.get_all(change.key for change in changes), strict=True)
        return [Marks.of(record).on(change) if record else change for change, record in pairs]

    def _first_part(self, span: KeyRange) -> tuple[bool, bytes]:
        """Returns whether the range begins with keys that have to be copied, and where that part ends."""
        for copied in self.copied:
            if span.start in copied:
                return False, span.intersect(copied).end
            if copied.start in span:
                return True, copied.start
        return True, span.end

    def set_aside(self, keys: Pages, refusals: Mapping[bytes, str], page_revision: int, revision: int) -> int:
        """Moves a page's refused changes out of the queue, and returns their number.

        Call it before the page is confirmed. `keys` are the shard's keys, and `revision` must be a new
        revision.
        """
        count = 0
        for key, reason in refusals.items():
            record = self.records.get(key)
            is_copied, is_in_copy = record is None, not any(key in span for span in self.copied)
            if is_in_copy and (marks := Marks.of(self.marks.get(key))).changed_at:
                self._set_marks(key, marks._replace(changed_at=ALL_FIELDS))
            if is_copied and is_in_copy and self.consumer.wants(key):
                record = keys.get(key) if self.refused.get(key) is None else None
            if record is not None and HEADER.unpack_from(record)[1] <= page_revision:
                change = Marks.of(self.marks.remove(key)).on(_change_of(key, record, 0))
                self._keep_refused(change._replace(copied=is_copied), record, reason, revision)
                self.discarded.remove(key)
                self.records.remove(key)
                count += 1
        return count

    def refuse_again(self, refusals: Mapping[bytes, str], page_revision: int, revision: int) -> int:
        """Sets aside the changes of a `take_refused` page that were refused again. Returns their number."""
        count = 0
        for key, reason in refusals.items():
            record = self.refused.get(key)
            if record is not None and HEADER.unpack_from(record)[1] <= page_revision:
                self._keep_refused(_refused_change_of(key, record, 0), record, reason, revision)
                count += 1
        return count

    def _keep_refused(self, change: QueuedChange, record: bytes, reason: str, revision: int) -> None:
        first, _, deadline_ms = HEADER.unpack_from(record)
        text, later = reason.encode(), Marks.of_change(change).later_bytes()
        first |= _MARKED_LATER if later else 0
        head = HEADER.pack(first | _MARKED if change.marks else first, revision, deadline_ms)
        head += _ASIDE.pack(change.revision, change.copied, len(text))
        marks = ASIDE_MARKS.pack(*change.marks[:4]) + later if change.marks else b""
        self.refused.set(change.key, head + marks + text + (change.value or b""))

    def confirm(
        self, span: KeyRange, revision: int, refusals: Mapping[bytes, str], now: tuple[int, int]
    ) -> tuple[int, bytes]:
        """Removes the changes of a confirmed page.

        Returns their number, and where to continue, or b'' if all were removed. `now` is the shard's stamp
        and revision.
        """
        self.confirmations += 1
        if (
            revision >= self.copy_revision
            and len(copied := _united((*self.copied, span))) <= COPIED_RANGES_MAX
        ):
            self.copied = copied
        removed, following = _remove_up_to(self.records, span, revision)
        done = KeyRange(span.start, following or span.end)
        self._end_marks(done, revision, refusals, is_set_aside=False)
        if self.consumer.stores and revision >= self.replaced_revision:
            rewritten = {key: reason for key, reason in refusals.items() if self.records.get(key) is not None}
            self._passed.append((done, revision, rewritten))
        self.age = self.age.after(self.records, done, revision, now)
        return removed, following

    def confirm_refused(
        self, span: KeyRange, revision: int, refusals: Mapping[bytes, str]
    ) -> tuple[int, bytes]:
        """Removes the changes of a `take_refused` page. Returns their number, and where to continue."""
        self.confirmations += 1
        stop = b""
        if self.replaced_revision > revision:  # later writes may have inherited marks of the page
            stop = _visits_end(self.marks, span)
            span = KeyRange(span.start, stop or span.end)
            self._end_marks(span, revision, refusals, is_set_aside=True)
        removed, following = _remove_up_to(self.refused, span, revision)
        return removed, following or stop

    def discard(self, span: KeyRange, page_revision: int) -> tuple[int, bytes]:
        """Discards the unstored changes of a `take_refused` page.

        Returns their number, and where to continue.
        """
        self.confirmations += 1
        for key, record in self.refused.items(span.start, _visits_end(self.refused, span) or span.end):
            if HEADER.unpack_from(record)[1] <= page_revision:
                self.discarded.set(key, HEADER.pack(0, _ASIDE.unpack_from(record, HEADER_BYTES)[0], 0))
        if self.discarded.key_count > DISCARDED_KEYS_MAX:
            revisions = (HEADER.unpack_from(record)[1] for _, record in self.discarded.items())
            self.forgotten_revision = max(self.forgotten_revision, self.first_revision, *revisions)
            self.discarded = Pages()
        return _remove_up_to(self.refused, span, page_revision)

    def _end_marks(
        self, span: KeyRange, revision: int, refusals: Mapping[bytes, str], *, is_set_aside: bool
    ) -> None:
        for key, record in list(self.marks.items(*span)):
            if self.records.get(key) is None:
                self.marks.remove(key)
            elif key not in refusals:
                self._set_marks(key, Marks.of(record).after_page(revision, is_set_aside=is_set_aside))

    # ---- hand-over ----

    def cut(self, span: KeyRange) -> ChangeQueue:
        """Returns the queue for a shard that takes over this range."""
        part = ChangeQueue(self.consumer, self.copy_revision)
        part.records, part.refused = self.records.cut(*span), self.refused.cut(*span)
        part.bytes_max, part.age, part.replaced_revision = self.bytes_max, self.age, self.replaced_revision
        part.marks, part.discarded = self.marks.cut(*span), self.discarded.cut(*span)
        part.first_revision, part.forgotten_revision = self.first_revision, self.forgotten_revision
        part.later_firsts = _within(self.later_firsts, span)
        part.leases = self.leases.cut(span)
        if self.consumer.copies:
            part.copied = _united(copied.intersect(span) for copied in self.copied)
        return part

    def extend(self, following: ChangeQueue, shift_ms: int) -> None:
        """Appends the queue of the next shard in a merge, whose clock is `shift_ms` behind."""
        times = [queue.age.since_ms for queue in (self, following) if queue.records.key_count]
        self.age = QueueAge(min(times, default=0), min(times, default=0))
        self.records = self.records.joined(following.records.shifted(shift_ms))
        self.refused = self.refused.joined(following.refused.shifted(shift_ms))
        self.marks = self.marks.joined(following.marks)
        self.discarded = self.discarded.joined(following.discarded)
        self.leases = self.leases.joined(following.leases, shift_ms)
        self.forgotten_revision = max(self.forgotten_revision, following.forgotten_revision)
        if following.consumer.copy_number == self.consumer.copy_number:
            self.copied = _united((*self.copied, *following.copied))
        self.copy_revision = max(self.copy_revision, following.copy_revision)
        self.replaced_revision = max(self.replaced_revision, following.replaced_revision)

    def begin_at(self, sources: Sequence[tuple[KeyRange, ChangeQueue | None, int]], level: int) -> None:
        """Records the revision at which the queue began in each source of a merge.

        `sources` has the range of each source, its queue if it has one, and its revision.
        """
        firsts = [(span, queue.first_revision if queue else revision) for span, queue, revision in sources]
        self.first_revision = min(revision for _, revision in firsts)
        if level >= MARKS_LEVEL:
            firsts += [each for _, queue, _ in sources if queue for each in queue.later_firsts]
            self.later_firsts = tuple(
                (span, revision)
                for revision in sorted({at for _, at in firsts} - {self.first_revision})
                for span in _united(span for span, at in firsts if at == revision)
            )


def _within(firsts: Iterable[tuple[KeyRange, int]], span: KeyRange) -> tuple[tuple[KeyRange, int], ...]:
    return tuple((part, at) for each, at in firsts if not (part := each.intersect(span)).is_empty())


def _remove_up_to(records: Pages, span: KeyRange, revision: int) -> tuple[int, bytes]:
    """Removes the records of a range up to a revision.

    Returns their number, and where to continue, or b'' if the range is done.
    """
    following = _visits_end(records, span)
    return records.remove_up_to(span.start, following or span.end, revision), following


def _visits_end(records: Pages, span: KeyRange) -> bytes:
    """Returns the first key beyond what one confirmation may visit, or b'' if there is none."""
    visits_max = 2 * limits.DELETE_VISITS_MAX  # a page, and as many keys that came after it
    if records.count_at_most(*span) <= visits_max:
        return b""
    keys = records.first_keys(*span, visits_max + 1)
    return keys[visits_max] if len(keys) > visits_max else b""


def _existing(records: Pages, keys: list[bytes]) -> Iterable[tuple[bytes, bytes]]:
    """Returns the keys that have a record, each with that record."""
    if not records.key_count:
        return ()
    return [(key, record) for key, record in zip(keys, records.get_all(keys), strict=True) if record]


def _page_length(keys: list[bytes], records: list[bytes], limit: PageLimit) -> int:
    """Returns how many of the records fit a page, including the one that reaches the size limit."""
    sizes = list(accumulate(map(add, map(len, keys), map(len, records[: limit.changes]), strict=False)))
    return min(len(sizes), bisect_left(sizes, limit.size) + 1)


def _changes_of(keys: list[bytes], records: list[bytes], stamp_ms: int) -> list[QueuedChange]:
    """Converts records to changes. Most are values without a deadline, so that case is inlined."""
    items = zip(keys, records, map(HEADER.unpack_from, records), strict=True)
    return [
        _change_of(key, record, stamp_ms)
        if deadline_ms or first & _GONE
        else _new(QueuedChange, (PUT, key, record[HEADER_BYTES:], revision, 0, False, "", None))
        for key, record, (first, revision, deadline_ms) in items
    ]


def _change_of(key: bytes, record: bytes, stamp_ms: int) -> QueuedChange:
    first, revision, deadline_ms = HEADER.unpack_from(record)
    if first & _GONE:
        return QueuedChange(
            first & _KIND, key, record[HEADER_BYTES:] if first & _HAS_VALUE else None, revision
        )
    ttl_ms = max(deadline_ms - stamp_ms, 1) if deadline_ms else 0
    return _new(QueuedChange, (PUT, key, record[HEADER_BYTES:], revision, ttl_ms, False, "", None))


def _refused_change_of(key: bytes, record: bytes, stamp_ms: int) -> QueuedChange:
    revision, is_copied, reason_bytes = _ASIDE.unpack_from(record, HEADER_BYTES)
    rest, marks = record[HEADER_BYTES + _ASIDE.size :], list[Any]()
    if record[0] & _MARKED:
        rest, marks = rest[ASIDE_MARKS.size :], [*ASIDE_MARKS.unpack_from(rest)]
    if record[0] & _MARKED_LATER:
        rest, marks = rest[LATER_MARKS.size :], [*marks, *LATER_MARKS.unpack_from(rest)]
    change = _change_of(key, record[:HEADER_BYTES] + rest[reason_bytes:], stamp_ms)
    change = change._replace(revision=revision, copied=is_copied, refusal=rest[:reason_bytes].decode())
    return Marks(*marks).on(change)


def _united(ranges: Iterable[KeyRange]) -> tuple[KeyRange, ...]:
    """Merges the ranges into ranges that are disjoint, in order, and not adjacent."""
    united: list[KeyRange] = []
    for span in sorted(span for span in ranges if not span.is_empty()):
        if not united or b"" < united[-1].end < span.start:
            united.append(span)
        elif not united[-1].covers(span):
            united[-1] = KeyRange(united[-1].start, span.end)
    return tuple(united)


class QueuedKeyspace(Keyspace):
    """A keyspace with a queue for each consumer of its policy. content.py makes the objects."""

    queues: dict[int, ChangeQueue]
    """The queues by consumer ID, in the order of the policy."""
    has_full_queue: bool
    """Whether a queue that refuses writes was full when this entry began."""
    lost: LostWrites
    _queued_events: int  # How many of the history's events the queues have received.

    def follow_consumers(self, before: dict[int, ChangeQueue]) -> None:
        """Starts queues for the policy's new consumers, and drops the queues of removed ones."""
        policy = self.policy
        self.queues, self.has_full_queue, self._queued_events = {}, False, len(self.history.events)
        for consumer in policy.consumers:
            queue = self.queues[consumer.id] = before.get(consumer.id) or ChangeQueue(consumer, self.revision)
            if consumer.stores and consumer.id not in before:
                queue.early = self._recent_writes(consumer)
            copy_number, queue.consumer = queue.consumer.copy_number, consumer
            if consumer.copy_number > copy_number:
                self.revision += 1  # so that no earlier page counts as a part of the new copy
                queue.copy_again(self.revision)
            queue.bytes_max = min(consumer.bytes_max, policy.queue_bytes_max or consumer.bytes_max)
        self.record_dropped(before)

    def _recent_writes(self, consumer: Consumer) -> dict[bytes, int]:
        """Returns the revisions of recently written keys that the consumer's initial copy may not store."""
        revisions: dict[bytes, int] = {}
        for kind, key, revision, *_ in islice(reversed(self.history.events), EARLY_EVENTS_MAX):
            if kind == PUT and consumer.wants(key):
                record = self.pages.get(key)
                if not (consumer.copies and record and not HEADER.unpack_from(record)[2]):
                    revisions.setdefault(key, revision)
        return revisions

    def record_dropped(self, before: Mapping[int, ChangeQueue]) -> None:
        """Records the unstored writes of dropped queues as lost. `before` holds the earlier queues."""
        for number, queue in before.items() if self.level >= MARKS_LEVEL else ():
            if queue.consumer.stores and number not in self.queues:
                self.lost.add(queue.unstored())
                self.lost.is_incomplete |= queue.forgotten_revision > 0

    def storing(self, key: bytes) -> list[ChangeQueue]:
        """Returns the queues of the consumers that write this key to a database."""
        return [each for each in self.queues.values() if each.consumer.stores and each.consumer.wants(key)]

    def begin_queueing(self) -> None:
        """Records the history's length, and whether a queue is full, at the start of an entry."""
        self._queued_events = len(self.history.events)
        self.has_full_queue = any(q.is_full and not q.consumer.starts_over for q in self.queues.values())

    def unqueued_changes(self) -> list[Change]:
        """Returns this entry's changes since the last call. The caller must add them to the queues."""
        events = self.history.events
        count, self._queued_events = len(events) - self._queued_events, len(events)
        return list(islice(reversed(events), max(0, count)))[::-1]  # a restore may have replaced the history

    def record_touches(self, keys: Iterable[bytes]) -> None:
        """Records keys as lost if a copy may have skipped them because of their deadlines.

        Call it before a touch removes those deadlines.
        """
        for key in keys if self.level >= MARKS_LEVEL else ():
            _, revision, deadline_ms = HEADER.unpack_from(self.pages.get(key) or bytes(HEADER_BYTES))
            if deadline_ms and any(revision <= each.first_revision_at(key) for each in self.storing(key)):
                self.lost.add([(key, 0)])

    def forget_lost(self, keys: Iterable[bytes]) -> None:
        """Stops treating these keys as lost, because they were written or removed."""
        if self.lost.keys.key_count:
            self.lost.forget(filter(self.storing, keys))

    def queue_changes(self) -> None:
        """Adds this entry's changes that are not queued yet to every consumer's queue."""
        if len(self.history.events) != self._queued_events:
            changes = self.unqueued_changes()
            for queue in self.queues.values():
                queue.add(changes, self.stamp_ms, self.level)
            self.forget_lost(change[1] for change in changes if change[0] == PUT)
