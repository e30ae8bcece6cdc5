"""Applies the plain puts of one run in one loop. This is step 5 of docs/design/puts.md.

The loop repeats what runs.py and operations.py do for a put that is new, in time, and needs no eviction. At
the first put that is not, the rest of the run takes the general path.

tests/property/test_short_writes.py checks that both paths give the same results, events, counts and digest.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from operator import itemgetter
from zlib import crc32

from holdfast_node import limits
from holdfast_node.cache import runs
from holdfast_node.cache.column_puts import RAISED
from holdfast_node.cache.content import Content
from holdfast_node.cache.encoding.commands import Run
from holdfast_node.cache.encoding.operations import idempotent_check
from holdfast_node.cache.encoding.plain import DATA_AT, NOT_AFTER_AT, Put, PutRun, op_of
from holdfast_node.cache.keyspace.bucket import HEADER, HEADER_BYTES, RECORD_OVERHEAD
from holdfast_node.cache.keyspace.eviction import RECENCY_NEW
from holdfast_node.cache.keyspace.history import PUT as PUT_EVENT
from holdfast_node.cache.results import OpResult, Successes, success
from holdfast_node.cache.sessions import IDEMPOTENT, Session, Sessions
from holdfast_node.feature_levels import IDEMPOTENCY_LEVEL
from holdfast_node.limits import EVENT_OVERHEAD_BYTES, REPEAT_RECORD_BYTES

_pack, _unpack = HEADER.pack, HEADER.unpack_from
_not_after_of = itemgetter(NOT_AFTER_AT)


def apply(space: Content, sessions: Sessions, run: PutRun) -> Sequence[OpResult]:
    """The result of each put."""
    session_id, answered_below, puts = run
    stamp_ms, first_revision = space.stamp_ms, space.revision + 1
    is_keyed = session_id.startswith(IDEMPOTENT) and space.level >= IDEMPOTENCY_LEVEL
    if is_keyed:
        latest_ms = stamp_ms + limits.IDEMPOTENCY_RECORD_MS
        session = sessions.open_idempotent(session_id, latest_ms, stamp_ms)
        table_bytes_max = limits.IDEMPOTENCY_TABLE_BYTES_MAX
    else:
        latest_ms = stamp_ms + limits.NOT_AFTER_AHEAD_MS_MAX
        until = max(map(_not_after_of, puts))
        session = sessions.open(session_id, answered_below, min(until, latest_ms), stamp_ms)
        table_bytes_max = limits.REPEAT_TABLE_BYTES_MAX
    count = 0
    has_room = sessions.byte_count + len(puts) * REPEAT_RECORD_BYTES <= table_bytes_max
    if has_room and space.allows_fast_paths and not space.queues:
        count = _put_while_usual(space, session, puts, latest_ms, is_keyed)
        sessions.record_count += count
        sessions.byte_count += count * REPEAT_RECORD_BYTES
    revisions = range(first_revision, first_revision + count)
    if count == len(puts):
        return Successes(revisions)
    rest = Run(session_id, answered_below, [put[DATA_AT] for put in puts[count:]])
    results = runs.apply(space, sessions, rest, list(map(op_of, puts[count:])))
    return [*map(success, revisions), *results] if count else results


def _put_while_usual(
    space: Content, session: Session, puts: list[Put], latest_ms: int, is_keyed: bool
) -> int:
    """Returns how many it has applied. latest_ms: the latest not_after that is accepted."""
    stamp_ms, revision, buckets, history = space.stamp_ms, space.revision, space.buckets, space.history
    applied = session.writable() if session.shared else session.applied
    for sequence, key, not_after, value, ttl_ms, data in puts:
        if sequence < session.mark or sequence in applied or not stamp_ms <= not_after <= latest_ms:
            break
        bucket = buckets._buckets[bisect_right(buckets._starts, key) - 1]
        old = bucket.records.get(key)
        size = HEADER_BYTES + len(value)
        if old is None:
            recency, deadline_ms, old_size = RECENCY_NEW, 0, 0
            growth = len(key) + size + RECORD_OVERHEAD
        else:
            recency, _, deadline_ms = _unpack(old)
            recency, old_size = RAISED[recency], len(old)
            growth = size - old_size
        if 0 < deadline_ms <= stamp_ms or (growth > 0 and space.over_budget(growth, old is None)):
            break
        revision += 1
        record = _pack(recency, revision, ttl_ms and stamp_ms + ttl_ms) + value
        if growth or ttl_ms or deadline_ms or bucket.shared:
            buckets.set(key, record)
        else:
            bucket.records[key] = record
        event_bytes = EVENT_OVERHEAD_BYTES + len(key) + size + old_size
        event = (PUT_EVENT, key, revision, record, old, event_bytes)
        history.events.append(event)
        history.byte_count += event_bytes
        if space.new_events is not None:
            space.new_events.append(event)
        if is_keyed:
            applied[sequence] = (idempotent_check(data, not_after), latest_ms, revision, None)
        else:
            applied[sequence] = (crc32(data), not_after, revision, None)
    count = revision - space.revision
    space.revision = revision
    return count
