"""Parses a client's bytes, after checking without parsing them that they do not have too many fields.

An empty message takes 2 bytes on the wire and about 70 in memory. Parsing 16 MiB of them would therefore take
600 MB, before any limit on items could refuse them. All code that parses more than UNCOUNTED_FIELDS_BYTES
from a client uses `parse`, even for a message that travels in a bytes field.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.message import DecodeError as WireError
from google.protobuf.message import Message

from holdfast_node.limits import REQUEST_FIELDS_MAX, UNCOUNTED_FIELDS_BYTES

_VARINT, _WITH_LENGTH = 0, 2
_FIXED_BYTES: Final = {1: 8, 5: 4}
_WHOLE: Final = (Field.TYPE_BYTES, Field.TYPE_STRING)
_CONTINUED: Final = bytes(range(128, 256))


class TooManyFieldsError(WireError):
    """Raised for a message with too many fields. Its text names the limit."""


def parse[M: Message](kind: type[M], data: bytes, fields_max: int = REQUEST_FIELDS_MAX) -> M:
    """Parses a message of this class. Raises protobuf's DecodeError, which may be a TooManyFieldsError."""
    if len(data) > UNCOUNTED_FIELDS_BYTES and has_more_fields(kind.DESCRIPTOR, data, fields_max):
        raise TooManyFieldsError(f"may have {fields_max} fields")
    return kind.FromString(data)


def has_more_fields(descriptor: Any, data: bytes, count: int) -> bool:
    """Returns whether the encoded message has more than `count` fields.

    The fields of nested messages count, and so does each number of a packed field. In malformed bytes, it
    counts at least as many fields as a parser would read.
    """
    messages = [(descriptor, 0, len(data))]
    while messages:
        descriptor, at, end = messages.pop()
        field_of = descriptor.fields_by_number.get
        with suppress(IndexError):
            while at < end:
                if (count := count - 1) < 0:
                    return True
                tag, at = varint_at(data, at)
                if tag & 7 == _VARINT:
                    _, at = varint_at(data, at)
                elif tag & 7 == _WITH_LENGTH:
                    size, at = varint_at(data, at)
                    field = field_of(tag >> 3 & 0x1FFF_FFFF)
                    if size and field is not None and field.type not in _WHOLE:
                        if field.message_type is not None:
                            messages.append((field.message_type, at, min(at + size, end)))
                        else:
                            count -= len(data[at : at + size].translate(None, _CONTINUED))
                    at += size
                else:
                    at += _FIXED_BYTES.get(tag & 7, 0)
    return count < 0


def varint_at(data: bytes, at: int) -> tuple[int, int]:
    """Decodes the varint at an offset, and returns it with its end. Raises IndexError if it is malformed."""
    if (number := data[at]) < 128:
        return number, at + 1
    number &= 127
    for shift in range(7, 70, 7):
        at += 1
        number |= ((byte := data[at]) & 127) << shift
        if byte < 128:
            return number, at + 1
    raise IndexError
