"""Decides what follows a failed attempt: try again, where and when, or give up.

Invariant: trying again is always safe, because a write with an unknown outcome is only repeated with the same
(session, sequence), which the shard recognises. Whether the caller receives *refused* or *unknown* in the end
is decided by `session.py`: refused only if every attempt was refused.

`RetryBudget` limits the retries that add load to a busy cluster. Retries that repair the cause cost no
budget: following a leader hint, using a newer map entry, or waiting for a merge.

The functions are pure: time and randomness are arguments. See docs/design/client-session.md#retries.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

BACKOFF_MS_MIN: Final = 10.0
BACKOFF_MS_MAX: Final = 100.0  # much shorter than an election, so that the new leader is found soon after it
NEW_GROUP_WAIT_MS: Final = 20.0  # a group that was just created has a leader within tens of ms
FREE_REDIRECTS: Final = 3  # hints followed without a pause; after that two nodes may be naming each other
NO_QUORUM_PATIENCE_MS: Final = 2000.0  # longer than an election; after that the majority is really lost
DISK_FULL_PATIENCE_MS: Final = 1000.0  # a leader with a full disk first transfers its leadership
NAMESPACE_ATTEMPTS: Final = 2  # the map may be older than the namespace


class FailedAttempt(NamedTuple):
    """What is known about a failed attempt.

    Attributes:
        reason: as the node reported it. STOPPED also means that the connection broke.
        outcome: of this attempt.
        retry_after_ms: BUSY: how long the node asks to wait; 0: it does not say.
        has_hint: NOT_LEADER: it named another node that can be asked. WRONG_SHARD: a later group is known
            now.
        is_write: whether the operation can have an effect.
        has_untried: at least one replica has not been asked yet.
        redirects: hints followed in a row, including this one.
        is_new_group: the group was discovered a moment ago. Some replicas may not be ready, and not all may
            know the leader.
        is_merging: BUSY because the shard may be about to merge, not because of load.
        node_is_behind: CROSS_SHARD or WRONG_SHARD from a node that knows only an earlier group than the
            client.
    """

    reason: Reason
    outcome: Outcome | None
    retry_after_ms: int = 0
    has_hint: bool = False
    is_write: bool = False
    has_untried: bool = False
    redirects: int = 0
    is_new_group: bool = False
    is_merging: bool = False
    node_is_behind: bool = False


@dataclass(frozen=True, slots=True)
class RetrySameNode:
    """Try the same node again."""

    after_ms: float


@dataclass(frozen=True, slots=True)
class RetryOtherNode:
    """Try another node, or the one named by a hint."""

    after_ms: float


@dataclass(frozen=True, slots=True)
class RetryWithNewMap:
    """Fetch the shard map, then try again."""

    after_ms: float


@dataclass(frozen=True, slots=True)
class GiveUp:
    """Report the failure to the caller."""


Decision = RetrySameNode | RetryOtherNode | RetryWithNewMap | GiveUp

_FINAL = frozenset(
    {
        Reason.INVALID,
        Reason.UNAUTHENTICATED,
        Reason.PERMISSION_DENIED,
        Reason.CONDITION_FAILED,
        Reason.TOO_LATE,
        Reason.SEQUENCE_REUSED,
        Reason.PREVIOUS_NOT_KEPT,
        Reason.OUT_OF_SPACE,
        Reason.CROSS_SHARD,
        Reason.BAD_TOKEN,
        Reason.WRONG_TYPE,
        Reason.TOO_MANY_KEYS,
        Reason.COMPACTED,
    }
)


def is_final(reason: Reason) -> bool:
    """Whether this is the cluster's answer to the operation, so that another attempt would get the same."""
    return reason in _FINAL


class RetryBudget:
    """Limits retries to a share of the successful operations, so that they do not multiply an overload."""

    __slots__ = ("_capacity", "_left", "_per_success")

    def __init__(self, capacity: float = 1000.0, per_success: float = 0.2) -> None:
        self._capacity = capacity
        self._left = capacity
        self._per_success = per_success

    def succeeded(self, operations: int) -> None:
        """Adds budget for successful operations."""
        self._left = min(self._capacity, self._left + operations * self._per_success)

    def spend(self) -> bool:
        """Takes the budget of one retry. False: there is none left."""
        if self._left < 1:
            return False
        self._left -= 1
        return True

    def __repr__(self) -> str:
        return f"<RetryBudget {self._left:.0f} of {self._capacity:.0f}>"


def backoff_ms(attempt: int, jitter: float) -> float:
    """The pause after an attempt (1, 2, ...). It doubles each time; jitter in [0, 1) varies its upper
    half.
    """
    full = min(BACKOFF_MS_MAX, BACKOFF_MS_MIN * 2.0 ** min(attempt - 1, 10))
    return full * (0.5 + 0.5 * jitter)


def decide(
    failure: FailedAttempt,
    *,
    attempt: int,
    elapsed_ms: float,
    remaining_ms: float,
    jitter: float,
    budget: RetryBudget,
) -> Decision:
    """Decides what follows a failed attempt.

    Args:
        failure: what is known about it.
        attempt: the number of failed attempts, including this one.
        elapsed_ms: time since the operation was submitted.
        remaining_ms: time until its deadline. A retry that would start later is not made.
        jitter: a random number in [0, 1).
        budget: pays for retries that repeat the same load.
    """
    decision = _by_reason(failure, attempt, elapsed_ms, jitter, budget)
    if not isinstance(decision, GiveUp) and decision.after_ms >= remaining_ms:
        return GiveUp()
    return decision


def _by_reason(  # noqa: C901, PLR0912 - one case for each reason
    failure: FailedAttempt, attempt: int, elapsed_ms: float, jitter: float, budget: RetryBudget
) -> Decision:
    wait = backoff_ms(attempt, jitter)
    if failure.is_new_group:
        wait = min(wait, NEW_GROUP_WAIT_MS * (0.5 + 0.5 * jitter))
    next_replica = 0.0 if failure.is_new_group and failure.has_untried else wait
    redirect = 0.0 if failure.redirects <= FREE_REDIRECTS else wait
    decision: Decision = GiveUp()
    match failure.reason:
        case Reason.CROSS_SHARD if failure.node_is_behind:  # the node will learn of the later group
            decision = RetryOtherNode(wait)
        case reason if reason in _FINAL:
            pass
        case Reason.WRONG_SHARD:  # each hint names a later group, so following them ends
            decision = RetryOtherNode(0.0) if failure.has_hint else RetryWithNewMap(next_replica)
        case Reason.NOT_LEADER:
            decision = RetryOtherNode(redirect if failure.has_hint else next_replica)
        case Reason.STOPPED:
            decision = RetryOtherNode(0.0 if attempt <= FREE_REDIRECTS else wait)
        case Reason.LAGGING:  # if all replicas were asked, give them a moment to catch up
            decision = RetryOtherNode(0.0 if failure.has_untried else wait)
        case Reason.LEADERSHIP_LOST | Reason.DEADLINE:
            decision = RetryOtherNode(wait)
        case Reason.UNKNOWN_NAMESPACE if attempt <= NAMESPACE_ATTEMPTS:
            decision = RetryWithNewMap(wait)
        case Reason.NO_QUORUM if _has_patience(failure, elapsed_ms, NO_QUORUM_PATIENCE_MS):
            decision = RetryOtherNode(wait)
        case Reason.DISK_FULL if _has_patience(failure, elapsed_ms, DISK_FULL_PATIENCE_MS):
            decision = RetryOtherNode(wait)
        case Reason.BUSY if failure.is_merging:
            decision = RetrySameNode(failure.retry_after_ms * (1 + 0.5 * jitter) or wait)
        case Reason.BUSY if budget.spend():
            decision = RetrySameNode(max(wait, failure.retry_after_ms * (1 + 0.5 * jitter)))
        # A defect would repeat itself. A retry is only useful to resolve an unknown outcome.
        case Reason.INTERNAL if _is_unknown_write(failure) and budget.spend():
            decision = RetrySameNode(wait)
    return decision


def _has_patience(failure: FailedAttempt, elapsed_ms: float, patience_ms: float) -> bool:
    return elapsed_ms < patience_ms or _is_unknown_write(failure)


def _is_unknown_write(failure: FailedAttempt) -> bool:
    return failure.is_write and failure.outcome is Outcome.UNKNOWN


def connection_lost(why: str, sent: bool, is_write: bool) -> HoldfastError:
    """The failure of an attempt whose connection broke. Its outcome is unknown only for a write that was
    sent.
    """
    outcome = Outcome.UNKNOWN if sent and is_write else Outcome.REFUSED
    return error(Reason.STOPPED, f"connection lost: {why}", outcome=outcome)


def has_wrong_time(failure: HoldfastError) -> bool:
    """Whether a write was refused for its not_after: it has passed, or is too far ahead."""
    return failure.reason is Reason.TOO_LATE or (
        failure.reason is Reason.INVALID and failure.field == "not_after_ms"
    )
