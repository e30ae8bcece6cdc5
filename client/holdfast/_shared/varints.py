"""Encodes numbers as protobuf does, for code that joins the bytes of a message itself."""

from __future__ import annotations

from functools import lru_cache

_LAST = [bytes((n,)) for n in range(128)]
_FIRST = [bytes((n,)) for n in range(128, 256)]
VARINTS_END = 1 << 14
# The varints below VARINTS_END. Joining bytes makes the table in a tenth of the time, at every import.
VARINTS = (*_LAST, *(first + last for last in _LAST[1:] for first in _FIRST))
_LOWER = [first + second for second in _FIRST for first in _FIRST]  # the first two bytes of longer ones
_RANDOM_FROM = 1 << 56


def varint(number: int) -> bytes:
    """Encodes an unsigned 64-bit number in protobuf's base-128 format."""
    if number < VARINTS_END:
        return VARINTS[number]
    if number >= _RANDOM_FROM:  # caching random ids would only evict times and counters
        lower = _LOWER[number & 0x3FFF] + _LOWER[number >> 14 & 0x3FFF]
        return lower + _LOWER[number >> 28 & 0x3FFF] + _LOWER[number >> 42 & 0x3FFF] + VARINTS[number >> 56]
    return _LOWER[number & 0x3FFF] + _upper_bytes(number >> 14)


_upper_bytes = lru_cache(256)(varint)
"""A cached `varint` for the upper bits of large numbers.

These are times and counters, whose upper bits change slowly.
"""
