"""All keys of a shard with their records, in order, in buckets of at most 512.

Each bucket holds every key from its start up to the next bucket's start, in a dict of its own. This has four
reasons: no dict grows large (growing one to a million keys stalls for over 100 ms), an image copies only the
buckets that are written, a range is deleted bucket by bucket, and another state can share a part of the keys.

Invariants:
- The first bucket starts at b''.
- A bucket with more than BUCKET_KEYS_MAX keys is split immediately. Two neighbours that together hold at most
  a quarter of that are joined when one of them shrinks.
- The exception is the only bucket of a short change queue, which may be 16 times as large. Its keys
  come and go in batches, so a replica need not sort them or look for their buckets.
- `deadlines` has exactly the deadlines of the records.
- Results depend on the keys alone, never on the bounds of the buckets or the order in which keys were
  written.

keyspace.py knows about time, revisions and the budget.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from itertools import islice, pairwise

from holdfast_node.cache.keyspace.bucket import (
    HEADER,
    HEADER_BYTES,
    NO_DEADLINE,
    OWN,
    RECORD_OVERHEAD,
    Bucket,
    bytes_of,
    counted_bytes,
    key_of,
    mark_of,
    marks_of,
)
from holdfast_node.cache.keyspace.expiry import Deadlines
from holdfast_node.limits import BUCKET_KEYS_MAX

_JOIN_KEYS_MAX = BUCKET_KEYS_MAX // 4
_HALVED_BUCKETS_MIN = 8
_ONLY_BUCKET_FACTOR = 16


class Buckets:
    """All keys of a shard, in order."""

    __slots__ = ("_buckets", "_starts", "byte_count", "deadlines", "key_count")

    def __init__(self, buckets: list[Bucket] | None = None) -> None:
        """buckets: in order, none empty."""
        buckets = buckets or [Bucket(b"", {})]
        buckets[0].start = b""
        # Two parallel lists, because every operation has to find a bucket: bisecting the starts takes 0.3 us.
        self._starts = [bucket.start for bucket in buckets]
        self._buckets = buckets
        self.key_count = sum(len(bucket.records) for bucket in buckets)
        self.byte_count = sum(bucket.bytes for bucket in buckets)
        self.deadlines = Deadlines(buckets)

    def __repr__(self) -> str:
        return f"<Buckets keys={self.key_count} bytes={self.byte_count} buckets={len(self._buckets)}>"

    def find(self, key: bytes) -> Bucket:
        """The bucket whose range contains `key`."""
        return self._buckets[bisect_right(self._starts, key) - 1]

    def get(self, key: bytes) -> bytes | None:
        """The key's record."""
        return self._buckets[bisect_right(self._starts, key) - 1].records.get(key)

    def get_all(self, keys: Iterable[bytes]) -> list[bytes | None]:
        """The record of each key."""
        buckets, starts = self._buckets, self._starts
        return [buckets[bisect_right(starts, key) - 1].records.get(key) for key in keys]

    def set(self, key: bytes, record: bytes) -> None:
        """Writes a record."""
        bucket = self._buckets[bisect_right(self._starts, key) - 1]
        records = bucket.records if not bucket.shared else bucket.writable()
        old = records.get(key)
        records[key] = record
        if old is not None:
            if added := len(record) - len(old):
                bucket.bytes += added
                self.byte_count += added
            if old[9:17] != record[9:17]:
                if old[9:17] != NO_DEADLINE:
                    self.deadlines.discard(bucket, mark_of(key, old))
                if record[9:17] != NO_DEADLINE:
                    self.deadlines.add(bucket, mark_of(key, record))
            return
        added = len(key) + len(record) + RECORD_OVERHEAD
        bucket.bytes += added
        self.byte_count += added
        self.key_count += 1
        if record[9:17] != NO_DEADLINE:
            self.deadlines.add(bucket, mark_of(key, record))
        if bucket.ordered is not None:
            insort(bucket.ordered, key)
        if len(records) > BUCKET_KEYS_MAX:
            self._split(bucket)

    def remove(self, key: bytes) -> bytes | None:
        """Removes a key and returns its record."""
        bucket = self.find(key)
        if key not in bucket.records:
            return None
        records = bucket.writable()
        record = records.pop(key)
        if bucket.ordered is not None:
            del bucket.ordered[bisect_left(bucket.ordered, key)]
        count = counted_bytes(key, record)
        bucket.bytes -= count
        self.byte_count -= count
        self.key_count -= 1
        if record[9:17] != NO_DEADLINE:
            self.deadlines.discard(bucket, mark_of(key, record))
        if len(records) <= _JOIN_KEYS_MAX // 2 and len(self._buckets) > 1:
            self._join(bucket)
        return record

    def set_all(self, records: dict[bytes, bytes]) -> None:
        """As `set` for each. For a change queue: see the invariants."""
        if self.deadlines.count or marks_of(records):
            for key, record in records.items():
                self.set(key, record)
        elif len(self._buckets) == 1:
            self._update_only_bucket(records)
        else:
            self._update_buckets(records)

    def _update_buckets(self, records: dict[bytes, bytes]) -> None:
        """No key may have a deadline. Most keys of a long queue are overwritten, which saves the call."""
        buckets, starts = self._buckets, self._starts
        for key, record in records.items():
            bucket = buckets[bisect_right(starts, key) - 1]
            old = bucket.records.get(key)
            if old is None or bucket.shared:
                self.set(key, record)
                continue
            bucket.records[key] = record
            if added := len(record) - len(old):
                bucket.bytes += added
                self.byte_count += added

    def _update_only_bucket(self, records: dict[bytes, bytes]) -> None:
        """No key may have a deadline."""
        (bucket,) = self._buckets
        present = bucket.writable()
        replaced = {key: present[key] for key in present.keys() & records.keys()}
        present.update(records)
        bucket.ordered = None
        bucket.bytes += bytes_of(records) - bytes_of(replaced)
        self.byte_count, self.key_count = bucket.bytes, len(present)
        if len(present) > _ONLY_BUCKET_FACTOR * BUCKET_KEYS_MAX:
            self.split_large((bucket,))

    def remove_up_to(self, start: bytes, end: bytes, revision: int) -> int:
        """Removes the records of [start, end) that are not newer than the revision. Returns how many.

        For a change queue: see the invariants.
        """
        before, buckets, header_of = self.key_count, self.overlapping(start, end), HEADER.unpack_from
        for bucket in buckets:
            kept = {
                key: record
                for key, record in bucket.records.items()
                if key < start or (end and key >= end) or header_of(record)[1] > revision
            }
            self._keep_only(bucket, kept)
        removed = before - self.key_count
        is_short = self.key_count <= min(4 * removed, _ONLY_BUCKET_FACTOR * BUCKET_KEYS_MAX // 2)
        if is_short and not self.deadlines.count:
            self._join_all()
            return removed
        self.split_large(buckets)  # or each small page would visit all keys
        for bucket in buckets:
            if len(bucket.records) <= _JOIN_KEYS_MAX // 2:
                self._join(bucket)
        return removed

    def _keep_only(self, bucket: Bucket, kept: dict[bytes, bytes]) -> None:
        size, due = bytes_of(kept), [mark for mark in bucket.due if key_of(mark) in kept]
        self.key_count -= len(bucket.records) - len(kept)
        self.byte_count -= bucket.bytes - size
        self.deadlines.count -= len(bucket.due) - len(due)
        bucket.records, bucket.bytes, bucket.due, bucket.ordered, bucket.shared = kept, size, due, None, OWN

    def overlapping(self, start: bytes, end: bytes) -> list[Bucket]:
        """The buckets that may have keys of [start, end). An empty end: to the last key."""
        starts = self._starts
        return self._buckets[bisect_right(starts, start) - 1 : bisect_left(starts, end) if end else None]

    def first_key(self, start: bytes) -> bytes | None:
        """The first one at or after `start`. Sorts no bucket."""
        for bucket in self.buckets_from(start):
            if later := [key for key in bucket.records if key >= start]:
                return min(later)
        return None

    def items(self, start: bytes = b"", end: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Keys of [start, end) with their records, in order. An empty end: to the last key.

        No key may be written or removed during the iteration.
        """
        for bucket in self.buckets_from(start):
            if end and bucket.start >= end:
                return
            keys = bucket.keys()
            low = bisect_left(keys, start) if bucket.start < start else 0
            records = bucket.records
            for key in keys[low:] if low else keys:
                if end and key >= end:
                    return
                yield key, records[key]

    def first_items(self, start: bytes, end: bytes, count: int) -> tuple[list[bytes], list[bytes]]:
        """The first keys of `items`, and their records, at a third of the cost."""
        found: list[bytes] = []
        records: list[bytes] = []
        for bucket in self.buckets_from(start):
            if len(found) >= count or (end and bucket.start >= end):
                break
            keys = bucket.keys()
            inside = keys[bisect_left(keys, start) : bisect_left(keys, end) if end else None]
            del inside[count - len(found) :]
            found += inside
            records += map(bucket.records.__getitem__, inside)
        return found, records

    def middle(self, start: bytes, end: bytes) -> bytes:
        """A place inside the range with about as many buckets on each side. Empty: it has only a few."""
        starts = self._starts
        low, high = bisect_right(starts, start), bisect_left(starts, end) if end else len(starts)
        return starts[(low + high) // 2] if high - low >= _HALVED_BUCKETS_MIN else b""

    def keys_from(self, start: bytes) -> list[bytes]:
        """The next keys at or after `start`, in order, from one bucket. Empty: there are none."""
        for bucket in self.buckets_from(start):
            keys = bucket.keys()
            low = bisect_left(keys, start)
            if low < len(keys):
                return keys[low:]
        return []

    def buckets_from(self, start: bytes = b"") -> Iterator[Bucket]:
        """The buckets in order, starting with the one whose range contains `start`."""
        first = bisect_right(self._starts, start) - 1
        yield from islice(self._buckets, first, None)

    def append(self, keys: list[bytes], records: list[bytes]) -> None:
        """Adds keys behind the present ones, in order. A restore builds its buckets this way.

        Raises ValueError when the keys are not in order or do not come after the present ones.
        """
        if not keys or len(keys) != len(records):
            raise ValueError("keys and records do not pair")
        if any(a >= b for a, b in pairwise(keys)):
            raise ValueError("keys are not in order")
        last = self._buckets[-1]
        if last.records and max(last.records) >= keys[0]:
            raise ValueError("keys are not in order")
        for low in range(0, len(keys), BUCKET_KEYS_MAX // 2):
            part = keys[low : low + BUCKET_KEYS_MAX // 2]
            self._append_part(part, dict(zip(part, records[low : low + BUCKET_KEYS_MAX // 2], strict=True)))

    # ---- hand-over ------------------------------------------------------------------------------------

    def cut(self, start: bytes, end: bytes) -> Buckets:
        """The keys of [start, end) for another state. An empty end: to the last key.

        Takes time for the number of buckets, not of keys. Only the buckets at the two bounds are divided; the
        dicts of the others are shared and copied on write.
        """
        first = bisect_right(self._starts, start) - 1
        afters = [*self._starts[first + 1 :], b""]
        buckets = []
        for bucket, after in zip(self.buckets_from(start), afters, strict=True):
            if end and bucket.start >= end:
                break
            if bucket.start >= start and (not end or b"" < after <= end):
                part = bucket.shared_copy()
            else:
                inside = {
                    key: record
                    for key, record in bucket.records.items()
                    if key >= start and (not end or key < end)
                }
                part = Bucket(max(bucket.start, start), inside)
            if part.records:
                buckets.append(part)
        return Buckets(buckets)

    def joined(self, following: Buckets) -> Buckets:
        """These keys and those of `following`, for another state. The dicts are shared.

        Raises ValueError unless all keys of `following` come after these.
        """
        buckets = [bucket.shared_copy() for bucket in self._buckets if bucket.records]
        upper = [bucket.shared_copy() for bucket in following.buckets_from() if bucket.records]
        if buckets and upper:
            upper[0].start = min(upper[0].records)
            if max(buckets[-1].records) >= upper[0].start:
                raise ValueError("the keys of the sources are not in the order of the sources")
        return Buckets(buckets + upper)

    def shifted(self, shift_ms: int) -> Buckets:
        """The same keys for another state, with every deadline `shift_ms` later.

        Takes time for the number of keys with a deadline.
        """
        buckets = []
        for bucket in self._buckets:
            part = bucket.shared_copy()
            if bucket.due:
                records = part.writable()
                for mark in bucket.due:
                    key = key_of(mark)
                    records[key] = _shifted(records[key], shift_ms)
                part.due = marks_of(records)
            if part.records:
                buckets.append(part)
        return Buckets(buckets)

    def free(self, count: int) -> int:
        """Drops about `count` keys of a state that is no longer used.

        Returns the part of `count` that is left over.
        """
        self.deadlines = Deadlines([])
        while self._buckets and count > 0:
            count -= len(self._buckets.pop().records) + 1
        return count

    # ---- splitting and joining ------------------------------------------------------------------------

    def _append_part(self, keys: list[bytes], records: dict[bytes, bytes]) -> None:
        last, part = self._buckets[-1], Bucket(keys[0], records)
        self.key_count += len(records)
        self.byte_count += part.bytes
        self.deadlines.count += len(part.due)
        if len(last.records) + len(records) <= BUCKET_KEYS_MAX:
            last.writable().update(records)
            last.bytes += part.bytes
            last.due = sorted(last.due + part.due)
            last.ordered = None
            part = last
        else:
            self._insert(part)
        self.deadlines.note(part)

    def _insert(self, bucket: Bucket) -> None:
        at = bisect_left(self._starts, bucket.start)
        self._starts.insert(at, bucket.start)
        self._buckets.insert(at, bucket)

    def split_large(self, buckets: Iterable[Bucket]) -> None:
        """Splits the buckets that have more than the allowed number of keys."""
        large = [bucket for bucket in buckets if len(bucket.records) > BUCKET_KEYS_MAX]
        while large:
            bucket = large.pop()
            large += [part for part in (bucket, self._split(bucket)) if len(part.records) > BUCKET_KEYS_MAX]

    def _split(self, bucket: Bucket) -> Bucket:
        keys = bucket.keys()
        middle = len(keys) // 2
        lower_keys, upper_keys, record_of = keys[:middle], keys[middle:], bucket.records.__getitem__
        records = dict(zip(upper_keys, map(record_of, upper_keys), strict=True))
        upper = Bucket(keys[middle], records, None if bucket.due else [])
        bucket.records = dict(zip(lower_keys, map(record_of, lower_keys), strict=True))
        if bucket.due:
            bucket.due = marks_of(bucket.records)
        bucket.ordered = None
        bucket.bytes -= upper.bytes
        self._insert(upper)
        self.deadlines.note(upper)
        return upper

    def _join_all(self) -> None:
        """No key may have a deadline."""
        first = self._buckets[0]
        for bucket in self._buckets[1:]:
            first.writable().update(bucket.records)
        first.bytes, first.ordered = self.byte_count, None
        del self._starts[1:], self._buckets[1:]

    def _join(self, bucket: Bucket) -> None:
        """Joins a small bucket with a neighbour if both are small."""
        buckets = self._buckets
        at = bisect_left(self._starts, bucket.start)
        for left in (at - 1, at):
            if left < 0 or left + 1 >= len(buckets):
                continue
            lower, upper = buckets[left], buckets[left + 1]
            if len(lower.records) + len(upper.records) <= _JOIN_KEYS_MAX:
                lower.writable().update(upper.records)
                lower.bytes += upper.bytes
                if upper.due:
                    lower.due = sorted(lower.due + upper.due)
                    self.deadlines.note(lower)
                    # The heap of `deadlines` may still have an entry for it.
                    upper.due = []
                lower.ordered = None
                del self._starts[left + 1], buckets[left + 1]
                return


def _shifted(record: bytes, shift_ms: int) -> bytes:
    recency, revision, deadline_ms = HEADER.unpack_from(record)
    return HEADER.pack(recency, revision, deadline_ms + shift_ms) + record[HEADER_BYTES:]
