"""The format of a record, and one bucket: up to 512 neighbouring keys in a dict of their own.

A record is one bytes object: recency, revision and deadline, then the value. A key thus costs two objects and
a dict slot. A key with a deadline also has a *mark* in its bucket: the deadline in big-endian order, then the
key, in one bytes object. Marks sort by deadline and key. A tuple would take twice the time and one more
object.

Buckets are copied on write. A reader that keeps a bucket's dict marks the bucket, and the next write copies
the dict first. The mark is FROZEN while images of this state read it. It is SHARED once another state has the
same dict; that is never reverted, because no state knows when the other one is finished.

Invariant: `due` holds exactly the marks of the records with a deadline, in order.
buckets.py finds the bucket of a key, expiry.py the bucket that is due first.
"""

from __future__ import annotations

import struct

from holdfast_node.limits import KEY_OVERHEAD_BYTES

# u8 recency, u64 revision, u64 deadline (ms, 0: none); the value follows. As in snapshot.proto.
HEADER = struct.Struct("<BQQ")
HEADER_BYTES = HEADER.size
# Added to the lengths of key and record when bytes are counted. len(record) already includes the header.
RECORD_OVERHEAD = KEY_OVERHEAD_BYTES - HEADER_BYTES
# The deadline's bytes in a record that has none.
NO_DEADLINE = bytes(8)

# Who else reads the dict of a bucket or session: no one, images of this state, another state.
OWN, FROZEN, SHARED = 0, 1, 2


def pack_record(recency: int, revision: int, deadline_ms: int, value: bytes) -> bytes:
    """A record's bytes."""
    return HEADER.pack(recency, revision, deadline_ms) + value


def counted_bytes(key: bytes, record: bytes) -> int:
    """What a key counts for against its budget: len(key) + len(value) + 64."""
    return len(key) + len(record) + RECORD_OVERHEAD


def bytes_of(records: dict[bytes, bytes]) -> int:
    """The sum of `counted_bytes`."""
    return sum(map(len, records)) + sum(map(len, records.values())) + RECORD_OVERHEAD * len(records)


def mark_of(key: bytes, record: bytes) -> bytes:
    """The mark of a key with a deadline. The reversed bytes of the deadline are big-endian, so they sort."""
    return record[16:8:-1] + key


def key_of(mark: bytes) -> bytes:
    """The key in a mark."""
    return mark[8:]


def marks_of(records: dict[bytes, bytes]) -> list[bytes]:
    """The marks of the records that have a deadline, in order."""
    return sorted([record[16:8:-1] + key for key, record in records.items() if record[9:17] != NO_DEADLINE])


class Bucket:
    """The keys from `start` up to the next bucket's start."""

    __slots__ = ("bytes", "due", "ordered", "records", "shared", "start")

    def __init__(self, start: bytes, records: dict[bytes, bytes], due: list[bytes] | None = None) -> None:
        """due: the marks of the records, if they are known."""
        self.start = start
        self.records = records
        self.bytes = bytes_of(records)
        self.due = marks_of(records) if due is None else due
        # The keys in order, sorted when first needed and then kept up to date. None: not sorted yet.
        self.ordered: list[bytes] | None = None
        # Unless it is OWN, `records` (and `due`, if SHARED) must be copied before the next write.
        self.shared = OWN

    def __lt__(self, other: Bucket) -> bool:
        """An arbitrary order, for the heap of expiry.py when two entries have the same mark."""
        return self.start < other.start

    def shared_copy(self) -> Bucket:
        """The same keys for another state. The dict is shared until one of the two writes."""
        other = Bucket.__new__(Bucket)
        other.start, other.records, other.bytes, other.due = self.start, self.records, self.bytes, self.due
        other.ordered = None
        self.shared = other.shared = SHARED
        return other

    def keys(self) -> list[bytes]:
        """The keys in order. The caller must not change the list."""
        ordered = self.ordered
        if ordered is None:
            ordered = self.ordered = sorted(self.records)
        return ordered

    def writable(self) -> dict[bytes, bytes]:
        """The records, for writing. They are copied first if others may be reading them."""
        if self.shared:
            self.records = self.records.copy()
            self.due = self.due.copy()
            self.shared = OWN
        return self.records
