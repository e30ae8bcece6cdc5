"""Applies a run of one session's writes, using the session's records to detect retries."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import repeat

from holdfast.errors import Reason
from msgspec.structs import replace

from holdfast_node import limits
from holdfast_node.cache import operations
from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.content import Content
from holdfast_node.cache.encoding.commands import Run
from holdfast_node.cache.encoding.operations import idempotent_check
from holdfast_node.cache.mirror import steps as mirror_steps
from holdfast_node.cache.op import CONFIRM, MIRROR_STEP, PUT, Columns, Op
from holdfast_node.cache.queues import consuming, counting
from holdfast_node.cache.results import ManyResults, OpResult
from holdfast_node.cache.sessions import IDEMPOTENT, Session, Sessions, with_ttl_checks
from holdfast_node.feature_levels import IDEMPOTENCY_LEVEL

BUSY_RETRY_MS = 1000

Writes = Sequence[Op | DecodeError]


def apply(space: Content, sessions: Sessions, run: Run, ops: Writes) -> Sequence[OpResult]:
    """Applies a run of one session's writes, decoded as `ops`, and returns their results."""
    session_id = run.session
    if run.author:
        first = len(space.history.events)
        results = apply(space, sessions, replace(run, author=""), ops)
        space.history.sign(first, (run.author, space.stamp_ms))
        return results
    if not session_id:
        return [_apply_without_session(space, op) for op in ops]
    if session_id.startswith(IDEMPOTENT) and space.level >= IDEMPOTENCY_LEVEL:
        # The records of idempotency keys are kept for a fixed time, whatever the not_after of their writes.
        until = space.stamp_ms + limits.IDEMPOTENCY_RECORD_MS
        session = sessions.open_idempotent(session_id, until, space.stamp_ms)
        return _apply_in_order(space, sessions, session, ops, run.operations)
    until = 0
    for op in ops:
        if type(op) is Op and op.not_after > until:
            until = op.not_after
    # An operation with a later not_after is refused, so it must not prolong the session.
    latest = space.stamp_ms + limits.NOT_AFTER_AHEAD_MS_MAX
    session = sessions.open(session_id, run.answered_below, min(until, latest), space.stamp_ms)
    return _apply_in_order(space, sessions, session, ops)


def _apply_in_order(
    space: Content, sessions: Sessions, session: Session, ops: Writes, keyed: Sequence[bytes] = ()
) -> list[OpResult]:
    """Applies the writes that are new and in time. A retried write gets its recorded result.

    If the writes have idempotency keys, `keyed` holds their bytes.
    """
    stamp_ms, is_keyed = space.stamp_ms, bool(keyed)
    latest_ms = stamp_ms + (limits.IDEMPOTENCY_RECORD_MS if is_keyed else limits.NOT_AFTER_AHEAD_MS_MAX)
    table_bytes_max = limits.IDEMPOTENCY_TABLE_BYTES_MAX if is_keyed else limits.REPEAT_TABLE_BYTES_MAX
    results: list[OpResult] = []
    for op in ops:
        if type(op) is not Op or ((op.feature or op.many) and (is_keyed or op.kind == MIRROR_STEP)):
            result = _apply_without_session(space, op)  # a mirror's step may be applied twice
        elif op.many is not None:
            result = _apply_columns(space, sessions, session, op.many)
        elif not stamp_ms <= op.not_after <= latest_ms:
            result = untimely(op, stamp_ms)
        else:
            check = idempotent_check(op, keyed[len(results)]) if is_keyed and not op.answer else op.check
            may_be_retry = op.sequence < session.mark or op.sequence in session.applied
            if may_be_retry and (recorded := session.retry_result(op, check, stamp_ms)):
                result = recorded
            elif sessions.byte_count >= table_bytes_max:
                result = _table_full(is_keyed=is_keyed)
            else:
                has_features = space.queues or space.is_read_only or op.feature or op.meaning
                result = _write(space, op) if has_features else operations.write(space, op)
                if not result.error:
                    recorded = replace(result, value=op.answer) if op.answer else result
                    sessions.record(session, op, check, recorded, latest_ms if is_keyed else 0)
        results.append(result)
    return results


def _apply_columns(space: Content, sessions: Sessions, session: Session, columns: Columns) -> OpResult:
    """Applies each item of a PutMany as a put with its own sequence number."""
    if space.level >= IDEMPOTENCY_LEVEL:
        columns = with_ttl_checks(columns)
    ttls = columns.ttls or repeat(0)
    puts = list(
        map(
            Op,
            columns.sequences,
            repeat(PUT),
            columns.keys,
            columns.not_afters,
            columns.checks,
            columns.values,
            ttls,
        )
    )
    results = _apply_in_order(space, sessions, session, puts)
    revisions = [0 if result.error else result.revision for result in results]
    errors = tuple([result for result in results if result.error])
    return OpResult(many=ManyResults(revisions, errors=errors))


def _apply_without_session(space: Content, op: Op | DecodeError) -> OpResult:
    if isinstance(op, DecodeError):
        return OpResult(int(op.reason), message=op.message, field=op.field)
    if op.many is not None:
        return OpResult(int(Reason.INVALID), message="needs a session", field="put_many")
    if not space.stamp_ms <= op.not_after <= space.stamp_ms + limits.NOT_AFTER_AHEAD_MS_MAX:
        return untimely(op, space.stamp_ms)
    return _write(space, op)


def _write(space: Content, op: Op) -> OpResult:
    if op.feature is not None:
        return consuming.confirm(space, op) if op.kind == CONFIRM else mirror_steps.write(space, op)
    if space.is_read_only:
        return OpResult(int(Reason.READ_ONLY), message=space.policy.mirror.refusal_text())
    if op.meaning and space.mirrored.promoted_revision:
        mirror_steps.record_removals(space, op)
    if op.sum and op.sum.settles and not counting.may_settle(space, op.key, op.sum.settles):
        return counting.NOT_COUNTING
    return consuming.write(space, op) if space.queues else operations.write(space, op)


def _table_full(*, is_keyed: bool) -> OpResult:
    message = "the shard's session table is full"
    if is_keyed:
        message = "the shard has no room for more idempotency keys: retry later, or send request ids"
    return OpResult(int(Reason.BUSY), message=message, retry_after_ms=BUSY_RETRY_MS)


def untimely(op: Op, stamp_ms: int) -> OpResult:
    """Returns the refusal of a write whose not_after has passed, or is too far ahead."""
    if op.not_after < stamp_ms:
        late = stamp_ms - op.not_after
        return OpResult(int(Reason.TOO_LATE), message=f"the write arrived {late} ms after its not_after_ms")
    return OpResult(
        int(Reason.INVALID),
        message=f"must be at most {limits.NOT_AFTER_AHEAD_MS_MAX} ms after the group's clock, {stamp_ms}",
        field="not_after_ms",
    )
