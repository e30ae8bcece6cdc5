"""Executes operations in a shard that has consumers: their own, and the writes that they treat specially.

All other changes reach the queues from the history, when their entry ends (`queue_changes`). So the
short paths for puts need not know of queues.

Invariants:
- A consumer that stores never gets a cached value, and gets a deletion only for a removal.
- No cached value replaces a write or removal that is not stored yet: it was loaded from an older row.
- A full queue is exceeded by at most one entry, apart from deletions and touches, which always pass.
"""

from __future__ import annotations

from typing import Final

from holdfast._shared.cached_values import LOADING
from holdfast._shared.retry import UNSTORED
from holdfast.errors import Reason

from holdfast_node.cache import operations
from holdfast_node.cache.keyspace.history import PUT as PUT_EVENT
from holdfast_node.cache.op import CACHED, COMPARE_AND_SET, DELETE, INCREMENT, PUT, REMOVAL, Confirm, Op, Take
from holdfast_node.cache.policy import Consumer
from holdfast_node.cache.queues.change_queue import ChangeQueue, PageLimit, QueuedKeyspace
from holdfast_node.cache.results import OpResult
from holdfast_node.limits import SCAN_BYTES_MAX

FULL_RETRY_MS: Final = 1000
UNSTORED_RETRY_MS: Final = 50
_STORING: Final = (PUT, COMPARE_AND_SET, INCREMENT)
_NO_CONSUMER: Final = OpResult(
    int(Reason.BUSY), message="the shard does not have this consumer yet, or no longer", retry_after_ms=20
)
# Older caches take this reason for an outage. They then store nothing, so no loaded row is written back.
_MARKER_WITHOUT_FLAG: Final = OpResult(
    int(Reason.WRONG_TYPE), message="a consumer stores this key, so a marker needs `cached`: update the SDK"
)


def take(space: QueuedKeyspace, op: Op, now_ms: int) -> OpResult:
    """Serves a Take. Changes nothing."""
    asked = op.feature
    assert isinstance(asked, Take), "only a Take comes here"
    assert op.range is not None, "the decoder gives every Take a range"
    if (queue := space.queues.get(asked.consumer)) is None or queue.consumer.copy_number < asked.copy_number:
        return _NO_CONSUMER
    now_ms = now_ms or space.stamp_ms
    limit = PageLimit(op.limit, min(asked.page_bytes or SCAN_BYTES_MAX, SCAN_BYTES_MAX))
    if asked.is_set_aside:
        return OpResult(changes=queue.take_refused(op.range, limit, space.revision, now_ms))
    return OpResult(changes=queue.take(space.buckets, op.range, limit, space.revision, now_ms))


def write(space: QueuedKeyspace, op: Op) -> OpResult:
    """Applies one write, as `operations.write` does in a shard without consumers."""
    if op.value == LOADING and not op.meaning and op.kind == COMPARE_AND_SET and _is_stored(space, op.key):
        return _MARKER_WITHOUT_FLAG
    if not (op.meaning or space.has_full_queue or op.txn):
        return operations.write(space, op)
    if op.meaning == CACHED and not (space.has_full_queue or op.txn):
        return _fill(space, op) or _write_with_checks(space, op)
    return _write_with_checks(space, op)


def _write_with_checks(space: QueuedKeyspace, op: Op) -> OpResult:
    operations.expire_named(space, op)  # or the conditions would be judged by keys that are about to go
    space.queue_changes()
    steps = operations.expected_steps(space, op)
    for queue in space.queues.values():
        if queue.consumer.stores and (refusal := _hidden_write(queue.consumer, steps)):
            return refusal
        for step in steps:
            if queue.consumer.wants(step.key) and (refusal := _refusal(space, queue, step)):
                return refusal
    revision = space.revision
    result = operations.write(space, op)
    if op.meaning and not result.error:
        if op.txn is not None and result.txn is not None:
            steps = op.txn.then if result.txn.succeeded else op.txn.otherwise
        else:
            steps = (op,)
        result = _queue_by_meaning(space, steps, result, has_revision=result.revision > revision)
    return result


def _fill(space: QueuedKeyspace, op: Op) -> OpResult | None:
    """A short way for the usual cached write. None: a change of its key is not stored yet."""
    space.queue_changes()
    for queue in space.queues.values():
        if queue.consumer.stores and (queue.records.get(op.key) or queue.refused.get(op.key)):
            return None
    result = operations.write(space, op)
    changes = space.unqueued_changes()
    for queue in space.queues.values():
        if not queue.consumer.stores:
            queue.add(changes, space.stamp_ms)
    return result


def _is_stored(space: QueuedKeyspace, key: bytes) -> bool:
    return any(queue.consumer.stores and queue.consumer.wants(key) for queue in space.queues.values())


def _hidden_write(consumer: Consumer, steps: tuple[Op, ...]) -> OpResult | None:
    """Refuses a transaction in which a later step hides a write, which the consumer would then not get."""
    written: dict[bytes, Op] = {}
    for step in steps:
        earlier = written.get(step.key)
        if step.meaning == REMOVAL or (step.kind in _STORING and not step.meaning):
            written[step.key] = step
        elif earlier and consumer.wants(step.key) and (step.meaning or step.kind == DELETE != earlier.kind):
            message = (
                f"a plain delete or a cached put follows a write of the same key, so consumer {consumer.name}"
                " could not store that write: send them one after the other"
            )
            return OpResult(int(Reason.INVALID), message=message, field="txn")
    return None


def _refusal(space: QueuedKeyspace, queue: ChangeQueue, step: Op) -> OpResult | None:
    consumer = queue.consumer
    if consumer.stores and step.meaning == CACHED:
        if reason := queue.refusal_of(step.key):
            state = f"consumer {consumer.name} has refused it: {reason}"
        elif queue.records.get(step.key) is not None:
            state = f"it waits for consumer {consumer.name}"
        else:
            return None
        message = f"a change of the key is not in the database yet: {state}"
        return OpResult(int(Reason.BUSY), message=message, field=UNSTORED, retry_after_ms=UNSTORED_RETRY_MS)
    grows = step.kind in _STORING or (consumer.stores and step.meaning == REMOVAL)
    if not (grows and space.has_full_queue and queue.is_full and not consumer.starts_over):
        return None
    cause = (
        "its limit" if queue.bytes_max == consumer.bytes_max else "all that a node's memory or disk allows"
    )
    message = (
        f"the queue of consumer {consumer.name} has reached {cause}, {queue.bytes_max} bytes in this shard,"
        f" with {queue.records.key_count} waiting and {queue.refused.key_count} refused changes. Try again"
        " when the consumer has caught up"
    )
    return OpResult(int(Reason.OUT_OF_SPACE), message=message, field="consumer", retry_after_ms=FULL_RETRY_MS)


def _queue_by_meaning(
    space: QueuedKeyspace, steps: tuple[Op, ...], result: OpResult, *, has_revision: bool
) -> OpResult:
    """Queues the changes of a write that has just been applied. For each key, its last write decides."""
    meanings = {step.key: step.meaning for step in steps if step.meaning or step.kind in _STORING}
    removed = [key for key, meaning in meanings.items() if meaning == REMOVAL]
    if removed and not has_revision:  # an absent key has no event, but its removal needs a revision
        space.revision += 1
        result = result._replace(revision=space.revision)
    changes = space.unqueued_changes()
    uncached = [each for each in changes if each[0] != PUT_EVENT or meanings.get(each[1]) != CACHED]
    for queue in space.queues.values():
        queue.add(uncached if queue.consumer.stores else changes, space.stamp_ms)
        for key in removed if queue.consumer.stores else ():
            queue.add_removal(key, space.revision, space.stamp_ms)
    return result


def confirm(space: QueuedKeyspace, op: Op) -> OpResult:
    """Applies a Confirm."""
    page = op.feature
    assert isinstance(page, Confirm), "only a Confirm comes here"
    assert op.range is not None, "the decoder gives every Confirm a range"
    if (queue := space.queues.get(page.consumer)) is None:
        return _NO_CONSUMER
    if page.revision > space.revision:
        message = f"is {page.revision}, but the shard has only reached {space.revision}: it is of no page"
        return OpResult(int(Reason.INVALID), message=message, field="confirm.revision")
    space.queue_changes()
    refusals = {key: reason for key, reason in page.refusals if key in op.range}
    if refusals:  # what is set aside must be newer than every page so far
        space.revision += 1
    if page.is_set_aside:
        refused = queue.refuse_again(refusals, page.revision, space.revision)
        count, following = queue.confirm_refused(op.range, page.revision)
    else:
        refused = queue.set_aside(space.buckets, refusals, page.revision, space.revision)
        count, following = queue.confirm(op.range, page.revision, refusals, (space.stamp_ms, space.revision))
    return OpResult(deleted=refused + count, more=bool(following), next=following)
