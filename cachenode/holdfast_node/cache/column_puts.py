"""Applies a PutMany column by column.

`apply` changes keys, history and session table a column at a time, at a third of the cost of one put after
the other. If a row meets a deadline, a retry or the budget, runs.py applies all rows one by one.

tests/property/test_short_writes.py checks that both ways give the same results, events, counts and digest.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Sequence
from itertools import repeat

from holdfast_node.cache.keyspace.bucket import HEADER, HEADER_BYTES, NO_DEADLINE, RECORD_OVERHEAD, Bucket
from holdfast_node.cache.keyspace.eviction import RECENCY_MAX, RECENCY_NEW
from holdfast_node.cache.keyspace.history import PUT as PUT_EVENT
from holdfast_node.cache.keyspace.keyspace import Keyspace
from holdfast_node.cache.op import PUT, Columns, Op
from holdfast_node.cache.results import ManyResults, OpResult, Successes
from holdfast_node.cache.sessions import Session, Sessions
from holdfast_node.limits import (
    EVENT_OVERHEAD_BYTES,
    NOT_AFTER_AHEAD_MS_MAX,
    REPEAT_RECORD_BYTES,
    REPEAT_TABLE_BYTES_MAX,
)

_pack, _new = HEADER.pack, tuple.__new__
_BEFORE_MANY = tuple(OpResult())[:-1]
RAISED = tuple(min(recency + 1, RECENCY_MAX) for recency in range(256))
"""The recency of a key that is written again, by its recency before."""


def as_one(results: Sequence[OpResult]) -> OpResult:
    """The result of a PutMany, from those of its rows."""
    if type(results) is Successes:
        return _new(OpResult, (*_BEFORE_MANY, _new(ManyResults, (results.revisions, (), (), ()))))
    revisions = [0 if result.error else result.revision for result in results]
    return OpResult(many=ManyResults(revisions, errors=tuple(result for result in results if result.error)))


def apply(space: Keyspace, sessions: Sessions, session: Session, puts: Columns) -> Successes | None:
    """None: nothing has changed, and the rows must be applied one by one."""
    keys, values = puts.keys, puts.values
    count = len(keys)
    if not puts.ttls and _is_timely(space, sessions, session, puts) and len(set(keys)) == count:
        buckets = space.buckets
        row = buckets._buckets
        homes = [row[at - 1] for at in map(bisect_right, repeat(buckets._starts), keys)]
        before = [home.records.get(key) for home, key in zip(homes, keys, strict=True)]
        revisions = range(space.revision + 1, space.revision + 1 + count)
        if before.count(None) == count:
            records = [
                _pack(RECENCY_NEW, revision, 0) + value
                for revision, value in zip(revisions, values, strict=True)
            ]
        elif space.deadlines.count and any(old and old[9:HEADER_BYTES] != NO_DEADLINE for old in before):
            records = []
        else:
            records = [
                _pack(RECENCY_NEW if old is None else RAISED[old[0]], revision, 0) + value
                for old, revision, value in zip(before, revisions, values, strict=True)
            ]
        if records:
            _write(space, homes, keys, records, before)
            _remember(space, keys, revisions, records, before)
            session.applied.update(
                zip(
                    puts.sequences,
                    zip(puts.checks, puts.not_afters, revisions, repeat(None)),
                    strict=True,
                )
            )
            sessions.byte_count += count * REPEAT_RECORD_BYTES
            sessions.record_count += count
            return Successes(revisions)
    return None


def as_operations(puts: Columns) -> list[Op]:
    """One for each row."""
    fields = zip(
        puts.sequences,
        repeat(PUT),
        puts.keys,
        puts.not_afters,
        puts.checks,
        puts.values,
        puts.ttls or repeat(0),
    )
    return [Op(*each) for each in fields]


def _is_timely(space: Keyspace, sessions: Sessions, session: Session, puts: Columns) -> bool:
    """Whether every put is new and in time, and has room even if all keys are new."""
    stamp_ms, count, sequences = space.stamp_ms, len(puts.keys), puts.sequences
    size = sum(map(len, puts.keys)) + sum(map(len, puts.values)) + count * (HEADER_BYTES + RECORD_OVERHEAD)
    return (
        space.allows_fast_paths
        and not session.shared
        and stamp_ms <= min(puts.not_afters)
        and max(puts.not_afters) <= stamp_ms + NOT_AFTER_AHEAD_MS_MAX
        and min(sequences) >= session.mark
        and len(set(sequences)) == count
        and session.applied.keys().isdisjoint(sequences)
        and sessions.byte_count + count * REPEAT_RECORD_BYTES < REPEAT_TABLE_BYTES_MAX
        and not space.over_budget(size, count)
    )


def _write(
    space: Keyspace,
    homes: list[Bucket],
    keys: Sequence[bytes],
    records: list[bytes],
    before: list[bytes | None],
) -> None:
    """Writes the records into their buckets and splits those that have become too large."""
    buckets, grown = space.buckets, 0
    for home, key, record, old in zip(homes, keys, records, before, strict=True):
        (home.writable() if home.shared else home.records)[key] = record
        if old is None:
            growth = len(key) + len(record) + RECORD_OVERHEAD
            if home.ordered is not None:
                insort(home.ordered, key)
        else:
            growth = len(record) - len(old)
        home.bytes += growth
        grown += growth
    buckets.byte_count += grown
    new = before.count(None)
    if new:
        buckets.key_count += new
        buckets.split_large(dict.fromkeys(homes))


def _remember(
    space: Keyspace, keys: Sequence[bytes], revisions: range, records: list[bytes], before: list[bytes | None]
) -> None:
    """Adds the events to the history."""
    counts = [
        EVENT_OVERHEAD_BYTES + len(key) + len(record) + (0 if old is None else len(old))
        for key, record, old in zip(keys, records, before, strict=True)
    ]
    events = list(zip(repeat(PUT_EVENT), keys, revisions, records, before, counts))
    space.revision = revisions[-1]
    space.history.events.extend(events)
    space.history.byte_count += sum(counts)
    if space.new_events is not None:
        space.new_events.extend(events)
