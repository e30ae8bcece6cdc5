"""The limits that an operator sets for a namespace, and their protobuf form.

A namespace without limits has no limits message, so it encodes to the same bytes as in earlier releases.
placement/policies/shares.py divides a limit among shards or nodes.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from holdfast.v1.types_pb2 import NamespaceLimits


class Limits(NamedTuple):
    """A namespace's cluster-wide limits, where 0 means unlimited. See NamespaceLimits in types.proto."""

    bytes: int = 0
    keys: int = 0
    operations_per_s: int = 0
    bytes_per_s: int = 0
    watches: int = 0


LimitChanges = Mapping[str, int]
"""New values by limit name, where 0 removes the limit."""

NO_LIMITS: Final = Limits()
LIMITS_MIN: Final = Limits(bytes=1024, keys=1, operations_per_s=1, bytes_per_s=1024, watches=1)
LIMIT_MAX: Final = 1 << 60


def limits_message(limits: Limits) -> NamespaceLimits | None:
    """Converts the limits to their protobuf form, or returns None if none is set."""
    present = {name: value for name, value in limits._asdict().items() if value}
    return NamespaceLimits(**present) if present else None


def present_limits(message: NamespaceLimits) -> dict[str, int]:
    """Returns the fields that are present in the message, including those set to 0."""
    return {field.name: value for field, value in message.ListFields()}


def read_limits(message: NamespaceLimits) -> Limits:
    return Limits(**present_limits(message))
