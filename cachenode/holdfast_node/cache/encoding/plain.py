"""Decodes gets and plain puts straight from their bytes. Protobuf's objects would cost more than their work.

A put is *plain* if it has a value, and no other option than a time to live. This module knows only the
shortest encoding, with the fields in their order, and operations.py decodes all other bytes.

tests/property/test_decoding.py compares it with protobuf.
Source: Operation, Get and Put in proto/holdfast/v1/cache.proto.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final
from zlib import crc32

from google.protobuf.message import DecodeError as WireError
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb
from msgspec.structs import replace

from holdfast_node.cache.bounds import DecodeError, check_known, checked_level
from holdfast_node.cache.op import GET, PUT, Op
from holdfast_node.limits import KEY_BYTES_MAX, TTL_MS_MAX, TTL_MS_MIN, VALUE_BYTES_MAX

_NUMBER: Final = rb"([\x80-\xff]{0,8}[\x01-\x7f])"  # 1 to 2^63 - 1
_SIZE: Final = rb"([\x80-\xff]{0,2}[\x01-\x7f])"  # 1 to 2^21 - 1

# Operation.sequence and the size of Operation.key
_match_before_key = re.compile(rb"\x08" + _NUMBER + rb"\x12" + _SIZE).match
# Operation.not_after_ms, and the sizes of Operation.put and Put.value
_match_before_value = re.compile(rb"\x18" + _NUMBER + rb"\x4a" + _SIZE + rb"\x0a" + _SIZE).match
_match_ttl = re.compile(rb"\x10" + _NUMBER).fullmatch

_FREQUENT_MAX: Final = 2048
_GET_TAG: Final = 0x42  # of Operation.get
_GET_BYTES_MAX: Final = 16


class _FrequentNumbers(dict[bytes, int]):
    """Decodes sizes and times, which many writes share, once for each."""

    def __missing__(self, encoded: bytes) -> int:
        if len(self) >= _FREQUENT_MAX:
            self.clear()
        number = 0
        for byte in encoded[::-1]:
            number = number << 7 | byte & 127
        self[encoded] = number
        return number


_frequent: Final = _FrequentNumbers()


def decode_plain(data: bytes, units: Units | None) -> Op | None:
    """Returns a valid get or plain put, and None for anything else."""
    if (head := _match_before_key(data)) is None:
        return None
    encoded_sequence, key_size = head.groups()
    size, key_at = len(data), head.end()
    key_end = key_at + _frequent[key_size]
    if key_end - key_at > KEY_BYTES_MAX:
        return None
    sequence = 0
    for byte in encoded_sequence[::-1]:
        sequence = sequence << 7 | byte & 127
    key = data[key_at:key_end] if units is None else units.placed(data[key_at:key_end])
    if 0 < size - key_end <= _GET_BYTES_MAX and data[key_end] == _GET_TAG:
        template = _decode_template(data[key_end:])
        return template and replace(template, sequence=sequence, key=key)
    return _decode_put(sequence, key, data, key_end)


def get_template(get: pb.Get) -> Op:
    """Returns a get with these options, without sequence and key. Raises DecodeError."""
    check_known("get", get)
    level, bound_ms, or_linearizable = checked_level("get.", get.level, get.bound_ms, get.or_linearizable)
    return Op(0, GET, b"", level=level, bound_ms=bound_ms, or_linearizable=or_linearizable)


@lru_cache(maxsize=256)
def _decode_template(encoded: bytes) -> Op | None:
    """As `get_template`, if the bytes are exactly one valid field Operation.get."""
    try:
        is_whole = encoded[1:2] == bytes([max(0, len(encoded) - 2)])
        return get_template(pb.Get.FromString(encoded[2:])) if is_whole else None
    except (WireError, DecodeError):
        return None


def _decode_put(sequence: int, key: bytes, data: bytes, key_end: int) -> Op | None:
    """Returns the operation, if the bytes after the key are those of a plain put."""
    if (put := _match_before_value(data, key_end)) is None:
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
    return Op(sequence, PUT, key, _frequent[not_after], crc32(data), data[value_at:value_end], ttl_ms)
