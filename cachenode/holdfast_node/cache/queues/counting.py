"""Keeps an increment from overwriting a database row whose value is not in the cache.

The increment of an absent key continues from the key's write, if a queue still has that. Otherwise its change
is marked with the number at which it began, which the consumer compares with the row.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from holdfast._shared.retry import NOT_YET
from holdfast.errors import Reason
from msgspec.structs import replace

from holdfast_node.cache.keyspace.record import HEADER_BYTES
from holdfast_node.cache.op import CACHED, DELETE, GET, INCREMENT, INT64_MAX, INT64_MIN, REMOVAL, TOUCH, Op
from holdfast_node.cache.operations import integer_of
from holdfast_node.cache.queues.change_queue import ChangeQueue, QueuedKeyspace
from holdfast_node.cache.queues.marks import Marks
from holdfast_node.cache.results import ANY_NUMBER, SAME_NUMBER, OpResult, QueuedChange
from holdfast_node.feature_levels import REFUSED_COUNTS_LEVEL, UNCACHED_ROWS_LEVEL

_NO_NUMBER: Final = OpResult(
    int(Reason.WRONG_TYPE),
    message="the key's value, which waits for a consumer, is not the decimal text of an int64",
)
NOT_COUNTING: Final = OpResult(
    int(Reason.CONDITION_FAILED), message="the key's queued change lacks this mark", field="increment.settles"
)


class Count(NamedTuple):
    """The counter or insert mark to set on a key's queued change after a write.

    A `revision` of 0 stands for the write's revision.
    """

    queue: ChangeQueue
    key: bytes
    start: int
    revision: int = 0
    premise: int = ANY_NUMBER


def is_plain(space: QueuedKeyspace, key: bytes) -> bool:
    """Returns whether the key can be incremented without comparing it with its database row."""
    record = space.live(key)
    for queue in space.storing(key):
        if (
            record is None
            or queue.row_may_differ(key, record)
            or queue.marks.get(key)
            or queue.refused.get(key)
        ):
            return False
    return True


def prepared(space: QueuedKeyspace, op: Op, steps: tuple[Op, ...]) -> tuple[Op, list[Count]] | OpResult:
    """Returns the write with its increments' initial values set, and their marks, or a refusal.

    `steps` are the steps that the write will execute.
    """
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
        if step.sum.settles:  # the sum needs no mark
            continue
        is_bounded = any(later.key == step.key and _is_bounded(later) for later in steps[at:])
        premise = SAME_NUMBER if is_bounded and space.level >= UNCACHED_ROWS_LEVEL else ANY_NUMBER
        for queue, change in pending.items():
            if (marks := Marks.of_change(change)).counted_at:
                strictest = max(premise, marks.premise)
                counts.append(Count(queue, step.key, marks.counted_from, marks.counted_at, strictest))
                continue
            if change:
                is_doubtful = _is_doubtful(queue, change, space.level)
            else:
                is_doubtful = record is None or queue.row_may_differ(step.key, record)
            if is_doubtful:
                counts.append(Count(queue, step.key, start, 0, premise))
    if op.txn is None or not steps:
        return changed[0] if changed else op, counts
    new_steps = tuple(changed)
    txn = op.txn._replace(then=new_steps) if steps is op.txn.then else op.txn._replace(otherwise=new_steps)
    return replace(op, txn=txn), counts


def may_settle(space: QueuedKeyspace, key: bytes, counted_at: int) -> bool:
    """Returns whether the counter marked `counted_at` still needs its database row's value added.

    This check ensures that the row's number is added only once.
    """
    if space.queues:
        space.queue_changes()
    all_marks = (Marks.of_change(queue.change_of(key)) for queue in space.storing(key))
    return any((marks.counted_at, marks.premise) == (counted_at, ANY_NUMBER) for marks in all_marks)


def _is_bounded(step: Op) -> bool:
    """Returns whether an increment moves towards a bound that the database row may have reached."""
    if (summand := step.sum) is None or not summand.by:
        return False
    return summand.maximum < INT64_MAX if summand.by > 0 else summand.minimum > INT64_MIN


def _is_doubtful(queue: ChangeQueue, change: QueuedChange, level: int) -> bool:
    """Returns whether the database row may differ from what the key's pending change suggests.

    A refused change never reached the row. The row may also be newer than a copied key, or than a change from
    before a recovery.
    """
    if level >= REFUSED_COUNTS_LEVEL and change.refusal and not change.refusal.startswith(NOT_YET):
        return True
    return change.copied or change.revision <= queue.first_revision_at(change.key)


def _first_increments(space: QueuedKeyspace, steps: tuple[Op, ...]) -> Iterator[tuple[int, bytes | None]]:
    """Yields the index and the current record of each increment whose key no earlier step has set."""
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
                yield at, None if key in deleted else space.pages.get(key)
            decided.add(key)
