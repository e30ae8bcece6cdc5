"""A fast path for the most frequent write: overwriting a value within a session.

`overwrites` does exactly what the general path does (State._apply_once with operations.write), for a put or a
compare-and-set of a key that exists without a deadline. The write may have a revision as its condition and
in its value, but no other option.

All other operations of the run go to the general path, in their order. The function accesses
the internals of buckets, history and sessions directly, because the calls between them cost more than the
work itself (docs/reference/benchmarks.md).

tests/property/test_overwrite.py checks that both paths give the same results.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence

from holdfast._shared.revised import ending_with

from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.keyspace.bucket import HEADER
from holdfast_node.cache.keyspace.eviction import RECENCY_MAX
from holdfast_node.cache.keyspace.history import PUT as PUT_EVENT
from holdfast_node.cache.keyspace.keyspace import Keyspace
from holdfast_node.cache.op import COMPARE_AND_SET, LEVEL_AT, NO_REVISION, PUT, Op
from holdfast_node.cache.results import OpResult, success
from holdfast_node.cache.sessions import Session, Sessions
from holdfast_node.limits import (
    EVENT_OVERHEAD_BYTES,
    NOT_AFTER_AHEAD_MS_MAX,
    REPEAT_RECORD_BYTES,
    REPEAT_TABLE_BYTES_MAX,
)

_OVERWRITING = (PUT, COMPARE_AND_SET)
_pack = HEADER.pack
_unpack = HEADER.unpack_from


def overwrites(
    space: Keyspace,
    sessions: Sessions,
    session: Session,
    ops: Sequence[Op | DecodeError],
    otherwise: Callable[[Op | DecodeError, Session], OpResult],
) -> list[OpResult]:
    """Applies a session's run of operations in order.

    `otherwise` applies those that are not plain overwrites.
    """
    if not space.allows_fast_paths:
        return [otherwise(op, session) for op in ops]
    stamp_ms = space.stamp_ms
    has_queues = bool(space.policy.consumers)
    latest = stamp_ms + NOT_AFTER_AHEAD_MS_MAX
    mark = session.mark
    buckets, history = space.buckets, space.history
    # Local names save an attribute look-up for each operation. No write replaces these objects within an
    # entry.
    starts, row = buckets._starts, buckets._buckets
    new_events, remember = space.new_events, history.events.append
    budget_bytes = space.policy.budget_bytes
    results: list[OpResult] = []
    answer = results.append
    for op in ops:
        if op.__class__ is not Op:
            answer(otherwise(op, session))
            continue
        # One slice costs less than ten look-ups of named fields.
        sequence, kind, key, not_after, check, value, ttl_ms, if_revision, presence, previous = op[:LEVEL_AT]
        if (
            kind in _OVERWRITING
            and not (ttl_ms or presence or previous or session.shared or (has_queues and op.meaning))
            and stamp_ms <= not_after <= latest
            and sequence >= mark
            and sequence not in session.applied
            and sessions.byte_count < REPEAT_TABLE_BYTES_MAX
        ):
            bucket = row[bisect_right(starts, key) - 1]
            old = bucket.records.get(key)
            if old is not None and not bucket.shared:
                recency, present, deadline_ms = _unpack(old)
                revision = space.revision + 1
                if kind != PUT and op.ends_with_revision:
                    value = ending_with(value, revision)
                record = _pack(recency + 1 if recency < RECENCY_MAX else RECENCY_MAX, revision, 0) + value
                growth = len(record) - len(old)
                holds = if_revision in (NO_REVISION, present)
                if holds and not deadline_ms and (growth <= 0 or buckets.byte_count + growth <= budget_bytes):
                    bucket.records[key] = record
                    if growth:
                        bucket.bytes += growth
                        buckets.byte_count += growth
                    space.revision = revision
                    count = EVENT_OVERHEAD_BYTES + len(key) + len(record) + len(old)
                    event = (PUT_EVENT, key, revision, record, old, count)
                    remember(event)
                    history.byte_count += count
                    if new_events is not None:
                        new_events.append(event)
                    session.applied[sequence] = (check, not_after, revision, None)
                    sessions.byte_count += REPEAT_RECORD_BYTES
                    sessions.record_count += 1
                    answer(success(revision))
                    continue
        answer(otherwise(op, session))
    return results
