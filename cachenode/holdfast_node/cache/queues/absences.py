"""Prevents a condition from mistaking a key that is not cached for a row that does not exist.

A put that requires its key to be absent is marked as an insert, and the database decides. Where no mark can
carry the condition to the database, the write is refused.
"""

from __future__ import annotations

from typing import Final

from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast._shared.retry import NOT_YET
from holdfast.errors import Reason

from holdfast_node.cache import operations
from holdfast_node.cache.op import ABSENT, CACHED, COMPARE_AND_SET, INCREMENT, PUT, REMOVAL, Op
from holdfast_node.cache.queues.change_queue import ChangeQueue, QueuedKeyspace
from holdfast_node.cache.queues.counting import Count
from holdfast_node.cache.queues.marks import Marks
from holdfast_node.cache.results import NO_ROW, SAME_NUMBER, OpResult

_WRITES: Final = (PUT, COMPARE_AND_SET, INCREMENT)
_EXISTS: Final = OpResult(
    int(Reason.CONDITION_FAILED), message="the key is not cached, but its last write waits to be stored"
)
_UNSTORED: Final = OpResult(int(Reason.BUSY), message=_EXISTS.message, retry_after_ms=50)
_UNKNOWN: Final = OpResult(
    int(Reason.CONDITION_FAILED),
    message="the write depends on a key that is not cached but may have a database row: load that key first,"
    " or drop the condition",
)


def may_concern(space: QueuedKeyspace, op: Op) -> bool:
    """Returns whether a single-key write may need the checks in `inserts`. The test is cheap."""
    if op.if_revision > 0:
        return not op.ends_with_revision and any(
            queue.marks.get(op.key) or queue.refused.get(op.key) for queue in space.storing(op.key)
        )
    return _needs_absence(op)


def inserts(space: QueuedKeyspace, op: Op, steps: tuple[Op, ...]) -> list[Count] | OpResult:
    """Returns the marks that carry a write's conditions to the database, or the write's refusal.

    `steps` are the steps that the write will execute.
    """
    stored = [step for step in steps if _is_for_database(step) and space.storing(step.key)]
    if not stored:
        return []
    marks = _inherited(space, op, stored)
    for key in _assumed_absent(space, op, steps):
        key_steps = [step for step in stored if step.key == key]
        for queue in space.storing(key):
            if isinstance(outcome := _insert(queue, key, key_steps), OpResult):
                return outcome
            marks += outcome
    return marks


def _insert(queue: ChangeQueue, key: bytes, key_steps: list[Op]) -> list[Count] | OpResult:
    """Returns the marks, or the refusal, for a write that assumes that the key is absent.

    `key_steps` holds the steps that write the key.
    """
    change = queue.change_of(key)
    if change and change.refusal and not change.refusal.startswith(NOT_YET):
        change = None  # A refused change says nothing about the row.
    if (change and change.value is None) or key.startswith(DELETED_PREFIX, queue.consumer.hash_bytes):
        return []  # there is no row
    if not key_steps or any(step.meaning == REMOVAL for step in key_steps):
        return _UNKNOWN
    if all(step.kind == INCREMENT for step in key_steps):
        return []  # see counting.py
    if change:
        return _EXISTS if key_steps[0].presence == ABSENT else _UNSTORED
    # A new device document is merged into its row.
    return [] if key_steps[0].ends_with_revision else [Count(queue, key, 0, 0, NO_ROW)]


def _inherited(space: QueuedKeyspace, op: Op, stored: list[Op]) -> list[Count]:
    """Returns the insert and count marks that a compare-and-set inherits.

    It keeps them because it builds on the value that it replaces.
    """
    compared = {each.key for each in op.txn.compares if each.revision > 0} if op.txn else set()
    removed = {step.key for step in stored if step.meaning == REMOVAL}
    return [
        Count(queue, step.key, marks.counted_from, marks.counted_at, max(marks.premise, SAME_NUMBER))
        for step in stored
        if step.key not in removed and (step.if_revision > 0 or step.key in compared)
        for queue in space.storing(step.key)
        if (marks := Marks.of_change(queue.change_of(step.key))).counted_at
        and (marks.premise == NO_ROW or not _is_recount(op))
    ]


def _is_recount(op: Op) -> bool:
    """Returns whether this is the transaction with which a 0.5.0 worker adds a row's number to a count.

    If the mark outlived this transaction, the worker would add the number again and again.
    """
    txn = op.txn
    return (
        txn is not None
        and len(txn.compares) == 1
        and not txn.otherwise
        and [step.kind for step in txn.then] == [PUT]
    )


def _assumed_absent(space: QueuedKeyspace, op: Op, steps: tuple[Op, ...]) -> list[bytes]:
    """Returns the keys that must be absent for the write to execute these steps."""
    keys, written = [], set[bytes]()
    for step in filter(_is_for_database, steps):
        if _needs_absence(step) and step.key not in written:
            keys.append(step.key)
        written.add(step.key)
    compares, record_of = op.txn.compares if op.txn else (), space.pages.get
    unknown = [each for each in compares if each.revision <= 0 and record_of(each.key) is None]
    if all(operations.holds(each, record_of(each.key)) for each in compares if each not in unknown):
        keys += [each.key for each in unknown]
    return keys


def _needs_absence(step: Op) -> bool:
    """Returns whether the step requires its key's row to be absent.

    The delete of a device does not: it applies to the row whatever that holds, and only the document must be
    absent.
    """
    return (step.presence == ABSENT or step.if_revision == 0) and not (
        step.leaves_tombstone or step.kept_version
    )


def _is_for_database(step: Op) -> bool:
    return step.meaning == REMOVAL or (step.kind in _WRITES and step.meaning != CACHED)
