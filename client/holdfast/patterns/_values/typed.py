"""Decodes plain JSON into a return type, using pydantic if the type has models and msgspec otherwise."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable
from typing import Any, Final

import msgspec

from holdfast._shared.row_json import AS_BASE64
from holdfast.patterns._values import rows
from holdfast.patterns._values.return_types import ReturnType

# Unmarked JSON under such a type was stored for another one. msgspec would take its text for base64.
_BINARY: Final = (bytes, bytes | None)
_HOOKS: Final = ("__post_init__", "__attrs_attrs__", "__pydantic_validator__", "__get_pydantic_core_schema__")


def reader(returned: ReturnType) -> Callable[[bytes], Any]:
    """Returns a function that decodes JSON into the return type, or raises if the JSON does not fit."""
    if returned.annotation in _BINARY:
        return lambda data: (
            msgspec.json.decode(data, type=bytes) if data.startswith(AS_BASE64) else json.loads(data)
        )
    if returned.is_json:
        return _checking_reader(returned.annotation)
    with contextlib.suppress(Exception):  # each library has types that it refuses
        if _has_models(returned):
            return _pydantic_reader(returned.annotation)
        return msgspec.json.Decoder(returned.annotation).decode
    return _refuse


def _checking_reader(annotation: Any) -> Callable[[bytes], Any]:
    """Returns a reader for a type of JSON's own. It raises if the JSON has another type or other keys."""
    try:
        decode = msgspec.json.Decoder(annotation).decode
    except Exception:  # noqa: BLE001 - msgspec refuses some unions, and names that it cannot resolve
        return json.loads

    def read(data: bytes) -> Any:
        if decode(data) != (value := json.loads(data)):
            raise ValueError("the return type lacks one of its keys")
        return value

    return json.loads if annotation is Any else read


def converter(returned: ReturnType) -> Callable[[Any], Any]:
    """Returns a function that converts a database row to the return type, or raises if it cannot."""
    if returned.is_json:
        return lambda row: row
    with contextlib.suppress(Exception):
        if _has_models(returned):
            import pydantic  # the program has imported it

            return pydantic.TypeAdapter(returned.annotation).validate_python
    return lambda row: msgspec.convert(row, returned.annotation)


def _has_models(returned: ReturnType) -> bool:
    return any(hasattr(kind, "__pydantic_validator__") for kind in returned.classes)


def is_passive(returned: ReturnType) -> bool:
    """Returns whether values of the return type can be decoded without running their classes' hooks.

    The result of such a hook could change over time.
    """
    return not any(hasattr(kind, hook) for kind in returned.classes for hook in _HOOKS)


def write(value: Any) -> bytes:
    """Encodes a value as JSON without type information. May raise any exception."""
    return msgspec.json.encode(value)


def _refuse(_: bytes) -> Any:
    raise ValueError("plain JSON cannot be read as this type")


def _pydantic_reader(annotation: Any) -> Callable[[bytes], Any]:
    import pydantic  # the program has imported it

    adapter = pydantic.TypeAdapter(annotation)

    def read(data: bytes) -> Any:
        """Decodes a model, and raises if it differs from what was stored.

        Pydantic ignores a field that is not stored under its alias, and writes secrets as asterisks.
        """
        value, stored = adapter.validate_json(data), json.loads(data.replace(b'+00:00"', b'Z"'))
        again = (
            adapter.dump_json(value, by_alias=by_alias, exclude_unset=True, warnings=False)
            for by_alias in (True, False)
        )
        if b'"**********"' in data or (
            stored not in map(json.loads, again) and stored != json.loads(rows.write(value))
        ):
            raise ValueError("the model would differ from what was stored")
        return value

    return read
