"""Applies the writes of one run, each at most once: the records of its session recognise retried ones.

Entries of plain puts take short_puts.py instead. For the others, `_apply_in_order` has one loop for the puts
and compare-and-sets that succeed and need no eviction. It repeats what the general path does for them
(`_apply_once`, then operations.py), because the calls between those parts cost more than their work.

tests/property/test_short_writes.py checks that both paths give the same results, events, counts and digest.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from typing import TypeGuard

from holdfast._shared.cached_values import LOADING
from holdfast._shared.revised import ending_with
from holdfast.errors import Reason

from holdfast_node import limits
from holdfast_node.cache import column_puts, operations
from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.content import Content
from holdfast_node.cache.encoding.commands import Run
from holdfast_node.cache.encoding.operations import as_idempotent
from holdfast_node.cache.keyspace.bucket import HEADER, HEADER_BYTES, RECORD_OVERHEAD
from holdfast_node.cache.keyspace.eviction import RECENCY_NEW
from holdfast_node.cache.keyspace.history import PUT as PUT_EVENT
from holdfast_node.cache.mirror import steps as mirror_steps
from holdfast_node.cache.op import COMPARE_AND_SET, CONFIRM, LEVEL_AT, MIRROR_STEP, NO_REVISION, PUT, Op
from holdfast_node.cache.queues import consuming
from holdfast_node.cache.results import OpResult, Successes, success
from holdfast_node.cache.sessions import IDEMPOTENT, Session, Sessions, with_ttl_checks
from holdfast_node.feature_levels import IDEMPOTENCY_LEVEL
from holdfast_node.limits import EVENT_OVERHEAD_BYTES, REPEAT_RECORD_BYTES

BUSY_RETRY_MS = 1000
_pack, _unpack = HEADER.pack, HEADER.unpack_from

Writes = Sequence[Op | DecodeError]
General = Callable[[Content, Sessions, Session, Op | DecodeError], OpResult]


def apply(space: Content, sessions: Sessions, run: Run, ops: Writes) -> Sequence[OpResult]:
    """The result of each write. ops: the run's operations, decoded."""
    session_id, answered_below, _, author = run
    if author:
        first = len(space.history.events)
        results = apply(space, sessions, run._replace(author=""), ops)
        space.history.sign(first, (author, space.stamp_ms))
        return results
    if not session_id:
        return [_apply_without_session(space, op) for op in ops]
    if session_id.startswith(IDEMPOTENT) and space.level >= IDEMPOTENCY_LEVEL:
        return _apply_keyed(space, sessions, run, ops)
    until = 0
    for op in ops:
        if type(op) is Op and op.not_after > until:
            until = op.not_after
    # An operation with a later not_after is refused, so it must not prolong the session.
    latest = space.stamp_ms + limits.NOT_AFTER_AHEAD_MS_MAX
    session = sessions.open(session_id, answered_below, min(until, latest), space.stamp_ms)
    return _apply_in_order(space, sessions, session, ops, latest, limits.REPEAT_TABLE_BYTES_MAX, _apply_once)


def _apply_keyed(space: Content, sessions: Sessions, run: Run, ops: Writes) -> Sequence[OpResult]:
    """For writes with idempotency keys. Their records are kept for a fixed time, whatever their not_after."""
    stamp_ms = space.stamp_ms
    until = stamp_ms + limits.IDEMPOTENCY_RECORD_MS
    session = sessions.open_idempotent(run.session, until, stamp_ms)
    recorded = [
        as_idempotent(op, data, until) if _takes_key(op) and stamp_ms <= op.not_after <= until else op
        for op, data in zip(ops, run.operations, strict=True)
    ]
    bytes_max = limits.IDEMPOTENCY_TABLE_BYTES_MAX
    return _apply_in_order(space, sessions, session, recorded, until, bytes_max, _apply_idempotent)


def _takes_key(op: Op | DecodeError) -> TypeGuard[Op]:
    return type(op) is Op and op.many is None and op.feature is None


# ---- the short path ----


def _apply_in_order(  # noqa: C901, PLR0912 - calls would cost more than the work of a put
    space: Content, sessions: Sessions, session: Session, ops: Writes, latest_ms: int, table_bytes_max: int,
    general: General,
) -> Sequence[OpResult]:  # fmt: skip
    """latest_ms: the latest not_after that is accepted. general: applies a write that is not this case."""
    if not space.allows_fast_paths:
        return [general(space, sessions, session, op) for op in ops]
    stamp_ms, buckets, history = space.stamp_ms, space.buckets, space.history
    first_revision = space.revision + 1
    results: list[OpResult] | None = None  # None: all writes so far have taken the short path
    for op in ops:
        if type(op) is Op:
            head = op[:LEVEL_AT]  # one slice costs less than ten look-ups of named fields
            sequence, kind, key, not_after, check, value, ttl_ms, if_revision, presence, previous = head
            if (
                kind in (PUT, COMPARE_AND_SET)
                and not (presence or previous or session.shared)
                and not (space.queues and (op.meaning or value == LOADING))
                and stamp_ms <= not_after <= latest_ms
                and sequence >= session.mark
                and sequence not in session.applied
                and sessions.byte_count < table_bytes_max
            ):
                revision = space.revision + 1
                if kind != PUT and op.ends_with_revision:
                    value = ending_with(value, revision)
                bucket = buckets._buckets[bisect_right(buckets._starts, key) - 1]
                old = bucket.records.get(key)
                size = HEADER_BYTES + len(value)
                if old is None:
                    recency, present, deadline_ms, old_size = RECENCY_NEW, 0, 0, 0
                    growth = len(key) + size + RECORD_OVERHEAD
                else:
                    recency, present, deadline_ms = _unpack(old)
                    recency, old_size = column_puts.RAISED[recency], len(old)
                    growth = size - old_size
                if (
                    if_revision in (NO_REVISION, present)
                    and not 0 < deadline_ms <= stamp_ms
                    and (growth <= 0 or not space.over_budget(growth, old is None))
                ):
                    record = _pack(recency, revision, ttl_ms and stamp_ms + ttl_ms) + value
                    if growth or ttl_ms or deadline_ms or bucket.shared:
                        buckets.set(key, record)
                    else:
                        bucket.records[key] = record
                    space.revision = revision
                    event_bytes = EVENT_OVERHEAD_BYTES + len(key) + size + old_size
                    event = (PUT_EVENT, key, revision, record, old, event_bytes)
                    history.events.append(event)
                    history.byte_count += event_bytes
                    if space.new_events is not None:
                        space.new_events.append(event)
                    session.applied[sequence] = (check, not_after, revision, None)
                    sessions.byte_count += REPEAT_RECORD_BYTES
                    sessions.record_count += 1
                    if results is not None:
                        results.append(success(revision))
                    continue
        if results is None:
            results = list(map(success, range(first_revision, space.revision + 1)))
        results.append(general(space, sessions, session, op))
    return Successes(range(first_revision, space.revision + 1)) if results is None else results


# ---- the general path ----


def _apply_once(space: Content, sessions: Sessions, session: Session, op: Op | DecodeError) -> OpResult:
    """Applies a write of a session: a retried write gets its recorded result."""
    if isinstance(op, DecodeError) or op.kind == MIRROR_STEP:  # a step may be applied twice
        return _apply_without_session(space, op)
    stamp_ms = space.stamp_ms
    latest = stamp_ms + limits.NOT_AFTER_AHEAD_MS_MAX
    if op.many is not None:
        puts = with_ttl_checks(op.many) if space.level >= IDEMPOTENCY_LEVEL else op.many
        rows = column_puts.apply(space, sessions, session, puts) or _apply_in_order(
            space, sessions, session, column_puts.as_operations(puts), latest, limits.REPEAT_TABLE_BYTES_MAX,
            _apply_once,
        )  # fmt: skip
        return column_puts.as_one(rows)
    if not stamp_ms <= op.not_after <= latest:
        return _untimely(op, stamp_ms)
    if (recorded := session.answer(op, stamp_ms)) is not None:
        return recorded
    if sessions.is_full():
        message = "the shard's session table is full"
        return OpResult(int(Reason.BUSY), message=message, retry_after_ms=BUSY_RETRY_MS)
    result = _write(space, op)
    if not result.error:
        sessions.record(session, op, result)
    return result


def _apply_idempotent(space: Content, sessions: Sessions, session: Session, op: Op | DecodeError) -> OpResult:
    """As `_apply_once`, for a write that `_apply_keyed` has prepared."""
    if not _takes_key(op):
        return _apply_without_session(space, op)
    stamp_ms = space.stamp_ms
    if not stamp_ms <= op.not_after <= stamp_ms + limits.IDEMPOTENCY_RECORD_MS:
        return _untimely(op, stamp_ms)
    if (recorded := session.answer(op, stamp_ms)) is not None:
        return recorded
    if sessions.byte_count >= limits.IDEMPOTENCY_TABLE_BYTES_MAX:
        message = "the shard has no room for more idempotency keys: retry later, or send request ids"
        return OpResult(int(Reason.BUSY), message=message, retry_after_ms=BUSY_RETRY_MS)
    result = _write(space, op)
    if not result.error:
        sessions.record(session, op, result, is_idempotent=True)
    return result


def _apply_without_session(space: Content, op: Op | DecodeError) -> OpResult:
    if isinstance(op, DecodeError):
        return OpResult(int(op.reason), message=op.message, field=op.field)
    if op.many is not None:
        return OpResult(int(Reason.INVALID), message="needs a session", field="put_many")
    if not space.stamp_ms <= op.not_after <= space.stamp_ms + limits.NOT_AFTER_AHEAD_MS_MAX:
        return _untimely(op, space.stamp_ms)
    return _write(space, op)


def _write(space: Content, op: Op) -> OpResult:
    if op.feature is not None:
        return consuming.confirm(space, op) if op.kind == CONFIRM else mirror_steps.write(space, op)
    if space.is_read_only:
        return OpResult(int(Reason.READ_ONLY), message=space.policy.mirror.refusal_text())
    if op.meaning and space.mirrored.promoted_revision:
        mirror_steps.note_removals(space, op)
    return consuming.write(space, op) if space.queues else operations.write(space, op)


def _untimely(op: Op, stamp_ms: int) -> OpResult:
    if op.not_after < stamp_ms:
        late = stamp_ms - op.not_after
        return OpResult(int(Reason.TOO_LATE), message=f"the write arrived {late} ms after its not_after_ms")
    return OpResult(
        int(Reason.INVALID),
        message=f"must be at most {limits.NOT_AFTER_AHEAD_MS_MAX} ms after the group's clock, {stamp_ms}",
        field="not_after_ms",
    )
