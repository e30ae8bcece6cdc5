"""What the memory of its nodes allows a shard. process/memory_keeper.py decides it."""

from __future__ import annotations

from typing import NamedTuple

from holdfast.errors import HoldfastError, Reason, error

from holdfast_node.cache.policy import NO_SIZE, Policy, Size
from holdfast_node.cache.results import OpResult

RETRY_AFTER_MS = 5000
"""About the time in which the planner moves a replica away."""


class MemoryBound(NamedTuple):
    """Bounds that hold besides those of the namespace.

    Attributes:
        budget_bytes, history_bytes: as in Policy; None: no bound.
        is_paused: writes wait, because a node has no memory for more entries until it has taken a snapshot.
        why: the budget is bounded, for callers.
        queue_bytes: for each queue of changes; None: no bound.
    """

    budget_bytes: int | None = None
    history_bytes: int | None = None
    is_paused: bool = False
    why: str = ""
    queue_bytes: int | None = None

    def refusal(self) -> HoldfastError:
        """For writes that do not fit the bounded budget."""
        return error(Reason.OUT_OF_SPACE, self.why, retry_after_ms=RETRY_AFTER_MS)

    def explained(self, refusal: OpResult) -> OpResult:
        """The refusal with its true cause: the state knows only its budget."""
        if refusal.error == Reason.OUT_OF_SPACE and not refusal.field:  # a field names a namespace's limit
            return refusal._replace(message=self.why, retry_after_ms=RETRY_AFTER_MS)
        return refusal


UNBOUNDED = MemoryBound()


def wanted_policy(policy: Policy, bound: MemoryBound, sizes: Size) -> Policy:
    """What a shard's state should have: its namespace's policy, within the bound and with this slice."""
    if bound.budget_bytes and bound.budget_bytes < policy.budget_bytes:
        policy = policy._replace(budget_bytes=bound.budget_bytes)
    if bound.history_bytes and bound.history_bytes < policy.history_bytes:
        policy = policy._replace(history_bytes=bound.history_bytes)
    if policy.consumers or policy.queue_bytes_max:
        policy = policy._replace(queue_bytes_max=(bound.queue_bytes or 0) if policy.consumers else 0)
    return policy if policy.limit == NO_SIZE else policy.with_slice(sizes, policy.budget_bytes)
