"""What the memory of its nodes allows a shard. memory/keeper.py decides it."""

from __future__ import annotations

from typing import NamedTuple

from holdfast.errors import HoldfastError, Reason, error

from holdfast_node.cache.policy import Policy
from holdfast_node.cache.results import OpResult

RETRY_AFTER_MS = 5000
"""About the time in which the planner moves a replica away."""


class MemoryBound(NamedTuple):
    """Bounds that hold besides those of the namespace.

    Attributes:
        budget_bytes, history_bytes: as in Policy; None: no bound.
        is_paused: writes wait, because a node has no memory for more entries until it has taken a snapshot.
        why: the budget is bounded, for callers.
    """

    budget_bytes: int | None = None
    history_bytes: int | None = None
    is_paused: bool = False
    why: str = ""

    def applied_to(self, policy: Policy) -> Policy:
        """The policy within these bounds."""
        return policy._replace(
            budget_bytes=min(policy.budget_bytes, self.budget_bytes or policy.budget_bytes),
            history_bytes=min(policy.history_bytes, self.history_bytes or policy.history_bytes),
        )

    def refusal(self) -> HoldfastError:
        """For writes that do not fit the bounded budget."""
        return error(Reason.OUT_OF_SPACE, self.why, retry_after_ms=RETRY_AFTER_MS)

    def explained(self, result: OpResult) -> OpResult:
        """The result with the true cause of a refusal: the state knows only its budget."""
        if result.error == Reason.OUT_OF_SPACE and not result.field:  # a field names a limit of the namespace
            return result._replace(message=self.why, retry_after_ms=RETRY_AFTER_MS)
        if result.many is not None and result.many.errors:
            errors = tuple(map(self.explained, result.many.errors))
            return result._replace(many=result.many._replace(errors=errors))
        return result


UNBOUNDED = MemoryBound()
