"""Encodes a value as the JSON from which a write-behind job builds its row."""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import functools
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any, Final

import msgspec

from holdfast._shared.row_json import AS_BASE64, AS_TEXT, AS_TIME, DEFAULT, FieldPath
from holdfast.patterns._values.classes import attributes
from holdfast.patterns._values.standard_types import Unfit

_BINARY: Final = (bytes, bytearray, memoryview)


class _Written:
    """A fragment of JSON that is already encoded."""

    def __init__(self, data: bytes) -> None:
        self.data = data


def write(value: Any, unloaded: Sequence[FieldPath] = ()) -> bytes:
    """Encodes a value as the JSON for a database row, marking `unloaded` fields as possible defaults.

    `unloaded` lists parents before their nested fields. This may raise any exception.
    """
    plain = msgspec.to_builtins(value, builtin_types=(*_BINARY, datetime, _Written), enc_hook=_of_model)
    for *parents, name in reversed(unloaded):
        with contextlib.suppress(LookupError, TypeError, ValueError):  # a Struct may omit it, or be an array
            fields = functools.reduce(_inside, parents, plain)
            fields[name] = _Written(DEFAULT + msgspec.json.encode(_marked(fields[name])))
    return msgspec.json.encode(_marked(plain))


def name_of(key: Any) -> str:
    """Converts a dict key or list index to a component of a field path."""
    return key if type(key) is str else str(msgspec.to_builtins(key, enc_hook=str))


def _inside(plain: Any, name: str) -> Any:
    if not isinstance(plain, dict):
        return plain[int(name)]
    return plain[name] if name in plain else {name_of(key): item for key, item in plain.items()}[name]


def adds_fields(written: Any, stored: Any) -> bool:
    """Returns whether `written` has fields, such as defaults, that `stored` lacks."""
    if isinstance(written, dict) and isinstance(stored, dict):
        names = {str(name): item for name, item in stored.items()}
        return any(name not in names or adds_fields(item, names[name]) for name, item in written.items())
    return (
        isinstance(written, list)
        and isinstance(stored, list)
        and any(map(adds_fields, written, stored, strict=False))
    )


def borrows_defaults(value: Any) -> bool:
    """Returns whether a dataclass in the value takes a field from its class instead of storing it.

    Msgspec leaves such defaults on the class, and writes them only after a `replace`.
    """
    if dataclasses.is_dataclass(value):
        own, names = attributes(value), (field.name for field in dataclasses.fields(value) if field.init)
        return any(name not in own or borrows_defaults(own[name]) for name in names)
    if isinstance(value, dict):
        value = list(value.values())
    return isinstance(value, list | tuple) and any(map(borrows_defaults, value))


def _marked(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _marked(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return list(map(_marked, value))
    if isinstance(value, _BINARY):
        return msgspec.Raw(AS_BASE64 + msgspec.json.encode(value))
    if isinstance(value, datetime):
        return msgspec.Raw(msgspec.json.encode(value) + AS_TIME)
    return msgspec.Raw(value.data) if isinstance(value, _Written) else value


def _of_model(model: Any) -> Any:
    if isinstance(model, msgspec.Raw):
        return _Written(bytes(model))
    if not hasattr(model, "model_dump"):
        raise Unfit(f"it holds an object of type {type(model).__qualname__}")
    dump = functools.partial(model.model_dump, by_alias=True, warnings=False)  # its warnings show values
    return _corrected(dump(mode="json"), dump(), dump(mode="json", exclude_unset=True))


def _corrected(written: Any, value: Any, given: Any) -> Any:
    """Adjusts the JSON that pydantic wrote for a model, so that it can be stored as a database row.

    A None that is not in `given` is omitted, so that it does not clear a column.
    """
    if isinstance(written, dict) and isinstance(value, dict) and isinstance(given, dict):
        return {
            name: _corrected(item, value.get(name), given.get(name, item))
            for name, item in written.items()
            if item is not None or name in given
        }
    if isinstance(written, list) and isinstance(value, set | frozenset):
        if any(isinstance(item, timedelta) for item in value):
            return sorted(value)
    elif isinstance(written, list) and isinstance(value, list | tuple) and len(written) == len(value):
        return [_corrected(*each) for each in zip(written, value, given, strict=True)]
    return _string(written, value) if isinstance(written, str) else written


def _string(written: str, value: Any) -> Any:
    if isinstance(value, timedelta) and "Y" in written:
        return value  # 365 days are not a year to a database
    if isinstance(value, datetime):
        return _Written(msgspec.json.encode(written) + AS_TIME)
    if isinstance(value, _BINARY):
        marks = {base64.b64encode(value): AS_BASE64, base64.urlsafe_b64encode(value): AS_BASE64}
        if not (mark := AS_TEXT if written.encode() == value else marks.get(written.encode())):
            raise Unfit("its model writes bytes neither as text nor as base64")
        return _Written(mark + msgspec.json.encode(written))
    return written
