"""Checks the fields of an operation against their bounds.

Invariant: a returned value is within its bounds. Otherwise a DecodeError names the field and the bound.
encoding/operations.py knows which fields an operation has; limits.py has the numbers.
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
    """The bytes are not a valid operation. `field` is a dotted path from Operation, '' for the whole.

    reason: INVALID; or CROSS_SHARD if the operation would be valid in another namespace, because then its
        sender uses an outdated map.
    """

    def __init__(self, field: str, message: str, reason: Reason = Reason.INVALID) -> None:
        super().__init__(f"{field}: {message}" if field else message)
        self.field = field
        self.message = message
        self.reason = reason


def key_problem(field: str, key: bytes) -> DecodeError:
    """The error for a key that is absent or too long."""
    if not key:
        return DecodeError(field, "is required")
    return DecodeError(field, f"may have up to {limits.KEY_BYTES_MAX} bytes, but has {len(key)}")


def checked_ttl(field: str, ttl_ms: int) -> int:
    """Returns a time to live that is 0 or within its bounds."""
    if ttl_ms and not limits.TTL_MS_MIN <= ttl_ms <= limits.TTL_MS_MAX:
        raise DecodeError(
            field,
            f"must be {limits.TTL_MS_MIN}..{limits.TTL_MS_MAX} ms, or 0 (does not expire); it is {ttl_ms}",
        )
    return ttl_ms


def checked_value(field: str, value: bytes) -> bytes:
    """Returns a value that is within its bound."""
    if len(value) > limits.VALUE_BYTES_MAX:
        raise DecodeError(field, f"may have up to {limits.VALUE_BYTES_MAX} bytes, but has {len(value)}")
    return value


def checked_level(prefix: str, level: int, bound_ms: int, or_linearizable: bool) -> tuple[int, int, bool]:
    """Returns level, bound and fallback of a read. An absent level is LINEARIZABLE."""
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
    """Refuses a message with unknown fields."""
    fields = UnknownFieldSet(message)
    if len(fields):
        numbers = sorted({fields[i].field_number for i in range(len(fields))})
        raise DecodeError(field, f"has unknown fields: {', '.join(map(str, numbers))}")
