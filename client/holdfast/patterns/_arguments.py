"""Checks the arguments that the patterns share. Everything here raises InvalidError."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta
from uuid import UUID

from holdfast._shared.protocol.argument_types import invalid, octets, real, whole, wrong_type
from holdfast._shared.protocol.arguments import TTL_MS_MAX, TTL_MS_MIN
from holdfast.keys import KEY_BYTES_MAX

Seconds = float | timedelta
Key = str | bytes | int | UUID
SUFFIX_BYTES = 24  # reserved at the end of a key for the name of a lease, a permit or a limit


def duration_ms(given: Seconds, field: str, least: int = TTL_MS_MIN, *, or_zero: bool = False) -> int:
    ms = 1000 * (given.total_seconds() if isinstance(given, timedelta) else real(given, field))
    most = TTL_MS_MAX // 4  # so that two durations plus jitter still make a valid time to live
    if not (least <= ms <= most or (or_zero and not ms)):
        raise invalid(
            field, f"must be {'0, or ' * or_zero}{least / 1000:g} to {most // 1000} seconds, not {given}"
        )
    return round(ms)


def count(given: int, field: str, most: int) -> int:
    if not 1 <= whole(given, field) <= most:
        raise invalid(field, f"must be 1 to {most}, not {given}")
    return int(given)


def listed[T](keys: Iterable[T]) -> list[T]:
    if isinstance(keys, str | bytes) or not isinstance(keys, Iterable):
        raise wrong_type("keys", "a list of keys", keys, "[key]")
    return list(keys)


def name_of(given: str | bytes, field: str) -> bytes:
    if not octets(given, field):
        raise invalid(field, "must not be empty")
    return full_key(b"", given, field)


def key_bytes(key: object, field: str = "key") -> bytes:
    if isinstance(key, bool) or not isinstance(key, Key):
        raise wrong_type(field, "str, bytes, int or UUID", key)
    return str(key).encode() if isinstance(key, int | UUID) else octets(key, field)


def full_key(prefix: bytes, key: object, field: str = "key") -> bytes:
    encoded = prefix + key_bytes(key, field)
    if len(encoded) > KEY_BYTES_MAX - SUFFIX_BYTES:
        raise invalid(
            field, f"may have {KEY_BYTES_MAX - SUFFIX_BYTES} bytes with its prefix, not {len(encoded)}"
        )
    return encoded
