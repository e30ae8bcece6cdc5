"""Counts the fields of an encoded message without parsing it.

An empty message takes 2 bytes on the wire and about 70 in memory. So parsing 16 MiB of them would take
600 MB, before any limit on rows could refuse them.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

_VARINT, _WITH_LENGTH = 0, 2
_FIXED_BYTES: Final = {1: 8, 5: 4}


def has_more_fields(descriptor: Any, data: bytes, count: int) -> bool:
    """Includes the fields of inner messages. Of malformed bytes, it counts at least what a parser reads."""
    messages = [(descriptor, 0, len(data))]
    while messages:
        descriptor, at, end = messages.pop()
        with suppress(IndexError):
            while at < end:
                if (count := count - 1) < 0:
                    return True
                tag, at = _varint(data, at)
                if tag & 7 == _VARINT:
                    _, at = _varint(data, at)
                elif tag & 7 == _WITH_LENGTH:
                    size, at = _varint(data, at)
                    field = descriptor.fields_by_number.get(tag >> 3 & 0x1FFF_FFFF)
                    if size and field is not None and field.message_type is not None:
                        messages.append((field.message_type, at, min(at + size, end)))
                    at += size
                else:
                    at += _FIXED_BYTES.get(tag & 7, 0)
    return False


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """The number, and where it ends. Raises IndexError."""
    number = 0
    for shift in range(0, 70, 7):
        byte, at = data[at], at + 1
        number |= (byte & 127) << shift
        if byte < 128:
            return number, at
    raise IndexError
