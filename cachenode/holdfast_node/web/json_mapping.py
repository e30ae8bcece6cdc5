"""Converts messages to and from the JSON mapping of proto3.

Protobuf's own parser guesses: it drops invalid base64, rounds large numbers, and accepts a field under both
of its names at once. Requests are therefore parsed here. Responses use protobuf's printer, on one part of a
large response at a time.
"""

from __future__ import annotations

import base64
import json
import math
import re
from collections.abc import Iterator
from decimal import Decimal
from functools import cache
from typing import Any, Final, NamedTuple

from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.json_format import MessageToDict
from holdfast.errors import HoldfastError

from holdfast_node import limits
from holdfast_node.requests.messages import invalid

DEPTH_MAX: Final = 32
STEP_BYTES: Final = 8 * limits.KIB
"""About this much of a response is printed in one step."""
_STEP_ITEMS: Final = 500
_CHUNK_BYTES: Final = 64 * limits.KIB

_NUMBER: Final = re.compile(r"-?[0-9]{1,40}(\.[0-9]{1,40})?([eE][-+]?[0-9]{1,3})?")
_INTEGERS: Final = {
    Field.CPPTYPE_INT32: range(-(2**31), 2**31),
    Field.CPPTYPE_UINT32: range(2**32),
    Field.CPPTYPE_INT64: range(-(2**63), 2**63),
    Field.CPPTYPE_UINT64: range(2**64),
}
# In proto3, null is the same as an absent field. But responses leave out a revision of 0, and the text of
# bytes that are not UTF-8. A script that copies those sends null, and would change what it did not mean to.
_NEVER_NULL: Final = {
    **dict.fromkeys(("if_revision", "if_version"), "drop the condition: write 0 for what is absent"),
    **dict.fromkeys(("start_text", "end_text"), "leave the range open: give a key, or leave the field out"),
    "value_text": "write an empty value: give a text, or leave the field out",
}
_SCOPES: Final = frozenset(("KeyRange", "Places", "DeviceSelection", "Right"))
"""Messages in which an absent field means all keys or devices."""
_dump = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode
# JSON allows these unescaped, but they control a terminal, reverse the text, or end a line for some readers.
_INVISIBLE: Final = [
    *range(0x7F, 0xA0),
    0x61C,
    0x200E,
    0x200F,
    *range(0x2028, 0x202F),
    *range(0x2066, 0x206A),
]
_HAS_INVISIBLE: Final = re.compile(f"[{''.join(map(chr, _INVISIBLE))}]").search


class _Object(NamedTuple):
    """The members of a JSON object, with their duplicates."""

    members: list[tuple[str, Any]]


class _Number(NamedTuple):
    """A JSON number, kept as text because converting a very long one would take seconds."""

    text: str


def parsed(kind: Any, data: bytes) -> Any:
    """Parses JSON into a request of this message class, or raises INVALID."""
    if len(data) > limits.REQUEST_FIELDS_MAX and _has_too_many_values(data):
        raise invalid("", f"a request may have {limits.REQUEST_FIELDS_MAX} values: divide it into several")
    try:
        text = data.decode("utf-8-sig")
        tree = json.loads(text, object_pairs_hook=_Object, parse_float=_Number, parse_int=_Number)
    except RecursionError:
        raise invalid("", f"the JSON may have {DEPTH_MAX} levels") from None
    except ValueError as error:
        raise invalid("", f"the body is not JSON in UTF-8: {error}; an empty request is {{}}") from None
    return kind(**_fields(kind.DESCRIPTOR, tree, "", 1))


def _has_too_many_values(data: bytes) -> bool:
    """Returns whether the JSON has too many values, by counting commas and brackets outside strings.

    Parsing 16 MiB of small values would take 600 MB.
    """
    count, is_in_string, escape = 0, False, b""
    for at in range(0, len(data), _CHUNK_BYTES):  # the event loop can run between two chunks
        chunk = (escape + data[at : at + _CHUNK_BYTES]).replace(b"\\\\", b"").replace(b'\\"', b"")
        escape = b"\\" if chunk.endswith(b"\\") else b""
        parts = chunk.split(b'"')
        count += sum(map(b"".join(parts[is_in_string::2]).count, (b",", b"[", b"{")))
        is_in_string ^= len(parts) % 2 == 0
        if count > limits.REQUEST_FIELDS_MAX:
            return True
    return False


@cache
def _fields_by_name(descriptor: Any) -> dict[str, Any]:
    return {name: field for field in descriptor.fields for name in (field.name, field.json_name)}


def _wrong(path: str, wanted: str, value: Any, advice: str = "") -> HoldfastError:
    """Returns the error for a wrong value in the request, which shows the value's beginning."""
    if isinstance(value, _Number):
        shown = value.text[:60]
    elif isinstance(value, _Object | list):
        shown = "an array" if isinstance(value, list) else "an object"
    else:
        shown = json.dumps(value[:60] if isinstance(value, str) else value)
    return invalid(path, f"{'' if path else 'the request '}must be {wanted}, is {shown}{advice}")


def _names(descriptor: Any) -> str:
    return ", ".join(field.json_name for field in descriptor.fields) or "none"


def _fields(descriptor: Any, tree: Any, path: str, depth: int) -> dict[str, Any]:
    if depth > DEPTH_MAX:
        raise invalid("", f"the JSON may have {DEPTH_MAX} levels")
    if not isinstance(tree, _Object):
        raise _wrong(path, "a JSON object", tree, f"; its fields are: {_names(descriptor)}")
    values: dict[str, Any] = {}
    chosen: dict[str, str] = {}
    prefix = path and path + "."
    for name, value in tree.members:
        if (field := _fields_by_name(descriptor).get(name)) is None:
            shown = repr(name[:100])[1:-1]  # without control characters
            raise invalid(
                prefix + shown, f"is not a field of {descriptor.name}, which has: {_names(descriptor)}"
            )
        inner = prefix + field.name
        if field.name in values:
            raise invalid(inner, "is given twice")
        if value is None and field.name in _NEVER_NULL:
            raise invalid(inner, f"is null, which would {_NEVER_NULL[field.name]}")
        if value is None and descriptor.name in _SCOPES:
            raise invalid(inner, "is null, which would cover more: give a value, or leave the field out")
        oneof = field.containing_oneof
        if oneof and value is not None and chosen.setdefault(oneof.name, field.name) != field.name:
            raise invalid(inner, f"excludes {chosen[oneof.name]}")
        values[field.name] = None if value is None else _field(field, value, inner, depth)
    return {name: value for name, value in values.items() if value is not None}


def _is_map(field: Any) -> bool:
    return bool(field.message_type and field.message_type.GetOptions().map_entry)


def _is_repeated(field: Any) -> bool:
    """Returns whether the field is repeated. Protobuf 5 has only `label`, and 7 only `is_repeated`."""
    return bool(field.is_repeated if hasattr(field, "is_repeated") else field.label == Field.LABEL_REPEATED)


def _field(field: Any, value: Any, path: str, depth: int) -> Any:
    if _is_map(field):
        if not isinstance(value, _Object):
            raise _wrong(path, "a JSON object", value)
        keys, values = field.message_type.fields
        entries = {}
        for name, item in value.members:
            if (key := _value(keys, name, path, depth)) in entries:
                raise invalid(path, f"has the key {key!r:.100} twice")
            entries[key] = _value(values, item, f"{path}[{key!r:.100}]", depth)
        return entries
    if not _is_repeated(field):
        return _value(field, value, path, depth)
    if not isinstance(value, list):
        raise _wrong(path, "a JSON array", value)
    return [_value(field, item, f"{path}[{at}]", depth) for at, item in enumerate(value)]


def _value(field: Any, value: Any, path: str, depth: int) -> Any:
    if field.message_type:
        return _fields(field.message_type, value, path, depth + 1)
    if field.enum_type:
        return _enum(field.enum_type, value, path)
    if field.cpp_type in _INTEGERS:
        return integer(value, _INTEGERS[field.cpp_type], path)
    if field.cpp_type == Field.CPPTYPE_STRING:
        return _bytes(field, value, path) if field.type == Field.TYPE_BYTES else _text(value, path)
    if field.type != Field.TYPE_BOOL:
        return _real(value, path)
    if not isinstance(value, bool):
        raise _wrong(path, "true or false, without quotes", value)
    return value


def _number(value: Any, path: str) -> Decimal:
    text = value.text if isinstance(value, _Number) else value
    if not isinstance(text, str) or not _NUMBER.fullmatch(text):
        raise _wrong(path, "a number of at most 40 digits", value)
    return Decimal(text)


def _real(value: Any, path: str) -> float:
    if value in ("NaN", "Infinity", "-Infinity"):
        return float(value)
    if math.isinf(number := float(_number(value, path))):
        raise invalid(path, "is too large for a double")
    return number


def integer(value: Any, bounds: range, path: str) -> int:
    """Converts a JSON number or its text to an exact integer within `bounds`, or raises INVALID."""
    number = _number(value, path)
    if not bounds.start <= number < bounds.stop or number != int(number):
        raise invalid(path, f"must be an integer of {bounds.start}..{bounds.stop - 1}, is {number}")
    if not isinstance(value, str) and abs(number) >= 2**53:
        raise invalid(path, "must be in quotes: many programs round numbers from 2^53 on")
    return int(number)


def _enum(enum: Any, value: Any, path: str) -> int:
    for each in enum.values:
        if value in (each.name, _Number(str(each.number))):
            return int(each.number)
    raise _wrong(path, f"one of {', '.join(each.name for each in enum.values)}", value)


def _text(value: Any, path: str) -> str:
    if not isinstance(value, str):
        advice = "; write JSON as a string, as jq's tojson does" if isinstance(value, _Object) else ""
        raise _wrong(path, "a string, in quotes", value, advice)
    try:
        value.encode()
    except UnicodeEncodeError:
        raise invalid(path, "has half of a surrogate pair") from None
    return value


def from_base64(text: str) -> bytes | None:
    """Decodes base64 in either alphabet, with or without padding.

    Returns None for text that no encoder would write.
    """
    standard = text.replace("-", "+").replace("_", "/")
    if standard != text and ("+" in text or "/" in text):
        return None
    if not standard.endswith("="):
        standard += "=" * (-len(standard) % 4)
    try:
        data = base64.b64decode(standard, validate=True)
    except ValueError:
        return None
    last = base64.b64encode(data[-(len(data) % 3 or 3) :]).decode()  # its unused bits must be 0
    return data if last == standard[-4:] else None


def _bytes(field: Any, value: Any, path: str) -> bytes:
    if (data := from_base64(_text(value, path))) is None:
        has_text = field.name in ("key", "keys", "value", "prefix", "start", "end")
        advice = f"; for text use {field.json_name}Text, where the request has it" if has_text else ""
        raise _wrong(path, "base64", value, advice)
    return data


class Printer:
    """Converts an encoded response to one line of JSON. Call `step` until `is_done`, and join `parts`."""

    def __init__(self, kind: Any, data: bytes) -> None:
        self.parts: list[bytes] = []
        self.is_done = False
        self._rest = _parts(kind.FromString(data))

    def step(self) -> None:
        texts, size = [], 0
        for text in self._rest:
            texts.append(text)
            if (size := size + len(text)) > STEP_BYTES:
                break
        else:
            self.is_done = True
        self.parts.append(_escaped("".join(texts)).encode())


def _escaped(text: str) -> str:
    if "\x7f" in text or (not text.isascii() and _HAS_INVISIBLE(text)):
        for code in _INVISIBLE:
            text = text.replace(chr(code), f"\\u{code:04x}")
    return text


def _parts(message: Any) -> Iterator[str]:
    if message.ByteSize() <= STEP_BYTES or not message.ListFields():
        yield _dump(MessageToDict(message))
        return
    for at, (field, value) in enumerate(message.ListFields()):
        yield f'{"," if at else "{"}"{field.json_name}":'
        if _is_map(field):
            yield from _map_parts(type(message), field, value)
        elif _is_repeated(field):
            yield from _list_parts(type(message), field, value)
        elif field.message_type:
            yield from _parts(value)
        else:
            yield _alone(type(message), field, value)
    yield "}"


def _alone(kind: Any, field: Any, value: Any) -> str:
    """Returns the JSON of one field's value. Protobuf itself prints only whole messages."""
    return _dump(MessageToDict(kind(**{field.name: value}))[field.json_name])


def _list_parts(kind: Any, field: Any, items: Any) -> Iterator[str]:
    for at in range(0, len(items), 1 if field.message_type else _STEP_ITEMS):
        yield "," if at else "["
        if field.message_type:
            yield from _parts(items[at])
        else:
            yield _alone(kind, field, items[at : at + _STEP_ITEMS])[1:-1]
    yield "]"


def _map_parts(kind: Any, field: Any, entries: Any) -> Iterator[str]:
    has_messages = field.message_type.fields_by_name["value"].message_type
    for at, key in enumerate(entries):
        yield "," if at else "{"
        if has_messages:
            yield f"{_dump(str(key))}:"
            yield from _parts(entries[key])
        else:
            yield _alone(kind, field, {key: entries[key]})[1:-1]
    yield "}"
