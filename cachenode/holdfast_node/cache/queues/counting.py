"""Keeps an increment from overwriting a row whose number the cache does not have.

The increment of an absent key continues from the key's write, if a queue still has that. Otherwise its change
is marked with the number at which it began, which the consumer compares with the row.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from holdfast._shared.retry import NOT_YET
from holdfast.errors import Reason
from msgspec.structs import replace

from holdfast_node.cache.keyspace.bucket import HEADER_BYTES
from holdfast_node.cache.op import CACHED, DELETE, GET, INCREMENT, REMOVAL, TOUCH, Op
from holdfast_node.cache.operations import integer_of
from holdfast_node.cache.queues.change_queue import ChangeQueue, QueuedKeyspace
from holdfast_node.cache.results import OpResult, QueuedChange
from holdfast_node.feature_levels import REFUSED_COUNTS_LEVEL

_NO_NUMBER: Final = OpResult(
    int(Reason.WRONG_TYPE),
    message="the key's value, which waits for a consumer, is not the decimal text of an int64",
)


class Count(NamedTuple):
    """The mark that a key is to have after a write. revision 0: that of the write."""

    queue: ChangeQueue
    key: bytes
    start: int
    revision: int = 0


def is_plain(space: QueuedKeyspace, key: bytes) -> bool:
    """Whether an increment of the key needs nothing of this module."""
    record = space.live(key)
    for queue in space.storing(key):
        if record is None or queue.doubts(key, record) or queue.marks.get(key) or queue.refused.get(key):
            return False
    return True


def prepared(space: QueuedKeyspace, op: Op, steps: tuple[Op, ...]) -> tuple[Op, list[Count]] | OpResult:
    """The write to apply in place of `op`, and its marks; or a refusal. steps: those that it will take."""
    changed, counts = list(steps), []
    for at, record in _first_increments(space, steps):
        step = steps[at]
        assert step.sum is not None, "the decoder gives every Increment a sum"
        pending = {queue: queue.change_of(step.key) for queue in space.storing(step.key)}
        values = [each.value for each in pending.values() if each and each.value is not None]
        value = record[HEADER_BYTES:] if record else next(iter(values), None)
        if (start := step.sum.initial if value is None else integer_of(value)) is None:
            return (op, []) if record else _NO_NUMBER  # the increment itself refuses such a record
        changed[at] = replace(step, sum=step.sum._replace(initial=start))
        if any(later.key == step.key and later.kind not in (INCREMENT, GET, TOUCH) for later in steps[at:]):
            continue
        for queue, change in pending.items():
            if change and change.marks and change.marks[2]:
                counts.append(Count(queue, step.key, *change.marks[1:3]))
                continue
            if change:
                is_doubtful = _is_doubtful(queue, change, space.level)
            else:
                is_doubtful = record is None or queue.doubts(step.key, record)
            if is_doubtful:
                counts.append(Count(queue, step.key, start))
    if op.txn is None or not steps:
        return changed[0] if changed else op, counts
    taken = tuple(changed)
    txn = op.txn._replace(then=taken) if steps is op.txn.then else op.txn._replace(otherwise=taken)
    return replace(op, txn=txn), counts


def _is_doubtful(queue: ChangeQueue, change: QueuedChange, level: int) -> bool:
    """The row lacks a refused change. It may be newer than a copied key, or a change before a recovery."""
    if level >= REFUSED_COUNTS_LEVEL and change.refusal and not change.refusal.startswith(NOT_YET):
        return True
    return change.copied or change.revision <= queue.first_revision_at(change.key)


def _first_increments(space: QueuedKeyspace, steps: tuple[Op, ...]) -> Iterator[tuple[int, bytes | None]]:
    """The steps that increment a key to which no earlier step gave its value, and the records they find."""
    decided, deleted, cached = set[bytes](), set[bytes](), set[bytes]()
    for at, step in enumerate(steps):
        key = step.key
        if step.meaning == CACHED:
            cached.add(key)
        elif step.kind == DELETE and step.meaning != REMOVAL:
            cached.discard(key)
            deleted.add(key)
        elif step.kind not in (GET, TOUCH):
            if step.kind == INCREMENT and key not in decided and key not in cached:
                yield at, None if key in deleted else space.buckets.get(key)
            decided.add(key)
