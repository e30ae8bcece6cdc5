"""The identities under which the gateway sends writes, and the errors that concern them.

Every write has an identity (session, sequence): the caller's request id, one made from its idempotency key,
or one from this node's own session. A shard applies each identity once, so a write can be retried after an
unknown outcome.
"""

from __future__ import annotations

import itertools

from holdfast._shared import retry, system
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

from holdfast_node import limits
from holdfast_node.cache.sessions import IDEMPOTENT, is_below_mark
from holdfast_node.requests.call import IDEMPOTENCY_KEY, Call, too_old


class OwnSession:
    """This node's session, for the operations of callers that bring no identity."""

    def __init__(self) -> None:
        self.id = system.random_bytes(limits.SESSION_ID_BYTES)
        self.sequences = itertools.count(1)
        self._under_way: dict[int, None] = {}  # ascending

    @property
    def answered_below(self) -> int:
        """The sequence number below which shards may forget this session's writes."""
        return next(iter(self._under_way), 0)

    def keep(self, sequence: int) -> None:
        """Makes shards remember the write until `release`. Keep sequences in ascending order."""
        self._under_way[sequence] = None

    def release(self, sequence: int) -> None:
        """Lets shards forget a write that will not be sent again."""
        self._under_way.pop(sequence, None)


def check_recent(call: Call, now: float) -> None:
    """Refuses a write if the record of an earlier attempt under its idempotency key may have expired."""
    if call.metadata is not None and call.metadata.may_be_old():
        raise too_old()
    if now > call.deadline:
        raise error(Reason.DEADLINE, "this attempt has run out of time: retry it")


def explained(failure: HoldfastError, session: bytes) -> HoldfastError:
    """Rewords a failure in terms of the caller's request ID or idempotency key.

    `session` is empty if the caller sent neither.
    """
    if session.startswith(IDEMPOTENT):
        return _under_idempotency_key(failure)
    return _under_request_id(failure) if session else failure


def _under_idempotency_key(failure: HoldfastError) -> HoldfastError:
    """Rewords a failure for a caller with an idempotency key, which knows no sequence or not_after."""
    if failure.reason is Reason.SEQUENCE_REUSED:
        message = f"{IDEMPOTENCY_KEY} was used for another write of this key: make a new one for each write"
        return error(failure.reason, message, outcome=failure.outcome, field=IDEMPOTENCY_KEY)
    if retry.has_wrong_time(failure):
        return error(
            Reason.DEADLINE, "the write reached its shard too late: retry it", outcome=failure.outcome
        )
    return failure


def _under_request_id(failure: HoldfastError) -> HoldfastError:
    """Rewords the failure of a write with a request ID, naming the rule that the caller broke."""
    doubt = "an earlier attempt under this request id may have taken effect"
    outcome: Outcome | None = Outcome.UNKNOWN
    field = failure.field
    if failure.reason is Reason.TOO_LATE:
        # The field tells a caller that has made no earlier call that it may retry under a new request id.
        field = "request_id.not_after_ms" if failure.outcome is Outcome.REFUSED else ""
        advice = f"{doubt}. not_after_ms is a time in ms since 1970, like header.stamp_ms"
    elif is_below_mark(failure.reason, failure.message):
        advice = f"{doubt}. answered_below must not pass a sequence that you still wait for"
    elif failure.reason is Reason.SEQUENCE_REUSED:
        advice = (
            "retry a write unchanged, and use one sequence number for each write and each row of a PutMany"
        )
        outcome = failure.outcome
    else:
        return failure
    return error(failure.reason, f"{failure.message}; {advice}", outcome=outcome, field=field)
