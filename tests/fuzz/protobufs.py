"""Makes protobuf messages from their schema, and changes single fields without a schema."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

Field = tuple[int, int | bytes]
"""Tag and value."""

_NUMBERS = [*range(8), *((1 << bits) - less for bits in (7, 16, 31, 32, 63) for less in (0, 1)), 2**64 - 1]
_TEXTS = [b"", b"\0", b"\xff", b"/", b":", b"[", "²".encode(), b"k" * 1025, b"9" * 5000]
_FIXED_BYTES = {1: 8, 5: 4}


def filled(message: Any, *names: str, depth: int = 5) -> Any:
    """Gives the named fields, or all fields, a small value. Of a oneof the last one remains."""
    for field in message.DESCRIPTOR.fields:
        if names and field.name not in names:
            continue
        present = getattr(message, field.name)
        value = {field.TYPE_STRING: "a", field.TYPE_BYTES: b"a", field.TYPE_BOOL: True}.get(field.type, 1)
        if field.message_type is not None:
            if depth and not field.message_type.GetOptions().map_entry:
                filled(
                    present.add() if hasattr(present, "extend") else present, depth=depth - 1
                ).SetInParent()
        elif hasattr(present, "extend"):
            present.append(value)
        else:
            setattr(message, field.name, value)
    return message


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + _varint(number >> 7)


def _read_varint(data: bytes, start: int) -> tuple[int, int]:
    number = 0
    for at, byte in enumerate(data[start : start + 10]):
        number |= (byte & 127) << 7 * at
        if byte < 128:
            return number, start + at + 1
    raise ValueError


def fields_of(data: bytes) -> list[Field]:
    """The fields of a message. Empty: the bytes are no message."""
    fields: list[Field] = []
    at = 0
    try:
        while at < len(data):
            tag, at = _read_varint(data, at)
            number, at = _read_varint(data, at) if tag & 7 in (0, 2) else (_FIXED_BYTES[tag & 7], at)
            fields.append((tag, data[at : at + number] if tag & 7 else number))
            at += number if tag & 7 else 0
    except ValueError, KeyError:
        return []
    return fields if at == len(data) else []


def _encode(tag: int, value: int | bytes) -> bytes:
    if isinstance(value, int):
        return _varint(tag) + _varint(value)
    return _varint(tag) + (_varint(len(value)) if tag & 7 == 2 else b"") + value


def pack(*parts: bytes) -> bytes:
    """Several byte strings as one input, in a form that `mutate_field` can enter."""
    return b"".join(_encode(10, part) for part in parts)


def unpack(data: bytes) -> list[bytes]:
    """The reverse of `pack`. Any other input is one part."""
    return [value for _, value in fields_of(data) if isinstance(value, bytes)] or [data]


def mutate_field(data: bytes, random: Random, mutate_bytes: Callable[[bytes], bytes]) -> bytes:
    """Removes, repeats, adds or changes one field at any depth. The lengths around it stay right."""
    fields = fields_of(data)
    if not fields:
        return random.choice(_TEXTS) if random.random() < 0.2 else mutate_bytes(data)
    at, action = random.randrange(len(fields)), random.randrange(16)
    tag, value = fields[at]
    if action == 0:
        del fields[at]
    elif action == 1:
        fields.insert(random.randrange(len(fields)), fields[at])
    elif action == 2:
        fields.append((random.randint(1, 20) << 3, random.choice(_NUMBERS)))
    elif action == 3:
        fields.append((random.randint(1, 20) << 3 | tag & 7, value))
    elif isinstance(value, int):
        fields[at] = tag, random.choice([*_NUMBERS, value + 1, abs(value - 1)])
    else:
        fields[at] = tag, mutate_field(value, random, mutate_bytes)
    return b"".join(_encode(*field) for field in fields)
