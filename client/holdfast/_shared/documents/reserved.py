"""Validates what is written to the keys that a fleet has besides its documents."""

from __future__ import annotations

from typing import Final

from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast._shared.documents import connections, schema
from holdfast._shared.documents.store import BRIDGE_KEY, SCHEMA_KEY, schema_in, version_in
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import HoldfastError, InvalidError

FIRST_BYTE: Final = 0xFF
"""The first byte of all these keys."""


def is_reserved(key: bytes) -> bool:
    return key == SCHEMA_KEY or key.startswith(DELETED_PREFIX)


def check_value(key: bytes, value: bytes | None, ttl_ms: int) -> None:
    """Raises INVALID unless a reserved key may have this value. None is a value that its shard computes.

    Raises BUSY while a large schema is being compiled.
    """
    device = key.removeprefix(DELETED_PREFIX)
    if value is None:
        raise _refusal("and cannot be computed")
    if key == SCHEMA_KEY:
        _check_schema(value)
    elif key == BRIDGE_KEY:
        if len(value) < connections.RUN.size or not ttl_ms:
            raise _refusal("and only an MQTT bridge writes it")
    elif not device or device[0] == FIRST_BYTE:
        if value:
            raise _refusal("and has no value")
    elif not version_in(value):
        raise _refusal("and holds the version of a deleted device")


def _check_schema(value: bytes) -> None:
    advice = "Set the schema with `holdfast device schema -n NAMESPACE --file`"
    text = schema_in(value)
    if text.encode() != value:
        raise _refusal(f"and holds a JSON Schema of up to 64 KiB in UTF-8. {advice}")
    try:
        schema.check_loaded(text)
    except InvalidError as fault:
        raise _refusal(f"and holds a JSON Schema ({fault.message}). {advice}") from None


def _refusal(rule: str) -> HoldfastError:
    return invalid("value", f"this key is reserved for devices, {rule}")
