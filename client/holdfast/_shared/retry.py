"""Decides for the SDK, the command line and nodes whether, where and when to retry a call.

`decide` is the table. `Policy` holds what differs between its callers. `Attempts` applies both to one call.

Invariants:

- A write with an unknown outcome is retried only if the policy declares that this is safe.
- A call is refused only if every attempt was refused.

`RetryBudget` limits the retries that add load to a busy cluster. Retries that repair the cause cost no
budget: following a leader hint, using a newer map entry, or waiting for a merge.

Everything here is pure: time and randomness are arguments. See docs/internals/clients.md#retries.
"""

from __future__ import annotations

import copy
import math
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from holdfast._shared.text import seconds_text
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

BACKOFF_MS_MIN: Final = 10.0
BACKOFF_MS_MAX: Final = 100.0  # much shorter than an election, so that the new leader is found soon after it
NEW_GROUP_WAIT_MS: Final = 20.0  # a group that was just created has a leader within tens of ms
FREE_REDIRECTS: Final = 3  # hints followed without a pause; after that two nodes may be naming each other
BUSY_MARGIN: Final = 0.1  # BUSY is not retried in this last share of a write's time: it might end as unknown
NAMESPACE_ATTEMPTS: Final = 2  # the map may be older than the namespace


@dataclass(frozen=True, slots=True, kw_only=True)
class Policy:
    """The retry settings that differ between callers. The defaults are for the SDK's operations.

    Each timeout limits how long one kind of failure is retried. Even with a timeout of 0, each node is tried
    once.

    Attributes:
        waits_out_busy: Whether a BUSY caused by overload is retried rather than returned. A node that
            forwards must not hold calls that an overloaded node has refused. A merge is always waited out.
        repeats_unknown: Whether a write may be retried after an attempt with an unknown outcome. This is safe
            if the shard recognises the write, or if applying it twice does no harm.
        no_quorum_timeout_ms: The timeout for NO_QUORUM. It is longer than an election, after which the
            majority is really lost.
        disk_full_timeout_ms: The timeout for DISK_FULL, which gives a leader with a full disk time to
            transfer its leadership.
        lagging_timeout_ms: The timeout for replicas that are behind.
        election_wait_ms: The timeout for nodes that know no leader.
        silence_timeout_ms: The timeout for nodes that do not answer, counted from the first such failure in
            a row. The call then fails with NO_QUORUM.
        pause_ms_max: The longest pause between two attempts, unless a node asks for more.
        always_pauses: Whether every retry starts with a pause. Callers need this if they have no deadline
            that would end a busy loop.
        busy_spread: The share by which a pause may exceed the time that BUSY names. Use 0 if the node gives
            each caller its own time.
    """

    waits_out_busy: bool = True
    repeats_unknown: bool = True
    no_quorum_timeout_ms: float = 2000.0
    disk_full_timeout_ms: float = 1000.0
    lagging_timeout_ms: float = math.inf
    election_wait_ms: float = math.inf
    silence_timeout_ms: float = math.inf
    pause_ms_max: float = BACKOFF_MS_MAX
    always_pauses: bool = False
    busy_spread: float = 0.5


MIRROR = "mirror"
"""The `field` of a LAGGING error when the whole mirror is behind, so no other replica can help."""
UNSTORED: Final = "cached"
"""The `field` of a BUSY for a `cached` write whose key has a change not yet in the database."""
EARLY: Final = "feature_level"
"""The `field` of a BUSY for a write that needs a higher feature level than its shard has."""
UPGRADE: Final = "upgrade"
"""The `field` of a BUSY for a call that needs groups before an upgrade is finalized."""
UPGRADE_WAIT_S: Final = 5.0
"""How long that is retried at most. It outlasts the finalizing, but an operator may take days to begin it."""
NOT_YET: Final = "not yet: "
"""The prefix of the reason for a change that its consumer has only postponed.

A caller keeps waiting for such a change.
"""

DEFAULT: Final = Policy()
PERSISTENT: Final = Policy(no_quorum_timeout_ms=math.inf, disk_full_timeout_ms=math.inf, always_pauses=True)
"""The policy for work that outlasts an outage, such as a watch."""
DEVICE: Final = replace(PERSISTENT, pause_ms_max=5000.0, busy_spread=0.0)
"""The policy for a device that stays in sync. It pauses longer, as a whole fleet fails together."""


class FailedAttempt(NamedTuple):
    """What is known about a failed attempt.

    Attributes:
        reason: The reason that the node reported. STOPPED can also mean that the connection broke.
        outcome: The outcome of this attempt.
        retry_after_ms: For BUSY, how long the node asks to wait, or 0 if it names no time.
        has_hint: For NOT_LEADER, whether the node named another node worth trying. For WRONG_SHARD, whether a
            later group is now known.
        is_write: Whether the operation can have an effect.
        has_untried: Whether at least one replica has not been tried yet.
        redirects: The number of hints followed in a row, including this one.
        is_new_group: Whether the group was discovered a moment ago. Some replicas may then not be ready, or
            not know the leader.
        is_changing: Whether a BUSY is due to an upcoming merge or feature level change, rather than to load.
        is_rate_limited: Whether a BUSY is due to a limit of the namespace. The node paces such retries, so
            they cost no budget.
        node_is_behind: Whether a CROSS_SHARD or WRONG_SHARD came from a node that knows only an earlier group
            than the client does.
        in_first_round: Whether at least one replica has never been tried during this call.
        lacks_replica: Whether the call was forwarded because no replica has a stream. The replicas may be
            restarting.
        silent_ms: For STOPPED or DEADLINE, the time since the first such failure in a row.
        stalled_ms: The part of the call's time that does not count against the policy's timeouts.
    """

    reason: Reason
    outcome: Outcome | None
    retry_after_ms: int = 0
    has_hint: bool = False
    is_write: bool = False
    has_untried: bool = False
    redirects: int = 0
    is_new_group: bool = False
    is_changing: bool = False
    node_is_behind: bool = False
    in_first_round: bool = False
    silent_ms: float = 0.0
    is_rate_limited: bool = False
    lacks_replica: bool = False
    stalled_ms: float = 0.0


@dataclass(frozen=True, slots=True)
class RetrySameNode:
    """The decision to try the same node again."""

    after_ms: float


@dataclass(frozen=True, slots=True)
class RetryOtherNode:
    """The decision to try another node, or the one named by a hint."""

    after_ms: float


@dataclass(frozen=True, slots=True)
class RetryWithNewMap:
    """The decision to fetch the shard map and then try again."""

    after_ms: float


@dataclass(frozen=True, slots=True)
class GiveUp:
    """The decision to report the failure to the caller."""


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
        Reason.UNKNOWN_CONSUMER,
        Reason.NOT_STORED,
        Reason.READ_ONLY,
    }
)

SILENCE = frozenset({Reason.STOPPED, Reason.DEADLINE})
# How much a transient failure tells the caller: the cause, a symptom, or only that no answer came.
_CAUSE, _SYMPTOM, _NO_ANSWER = 3, 2, 1
_INFORMATIVENESS = {
    Reason.NO_QUORUM: _CAUSE,
    Reason.DISK_FULL: _CAUSE,
    Reason.BUSY: _CAUSE,
    Reason.LAGGING: _CAUSE,
    Reason.NOT_LEADER: _SYMPTOM,
    Reason.LEADERSHIP_LOST: _SYMPTOM,
    Reason.WRONG_SHARD: _NO_ANSWER,
    Reason.STOPPED: _NO_ANSWER,
    Reason.DEADLINE: _NO_ANSWER,
}


def is_transient(reason: Reason) -> bool:
    """Returns whether the failure is transient, so that the same call may succeed later."""
    return reason in _INFORMATIVENESS


def is_redirect(reason: Reason) -> bool:
    """Returns whether the failure tells the caller to find another node or shard."""
    return reason in (Reason.NOT_LEADER, Reason.WRONG_SHARD)


def more_informative(earlier: HoldfastError | None, later: HoldfastError) -> HoldfastError:
    """Returns the more informative of a call's two failures, or the later one if they are equal.

    A definite answer to the operation always wins, unless the call was retried after it. A failure that
    leaves a write in doubt ranks as high as NOT_LEADER, which could not explain the unknown outcome.
    """
    if earlier is None or not is_transient(later.reason) or not is_transient(earlier.reason):
        return later
    return max(later, earlier, key=_informativeness)


def _informativeness(failure: HoldfastError) -> int:
    return max(
        _INFORMATIVENESS[failure.reason], _SYMPTOM if failure.outcome is Outcome.UNKNOWN else _NO_ANSWER
    )


def is_final(reason: Reason) -> bool:
    """Returns whether this is the cluster's definite answer, which another attempt would get too."""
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
        """Spends the budget for one retry. Returns False if there is none left."""
        if self._left < 1:
            return False
        self._left -= 1
        return True

    def __repr__(self) -> str:
        return f"<RetryBudget {self._left:.0f} of {self._capacity:.0f}>"


def backoff_ms(attempt: int, jitter: float, pause_ms_max: float = BACKOFF_MS_MAX) -> float:
    """Returns the pause after an attempt, counting attempts from 1.

    The pause doubles each time, and `jitter` in [0, 1) varies its upper half.
    """
    full = min(pause_ms_max, BACKOFF_MS_MIN * 2.0 ** min(attempt - 1, 10))
    return full * (0.5 + 0.5 * jitter)


def decide(
    failure: FailedAttempt,
    *,
    attempt: int,
    elapsed_ms: float,
    remaining_ms: float,
    jitter: float,
    budget: RetryBudget | None = None,
    policy: Policy = DEFAULT,
) -> Decision:
    """Decides what follows a failed attempt.

    Args:
        failure: What is known about the attempt.
        attempt: The number of failed attempts, including this one.
        elapsed_ms: The time since the operation was submitted.
        remaining_ms: The time until the deadline. No retry starts after it.
        jitter: A random number in [0, 1).
        budget: Pays for retries that repeat the same load. If it is None, they are free.
        policy: The caller's retry settings.
    """
    if _is_unknown_write(failure) and not policy.repeats_unknown:
        return GiveUp()
    if _has_timed_out(failure, elapsed_ms, policy):
        return GiveUp()
    decision = _by_reason(failure, attempt, jitter, budget, policy)
    if failure.reason is Reason.BUSY and failure.is_write and not failure.is_changing:
        remaining_ms = (1 - BUSY_MARGIN) * remaining_ms - BUSY_MARGIN * elapsed_ms
    if not isinstance(decision, GiveUp) and decision.after_ms >= remaining_ms:
        return GiveUp()
    return decision


def _has_timed_out(failure: FailedAttempt, elapsed_ms: float, policy: Policy) -> bool:
    if failure.in_first_round or _is_unknown_write(failure):  # another attempt may resolve the doubt
        return False
    elapsed_ms -= failure.stalled_ms
    match failure.reason:
        case Reason.NO_QUORUM:
            return elapsed_ms >= policy.no_quorum_timeout_ms and not failure.lacks_replica
        case Reason.DISK_FULL:
            return elapsed_ms >= policy.disk_full_timeout_ms
        case Reason.LAGGING:
            return elapsed_ms >= policy.lagging_timeout_ms
        case Reason.NOT_LEADER if not failure.has_hint or failure.redirects > FREE_REDIRECTS:
            return elapsed_ms >= policy.election_wait_ms
    return failure.reason in SILENCE and failure.silent_ms >= policy.silence_timeout_ms


def _by_reason(  # noqa: C901 - one case for each reason
    failure: FailedAttempt, attempt: int, jitter: float, budget: RetryBudget | None, policy: Policy
) -> Decision:
    wait = backoff_ms(attempt, jitter, policy.pause_ms_max)
    if failure.is_new_group:
        wait = min(wait, NEW_GROUP_WAIT_MS * (0.5 + 0.5 * jitter))
    at_once = wait if policy.always_pauses else 0.0
    requested_ms = failure.retry_after_ms * (1 + policy.busy_spread * jitter)
    next_replica = at_once if failure.is_new_group and failure.has_untried else wait
    redirect = at_once if failure.redirects <= FREE_REDIRECTS else wait
    decision: Decision = GiveUp()
    match failure.reason:
        case Reason.CROSS_SHARD if failure.node_is_behind:  # the node will learn of the later group
            decision = RetryOtherNode(wait)
        case Reason.WRONG_SHARD:  # each hint names a later group, so following them ends
            decision = RetryOtherNode(at_once) if failure.has_hint else RetryWithNewMap(next_replica)
        case Reason.NOT_LEADER:
            decision = RetryOtherNode(redirect if failure.has_hint else next_replica)
        case Reason.STOPPED:
            decision = RetryOtherNode(at_once if attempt <= FREE_REDIRECTS else wait)
        case Reason.LAGGING:  # if all replicas were asked, give them a moment to catch up
            decision = RetryOtherNode(at_once if failure.has_untried else wait)
        case Reason.LEADERSHIP_LOST | Reason.DEADLINE | Reason.NO_QUORUM | Reason.DISK_FULL:
            decision = RetryOtherNode(wait)
        case Reason.UNKNOWN_NAMESPACE if attempt <= NAMESPACE_ATTEMPTS:
            decision = RetryWithNewMap(wait)
        case Reason.BUSY if failure.is_changing:
            decision = RetrySameNode(requested_ms or wait)
        case Reason.BUSY if policy.waits_out_busy and (
            budget is None or failure.is_rate_limited or budget.spend()
        ):
            decision = RetrySameNode(max(wait, requested_ms))
        # A defect would repeat itself. A retry is only useful to resolve an unknown outcome.
        case Reason.INTERNAL if _is_unknown_write(failure) and (budget is None or budget.spend()):
            decision = RetrySameNode(wait)
    return decision


def _is_unknown_write(failure: FailedAttempt) -> bool:
    return failure.is_write and failure.outcome is Outcome.UNKNOWN


class Attempts:
    """The failed attempts of one call. Times are in seconds, on any one clock.

    Attributes:
        began: When the first attempt was made.
        count: The number of failed attempts.
        silences: How many attempts went to a node whose connection was then abandoned for its silence.
        in_doubt: Whether any attempt may have taken effect.
        last: The failure of the last attempt.
    """

    def __init__(
        self, policy: Policy, began: float, deadline: float, is_write: bool, budget: RetryBudget | None = None
    ) -> None:
        self.count = 0
        self.silences = 0
        self.in_doubt = False
        self._policy = policy
        self.began = began
        self._deadline = deadline
        self._is_write = is_write
        self._budget = budget
        self._redirects = 0
        self._in_first_round = True
        self._silent_since: float | None = None
        self._silent_ms = 0.0
        self._stalled_ms: float | None = None
        self.last: HoldfastError | None = None
        self._best_error: HoldfastError | None = None

    def failed(self, failure: HoldfastError, now: float, jitter: float, **circumstances: bool) -> Decision:
        """Records a failed attempt and decides what follows.

        `circumstances` holds the fields of `FailedAttempt` that only the caller knows, such as `has_hint` and
        `has_untried`.
        """
        before = self._best_error
        self.record(failure)
        if circumstances.get("has_hint"):  # a redirect that is followed does not explain what fails after it
            self._best_error = before
        self.count += 1
        if is_unstored(failure):  # a retry would carry the same outdated value
            return GiveUp()
        if failure.field == UPGRADE and now - self.began >= UPGRADE_WAIT_S:
            return GiveUp()
        self._redirects = self._redirects + 1 if circumstances.get("has_hint") else 0
        self._in_first_round &= circumstances.get("has_untried", False)
        if failure.reason not in SILENCE:
            self._silent_since = None
        elif self._silent_since is None:
            self._silent_since = now
        self._silent_ms = 0.0 if self._silent_since is None else 1000 * (now - self._silent_since)
        attempt = FailedAttempt(
            reason=failure.reason,
            outcome=failure.outcome,
            retry_after_ms=failure.retry_after_ms,
            is_write=self._is_write,
            redirects=self._redirects,
            in_first_round=self._in_first_round,
            silent_ms=self._silent_ms,
            is_rate_limited=is_rate_limited(failure),
            stalled_ms=self._stall_before(failure, now),
            **circumstances,
        )
        return decide(
            attempt,
            attempt=self.count,
            elapsed_ms=1000 * (now - self.began),
            remaining_ms=1000 * (self._deadline - now),
            jitter=jitter,
            budget=self._budget,
            policy=self._policy,
        )

    def _stall_before(self, failure: HoldfastError, now: float) -> float:
        """Returns the milliseconds that passed before the call's first NO_QUORUM or DISK_FULL.

        Nodes that wake from a stall need an election first, so the timeout must start only then.
        """
        waits_out_silence = self._policy.silence_timeout_ms == math.inf
        if failure.reason not in (Reason.NO_QUORUM, Reason.DISK_FULL) or not waits_out_silence:
            return 0.0
        if self._stalled_ms is None:
            self._stalled_ms = 1000 * (now - self.began)
        return self._stalled_ms

    def record(self, failure: HoldfastError) -> None:
        """Records a failure, such as an expired deadline, without deciding whether to retry."""
        self.last = failure = failure if self._is_write else failure.under(Outcome.REFUSED)
        self.in_doubt |= failure.outcome is Outcome.UNKNOWN
        self._best_error = more_informative(self._best_error, failure)

    def error(self) -> HoldfastError:
        """Returns the most informative failure, with an outcome that covers all attempts."""
        last = self.last
        assert last is not None, "an attempt has failed"
        best = more_informative(self._best_error, last)
        if best.outcome is None or (self.in_doubt and not self._policy.repeats_unknown):
            return last  # The last attempt took effect (PREVIOUS_NOT_KEPT), or is the only one that may have.
        if best.reason is not last.reason:
            best = copy.copy(best)  # several calls may have failed with the same object
            best.message += f" (last attempt: {last})"
            best.args = (best.message,)
        elif best.reason in SILENCE and self._silent_ms >= self._policy.silence_timeout_ms:
            best = error(Reason.NO_QUORUM, f"no replica answers (last attempt: {last})")
        return best.under(Outcome.UNKNOWN if self.in_doubt else Outcome.REFUSED)


def connection_lost(why: str, sent: bool, is_write: bool) -> HoldfastError:
    """Returns the error for an attempt whose connection broke.

    The outcome is unknown only for a write that was sent.
    """
    outcome = Outcome.UNKNOWN if sent and is_write else Outcome.REFUSED
    return error(Reason.STOPPED, f"connection lost: {why}", outcome=outcome)


def not_started(timeout_s: float) -> HoldfastError:
    """Returns the error for a watch that has not begun within its timeout."""
    message = f"no node could start the watch in {seconds_text(timeout_s)}: it needs every shard"
    return error(Reason.DEADLINE, message)


def is_rate_limited(failure: HoldfastError) -> bool:
    """Returns whether the namespace has hit its limit on operations, bytes per second or watches."""
    return failure.field in ("limits.operations_per_s", "limits.bytes_per_s", "limits.watches")


def is_unstored(failure: HoldfastError) -> bool:
    """Returns whether a `cached` write was refused because its key has a change not yet in the database."""
    return failure.field == UNSTORED and failure.reason is Reason.BUSY


def may_be_behind_token(failure: HoldfastError) -> bool:
    """Returns whether a SESSION read may have been refused because of an index or group in its token."""
    return failure.reason in (Reason.LAGGING, Reason.WRONG_SHARD)


def has_wrong_time(failure: HoldfastError) -> bool:
    """Returns whether a write was refused because its not_after has passed or is too far ahead."""
    return failure.reason is Reason.TOO_LATE or (
        failure.reason is Reason.INVALID and failure.field == "not_after_ms"
    )
