"""The format of a record: recency, revision and deadline, then the value.

A key with a deadline has a *mark*: the deadline in big-endian order, then the key. Marks sort as keys expire.
"""

from __future__ import annotations

import struct

from holdfast_node.limits import KEY_OVERHEAD_BYTES

# The header has a u8 recency, a u64 revision and a u64 deadline in ms, which is 0 if the key does not expire.
# The value follows. snapshot.proto uses the same format.
HEADER = struct.Struct("<BQQ")
HEADER_BYTES = HEADER.size
# Added to the lengths of key and record when bytes are counted. len(record) already includes the header.
RECORD_OVERHEAD = KEY_OVERHEAD_BYTES - HEADER_BYTES
# The deadline's bytes in a record that has none.
NO_DEADLINE = bytes(8)


def pack_record(recency: int, revision: int, deadline_ms: int, value: bytes) -> bytes:
    return HEADER.pack(recency, revision, deadline_ms) + value


def counted_bytes(key: bytes, record: bytes) -> int:
    """Returns the bytes that a key counts against the budget: len(key) + len(value) + 64."""
    return len(key) + len(record) + RECORD_OVERHEAD


def has_deadline(record: bytes) -> bool:
    return record[9:HEADER_BYTES] != NO_DEADLINE


def shifted(record: bytes, shift_ms: int) -> bytes:
    """Returns the record with a later deadline, if it has one."""
    recency, revision, deadline_ms = HEADER.unpack_from(record)
    if not deadline_ms:
        return record
    return pack_record(recency, revision, deadline_ms + shift_ms, record[HEADER_BYTES:])


def renumbered(record: bytes, revision: int) -> bytes:
    """Returns the record with another revision."""
    recency, _, deadline_ms = HEADER.unpack_from(record)
    return pack_record(recency, revision, deadline_ms, record[HEADER_BYTES:])


def mark_of(key: bytes, record: bytes) -> bytes:
    """Returns the key's mark, which is its deadline followed by the key.

    The deadline is reversed to big-endian, so that marks sort by it.
    """
    return record[16:8:-1] + key


def key_of(mark: bytes) -> bytes:
    return mark[8:]


def deadline_of(mark: bytes) -> int:
    return int.from_bytes(mark[:8])
