"""Decodes GetMany and PutMany as columns.

Each check covers a whole column in one call, so an item costs far less than a message of its own.
"""

from __future__ import annotations

import zlib

from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.bounds import (
    DecodeError,
    check_known,
    checked_level,
    checked_ttl,
    checked_value,
    key_error,
)
from holdfast_node.cache.op import GET_MANY, INT64_MAX, PUT_MANY, Columns, Op


def decode_get_many(sequence: int, message: pb.Operation, _: bytes, units: Units | None) -> Op:
    """Decodes a GetMany operation. Raises DecodeError if it is invalid."""
    part = message.get_many
    places, get = _places("get_many", message, part, units), part.get
    check_known("get_many.get", get)
    level, bound_ms, or_linearizable = checked_level(
        "get_many.get.", get.level, get.bound_ms, get.or_linearizable
    )
    return Op(
        sequence,
        GET_MANY,
        b"",
        level=level,
        bound_ms=bound_ms,
        or_linearizable=or_linearizable,
        many=Columns(places),
    )


def decode_put_many(sequence: int, message: pb.Operation, _: bytes, units: Units | None) -> Op:
    """Decodes a PutMany operation. Raises DecodeError if it is invalid."""
    part = message.put_many
    places = _places("put_many", message, part, units)
    values, sequences, not_afters, ttls = (
        part.values[:],
        part.sequences[:],
        part.not_after_ms[:],
        part.ttl_ms[:],
    )
    if not len(places) == len(values) == len(sequences) == len(not_afters) == len(ttls or places):
        raise DecodeError("put_many", f"needs {len(places)} rows in every column, one for each key")
    checked_value("put_many.values", max(values, key=len))
    for field, numbers in (("sequences", sequences), ("not_after_ms", not_afters)):
        if 0 in numbers or (latest := max(numbers)) > INT64_MAX:
            raise DecodeError(f"put_many.{field}", "must be at least 1 and below 2^63")
    for ttl_ms in ttls and dict.fromkeys(ttls):
        checked_ttl("put_many.ttl_ms", ttl_ms)
    checks = list(map(zlib.crc32, values, map(zlib.crc32, places), strict=False))
    return Op(
        sequence, PUT_MANY, b"", latest, many=Columns(places, sequences, not_afters, checks, values, ttls)
    )


def _places(
    name: str, message: pb.Operation, part: pb.GetMany | pb.PutMany, units: Units | None
) -> list[bytes]:
    if message.key or message.not_after_ms:
        raise DecodeError("key" if message.key else "not_after_ms", f"must be absent with {name}")
    check_known(name, part)
    column = part.keys
    if not 0 < len(column) <= limits.ENTRY_KEYS_MAX:
        raise DecodeError(f"{name}.keys", f"must be 1 to {limits.ENTRY_KEYS_MAX}, not {len(column)}")
    keys = column[:]
    worst = max(keys, key=len) if all(keys) else b""
    if not 0 < len(worst) <= limits.KEY_BYTES_MAX:
        raise key_error(f"{name}.keys", worst)
    return keys if units is None else list(map(units.placed, keys))
