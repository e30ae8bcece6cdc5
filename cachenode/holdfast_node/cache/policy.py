"""The policy of a shard: how large it may grow, and what happens then.

The policy is a part of the state: an entry changes it and snapshots contain it, so that all replicas evict
the same keys.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from typing import Final, NamedTuple

from holdfast_node.limits import (
    BUDGET_BYTES_DEFAULT,
    HISTORY_BYTES_DEFAULT,
    HISTORY_EVENTS_DEFAULT,
    HISTORY_EVENTS_MAX,
)


class Eviction(IntEnum):
    """What happens when a write does not fit the budget. The numbers are those of command.proto."""

    CLOCK = 1
    """Keys that were not used recently are evicted."""
    NOEVICT = 2
    """The write is refused."""

    @property
    def evicts(self) -> bool:
        """Whether keys are evicted to make room."""
        return self is Eviction.CLOCK


class Size(NamedTuple):
    """An amount in each of the two units in which a namespace can be limited."""

    bytes: int = 0
    keys: int = 0


NO_SIZE: Final = Size()
BYTES, KEYS = UNITS = range(2)
"""Positions in a Size."""
LIMIT_FIELDS: Final = ("limits.bytes", "limits.keys")
"""By unit: the field that a refusal names."""


class Policy(NamedTuple):
    """Bounds of one shard's state.

    Attributes:
        budget_bytes: for its keys, counted as len(key) + len(value) + 64.
        eviction: what happens to a write that does not fit.
        history_events, history_bytes: bounds of the events kept for watchers. The oldest are dropped first.
        limit: for all shards of the namespace together; 0: none.
        slice: this shard's part of each limit that is set (slices/). The budget is not above it.
        epoch: of the metadata from which `eviction` is. A policy of an earlier epoch cannot replace it.
    """

    budget_bytes: int = BUDGET_BYTES_DEFAULT
    eviction: Eviction = Eviction.CLOCK
    history_events: int = HISTORY_EVENTS_DEFAULT
    history_bytes: int = HISTORY_BYTES_DEFAULT
    limit: Size = NO_SIZE
    slice: Size = NO_SIZE
    epoch: int = 0

    def with_slice(self, sizes: Iterable[int], budget_bytes: int) -> Policy:
        """The policy with a slice of these sizes, within the limits, and this budget, within the slice."""
        granted = Size(*map(min, sizes, self.limit))
        if self.limit.bytes:
            return self._replace(slice=granted, budget_bytes=max(1, min(budget_bytes, granted.bytes)))
        return self._replace(slice=granted)

    def refusal_text(self, unit: int, used: int) -> str:
        """Why a namespace that never evicts refuses a write. used: by all its shards."""
        name = Size._fields[unit]
        return (
            f"the namespace holds {used} {name} and its limit is {self.limit[unit]} {name}, so the write does"
            " not fit. Try again when keys were deleted or have expired, or raise the limit with"
            f" `holdfast namespace set --max-{name}`"
        )

    def problem(self) -> str:
        """Why the policy is invalid; '' if it is valid."""
        if not 1 <= self.budget_bytes < 2**63:
            return f"budget_bytes is {self.budget_bytes}; it must be at least 1"
        if not 0 <= self.history_events <= HISTORY_EVENTS_MAX:
            return f"history_events is {self.history_events}; it must be 0..{HISTORY_EVENTS_MAX}"
        if not 0 <= self.history_bytes < 2**63:
            return f"history_bytes is {self.history_bytes}; it must be at least 0"
        return ""
