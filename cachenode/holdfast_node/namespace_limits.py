"""The limits that an operator sets for a namespace, and their protobuf form.

Invariant: a namespace without limits has no message for them, so its bytes are those of earlier releases.
How a limit is divided among shards or nodes: placement/policies/shares.py.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from holdfast.v1.types_pb2 import NamespaceLimits


class Limits(NamedTuple):
    """What a namespace may use in the whole cluster; see NamespaceLimits in types.proto. 0: no limit."""

    bytes: int = 0
    keys: int = 0
    operations_per_s: int = 0
    bytes_per_s: int = 0
    watches: int = 0


LimitChanges = Mapping[str, int]
"""By the name of a limit. 0 removes it."""

NO_LIMITS: Final = Limits()
LIMITS_MIN: Final = Limits(bytes=1024, keys=1, operations_per_s=1, bytes_per_s=1024, watches=1)
LIMIT_MAX: Final = 1 << 60


def limits_message(limits: Limits) -> NamespaceLimits | None:
    """The limits that are set; None: there is none."""
    present = {name: value for name, value in limits._asdict().items() if value}
    return NamespaceLimits(**present) if present else None


def present_limits(message: NamespaceLimits) -> dict[str, int]:
    """The fields that a message has, also those that are 0."""
    return {field.name: value for field, value in message.ListFields()}


def read_limits(message: NamespaceLimits) -> Limits:
    return Limits(**present_limits(message))
