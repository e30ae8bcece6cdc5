"""Checks the fields of an operation against their bounds.

A check either returns a valid value, or raises a DecodeError that names the field and the bound.
encoding/operations.py knows which fields an operation has, and limits.py defines the bounds.
"""

from __future__ import annotations

from google.protobuf.message import Message
from google.protobuf.unknown_fields import UnknownFieldSet
from holdfast.errors import Reason
from holdfast.types import Level

from holdfast_node import limits

# Plain integers save the look-up of an enum member on every read.
LINEARIZABLE, _BOUNDED, _ANY = int(Level.LINEARIZABLE), int(Level.BOUNDED), int(Level.ANY)


class DecodeError(ValueError):
    """Raised when bytes are not a valid operation.

    Attributes:
        field: The dotted path of the invalid field within Operation, or '' for the whole operation.
        reason: Usually INVALID. It is CROSS_SHARD if the operation would be valid in another namespace,
            because its sender then has an outdated map.
    """

    def __init__(self, field: str, message: str, reason: Reason = Reason.INVALID) -> None:
        super().__init__(f"{field}: {message}" if field else message)
        self.field = field
        self.message = message
        self.reason = reason


def key_error(field: str, key: bytes) -> DecodeError:
    """Returns the error for a key that is missing or too long."""
    if not key:
        return DecodeError(field, "is required")
    return DecodeError(field, f"may have up to {limits.KEY_BYTES_MAX} bytes, but has {len(key)}")


def checked_ttl(field: str, ttl_ms: int) -> int:
    """Returns the TTL, or raises DecodeError if it is neither 0 nor within its bounds."""
    if ttl_ms and not limits.TTL_MS_MIN <= ttl_ms <= limits.TTL_MS_MAX:
        raise DecodeError(
            field,
            f"must be {limits.TTL_MS_MIN}..{limits.TTL_MS_MAX} ms, or 0 (does not expire); it is {ttl_ms}",
        )
    return ttl_ms


def checked_value(field: str, value: bytes) -> bytes:
    """Returns the value, or raises DecodeError if it is too large."""
    if len(value) > limits.VALUE_BYTES_MAX:
        raise DecodeError(field, f"may have up to {limits.VALUE_BYTES_MAX} bytes, but has {len(value)}")
    return value


def checked_level(prefix: str, level: int, bound_ms: int, or_linearizable: bool) -> tuple[int, int, bool]:
    """Validates and returns a read's level, bound and fallback. The default level is LINEARIZABLE."""
    if not 0 <= level <= _ANY:
        raise DecodeError(prefix + "level", f"{level} is not a level")
    if level == _BOUNDED:
        if not 1 <= bound_ms <= limits.BOUND_MS_MAX:
            raise DecodeError(
                prefix + "bound_ms", f"must be 1..{limits.BOUND_MS_MAX} with BOUNDED; it is {bound_ms}"
            )
    elif bound_ms or or_linearizable:
        raise DecodeError(
            prefix + ("bound_ms" if bound_ms else "or_linearizable"), "is for BOUNDED reads only"
        )
    return level or LINEARIZABLE, bound_ms, or_linearizable


def check_known(field: str, message: Message) -> None:
    """Raises DecodeError if the message has unknown fields."""
    fields = UnknownFieldSet(message)
    if len(fields):
        numbers = sorted({fields[i].field_number for i in range(len(fields))})
        raise DecodeError(field, f"has unknown fields: {', '.join(map(str, numbers))}")
