"""Reads plain puts, and the log entries that have nothing else, straight from their bytes.

A put is *plain* if it has a value, and no other option than a time to live. All three replicas decode it, so
it becomes a small tuple and no `Op`. These functions know only the shortest encoding, with the fields in
their order. They leave all other bytes to protobuf.

tests/property/test_decoding.py checks that both ways give the same.
Source: Operation and Put in proto/holdfast/v1/cache.proto, Run in proto/holdfast_node/v1/command.proto.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple
from zlib import crc32

from holdfast.units import Units

from holdfast_node.cache.op import PUT, Op, defaults
from holdfast_node.limits import KEY_BYTES_MAX, TTL_MS_MAX, TTL_MS_MIN, VALUE_BYTES_MAX

_NUMBER: Final = rb"([\x80-\xff]{0,8}[\x01-\x7f])"  # 1 to 2^63 - 1
_SIZE: Final = rb"([\x80-\xff]{0,2}[\x01-\x7f])"  # 1 to 2^21 - 1

# Operation.sequence and the size of Operation.key
_match_before_key = re.compile(rb"\x08" + _NUMBER + rb"\x12" + _SIZE).match
# Operation.not_after_ms, and the sizes of Operation.put and Put.value
_match_before_value = re.compile(rb"\x18" + _NUMBER + rb"\x4a" + _SIZE + rb"\x0a" + _SIZE).match
_match_ttl = re.compile(rb"\x10" + _NUMBER).fullmatch
# The size of an element of Batch.runs, its session and its answered_below
_match_run = re.compile(rb"\x0a" + _SIZE + rb"\x0a\x10(.{16})(?:\x10" + _NUMBER + rb")?", re.DOTALL).match
_OPERATION_TAG: Final = 0x1A  # of Run.operations

_new = tuple.__new__  # the constructor of a named tuple takes three times as long
_AFTER_TTL: Final = defaults("if_revision")
_FREQUENT_MAX: Final = 2048

Put = tuple[int, bytes, int, bytes, int, bytes]
"""Sequence, place, not_after, value and ttl_ms as in `Op`, and the encoded Operation."""
SEQUENCE_AT: Final = 0  # as in an Op
PLACE_AT: Final = 1
NOT_AFTER_AT: Final = 2
DATA_AT: Final = 5

PutRun = tuple[bytes, int, list[Put]]
"""The session of a frame, its answered_below, and at least one put."""


class PutBatch(NamedTuple):
    """An entry that has only plain puts, with sessions and without authors."""

    stamp_ms: int
    runs: list[PutRun]


class _FrequentNumbers(dict[bytes, int]):
    """Decodes sizes and times, which many writes share, once for each."""

    def __missing__(self, encoded: bytes) -> int:
        if len(self) >= _FREQUENT_MAX:
            self.clear()
        number = self[encoded] = sum((byte & 127) << 7 * at for at, byte in enumerate(encoded))
        return number


_frequent: Final = _FrequentNumbers()


def read_put(data: bytes, units: Units | None) -> Put | None:
    """A valid plain put. None: anything else."""
    if (head := _match_before_key(data)) is None:
        return None
    encoded_sequence, key_size = head.groups()
    key_at = head.end()
    key_end = key_at + _frequent[key_size]
    if key_end - key_at > KEY_BYTES_MAX or (put := _match_before_value(data, key_end)) is None:
        return None
    not_after, put_size, value_size = put.groups()
    size, value_at = len(data), put.end()
    value_end = value_at + _frequent[value_size]
    if put.end(2) + _frequent[put_size] != size or value_end - value_at > VALUE_BYTES_MAX:
        return None
    ttl_ms = 0
    if value_end != size:
        ttl = _match_ttl(data, value_end)
        if ttl is None or not TTL_MS_MIN <= (ttl_ms := _frequent[ttl[1]]) <= TTL_MS_MAX:
            return None
    sequence = 0
    for byte in encoded_sequence[::-1]:
        sequence = sequence << 7 | byte & 127
    key = data[key_at:key_end]
    place = key if units is None else units.placed(key)
    return sequence, place, _frequent[not_after], data[value_at:value_end], ttl_ms, data


def op_of(put: Put) -> Op:
    """The put as the general path takes it."""
    sequence, place, not_after, value, ttl_ms, data = put
    fields = (sequence, PUT, place, not_after, crc32(data), value, ttl_ms)
    return _new(Op, fields + _AFTER_TTL)


def decode_put(data: bytes, units: Units | None) -> Op | None:
    """As `read_put`, for the general path."""
    put = read_put(data, units)
    return None if put is None else op_of(put)


def read_runs(entry: bytes, at: int, end: int, units: Units | None) -> list[PutRun] | None:
    """The runs that fill entry[at:end]. None: they are no `PutBatch`, or a put has 16 KiB or more."""
    runs: list[PutRun] = []
    while at < end:
        if (head := _match_run(entry, at)) is None:
            return None
        size, session, answered_below = head.groups(b"")
        at, run_end = head.end(), head.end(1) + _frequent[size]
        puts: list[Put] = []
        while at + 2 < run_end <= end and entry[at] == _OPERATION_TAG:
            low, high = entry[at + 1], entry[at + 2]  # of the operation's size
            if low < 128:
                start = at + 2
                at = start + low
            elif high < 128:
                start = at + 3
                at = start + low - 128 + (high << 7)
            else:
                return None
            if (put := read_put(entry[start:at], units)) is None:
                return None
            puts.append(put)
        if at != run_end or not puts:
            return None
        runs.append((session, _frequent[answered_below], puts))
    return runs
