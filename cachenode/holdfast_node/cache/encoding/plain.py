"""Reads a plain put, and the runs of a log entry, straight from their bytes.

All three replicas pay for both, and protobuf's objects take more than twice as long. These functions know
only the shortest encoding, with the fields in their order. They leave all other bytes to protobuf.

tests/property/test_decoding.py checks that both ways give the same.
Source: Operation and Put in proto/holdfast/v1/cache.proto, Run in proto/holdfast_node/v1/command.proto.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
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


class Run(NamedTuple):
    """The operations of one frame in a batch. Session b'': repeated writes are not recognised."""

    session: bytes
    answered_below: int
    operations: Sequence[bytes]
    author: str = ""


def _number(encoded: bytes) -> int:
    number = 0
    for byte in encoded[::-1]:
        number = number << 7 | byte & 127
    return number


class _FrequentNumbers(dict[bytes, int]):
    """Decodes sizes and times, which many writes share. A look-up takes a third of `lru_cache`'s time."""

    def __missing__(self, encoded: bytes) -> int:
        if len(self) >= _FREQUENT_MAX:
            self.clear()
        number = self[encoded] = _number(encoded)
        return number


_frequent: Final = _FrequentNumbers()


def decode_put(data: bytes, units: Units | None) -> Op | None:
    """A valid put with a value, and no other option than a time to live. None: anything else."""
    if (head := _match_before_key(data)) is None:
        return None
    sequence, key_size = head.groups()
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
    key, value = data[key_at:key_end], data[value_at:value_end]
    place = key if units is None else units.placed(key)
    fields = (_number(sequence), PUT, place, _frequent[not_after], crc32(data), value, ttl_ms)
    return _new(Op, fields + _AFTER_TTL)


def leading_runs(batch: bytes) -> tuple[list[Run], int]:
    """The first runs of an encoded Batch that have a session and no author, and where they end.

    It stops at a run with an operation of 16 KiB or more, for which protobuf's cost does not matter.
    """
    runs: list[Run] = []
    at = 0
    while (head := _match_run(batch, at)) is not None:
        size, session, answered_below = head.groups(b"")
        end = head.end(1) + _frequent[size]
        if end > len(batch):
            break
        operations, inside = [], head.end()
        while inside + 2 < end and batch[inside] == _OPERATION_TAG:
            low, high = batch[inside + 1], batch[inside + 2]
            if low < 128:
                start = inside + 2
                inside = start + low
            elif high < 128:
                start = inside + 3
                inside = start + low - 128 + (high << 7)
            else:
                break
            operations.append(batch[start:inside])
        if inside != end:
            break
        runs.append(_new(Run, (session, _frequent[answered_below], operations, "")))
        at = end
    return runs, at
