"""Executes consumers' operations, and the writes that need special handling in a shard with consumers.

All other changes reach the queues from the history, when their entry ends (`queue_changes`). So
operations.py need not know of queues.

Invariants:
- A consumer that stores never gets a cached value, and gets a deletion only for a removal.
- No cached value replaces a write or removal that is not stored yet: it was loaded from an older row.
- A full queue is exceeded by at most one entry, apart from deletions and touches, which always pass, and
  from what may repair its refused changes.
"""

from __future__ import annotations

from typing import Final

from holdfast._shared.cached_values import LOADING
from holdfast._shared.consumers import LEASE_LOST, READER
from holdfast._shared.retry import UNSTORED
from holdfast.errors import Reason
from holdfast.keys import KeyRange
from msgspec.structs import replace

from holdfast_node.cache import operations
from holdfast_node.cache.keyspace.history import PUT as PUT_EVENT
from holdfast_node.cache.op import (
    CACHED,
    COMPARE_AND_SET,
    DELETE,
    INCREMENT,
    PUT,
    REMOVAL,
    TOUCH,
    Confirm,
    Op,
    Take,
)
from holdfast_node.cache.policy import Consumer
from holdfast_node.cache.queues import absences, counting
from holdfast_node.cache.queues.change_queue import ChangeQueue, PageLimit, QueuedKeyspace
from holdfast_node.cache.queues.leases import LEASES_MAX, Lease
from holdfast_node.cache.results import ChangePage, OpResult
from holdfast_node.feature_levels import MARKS_LEVEL, UNCACHED_ROWS_LEVEL
from holdfast_node.limits import SCAN_BYTES_MAX

FULL_RETRY_MS: Final = 1000
UNSTORED_RETRY_MS: Final = 50
PARENTS_FULLNESS, REPAIRS_FULLNESS = 1.5, 2.0
"""The factors by which a queue may exceed its limit, for other keys and for refused keys respectively."""
NEEDS_LEASE: Final = OpResult(
    int(Reason.CONDITION_FAILED), message="the reader's lease must be set first", field="lease_ms"
)
_LOST: Final = OpResult(int(Reason.CONDITION_FAILED), message=LEASE_LOST, field=READER)
_STORING: Final = (PUT, COMPARE_AND_SET, INCREMENT)
_NO_CONSUMER: Final = OpResult(
    int(Reason.BUSY), message="the shard does not have this consumer yet, or no longer", retry_after_ms=20
)
# Older caches treat this reason as an outage. They then store nothing, so no loaded row is written back.
_MARKER_WITHOUT_FLAG: Final = OpResult(
    int(Reason.WRONG_TYPE), message="a consumer stores this key, so a marker needs `cached`: update the SDK"
)


def take(space: QueuedKeyspace, op: Op, now_ms: int) -> OpResult:
    """Serves a Take, which reads a page of a consumer's change queue without modifying it."""
    request = op.feature
    assert isinstance(request, Take), "only a Take comes here"
    assert op.range is not None, "the decoder gives every Take a range"
    if (
        queue := space.queues.get(request.consumer)
    ) is None or queue.consumer.copy_number < request.copy_number:
        return _NO_CONSUMER
    now_ms = now_ms or space.stamp_ms
    if response := _by_leases(queue, request, op.range, space.revision, now_ms):
        return response
    limit = PageLimit(op.limit, min(request.page_bytes or SCAN_BYTES_MAX, SCAN_BYTES_MAX))
    if request.is_set_aside:
        return OpResult(changes=queue.take_refused(op.range, limit, space.revision, now_ms))
    return OpResult(changes=queue.take(space.pages, op.range, limit, space.revision, now_ms))


def _by_leases(
    queue: ChangeQueue, request: Take, span: KeyRange, revision: int, now_ms: int
) -> OpResult | None:
    """Returns the response to a Take that gets no changes because of the leases, or None."""
    leases, reader = queue.leases, request.reader
    if reader and not request.lease_ms:
        is_released = leases.released(span, reader) == leases
        return OpResult(changes=ChangePage((), span, revision, False)) if is_released else NEEDS_LEASE
    if request.peeks or (request.is_set_aside and not reader):
        return None
    if rival := leases.rival(span, reader, now_ms):
        return _held(queue, rival, now_ms)
    if not reader or leases.holds(span, reader, revision, now_ms + request.lease_ms * 3 // 4):
        return None
    # Idle shards get no lease entries, except the first, so that a second reader sees the consumer is in use.
    has_page = any(queue.refused.items(*span)) if request.is_set_aside else queue.has_page(span)
    return NEEDS_LEASE if has_page or not span.start else None


def _held(queue: ChangeQueue, rival: Lease, now_ms: int) -> OpResult:
    message = (
        f"consumer {queue.consumer.name} is being read by {rival.reader!r}: wait until that reader ends."
        f" If it has died, its lease ends in {rival.until_ms - now_ms} ms"
    )
    return OpResult(int(Reason.CONDITION_FAILED), message=message, field=READER)


def write(space: QueuedKeyspace, op: Op) -> OpResult:
    """Applies one write in a shard that has consumers. Other shards use `operations.write`."""
    if op.kind == TOUCH or op.txn:
        steps = (*op.txn.then, *op.txn.otherwise) if op.txn else (op,)
        space.record_touches(step.key for step in steps if step.kind == TOUCH and not step.ttl_ms)
    if op.value == LOADING and not op.meaning and op.kind == COMPARE_AND_SET and space.storing(op.key):
        return _MARKER_WITHOUT_FLAG
    if (
        op.kind == INCREMENT
        and space.level >= MARKS_LEVEL
        and not (op.meaning or counting.is_plain(space, op.key))
    ):
        return _write_with_checks(space, op)
    if space.level >= UNCACHED_ROWS_LEVEL and not op.meaning and absences.may_concern(space, op):
        return _write_with_checks(space, op)
    if not (op.meaning or space.has_full_queue or op.txn):
        return operations.write(space, op)
    if op.meaning == CACHED and not (space.has_full_queue or op.txn):
        return _fill(space, op) or _write_with_checks(space, op)
    return _write_with_checks(space, op)


def _write_with_checks(space: QueuedKeyspace, op: Op) -> OpResult:
    operations.expire_named(space, op)  # Otherwise the conditions would see keys that are about to expire.
    space.queue_changes()
    steps = operations.expected_steps(space, op)
    if refusal := _first_refusal(space, steps):
        return refusal
    inserts = absences.inserts(space, op, steps) if space.level >= UNCACHED_ROWS_LEVEL else []
    if isinstance(inserts, OpResult):
        return inserts
    prepared = counting.prepared(space, op, steps) if space.level >= MARKS_LEVEL else (op, [])
    if isinstance(prepared, OpResult):
        return prepared
    (op, counts), revision = prepared, space.revision
    result = operations.write(space, op)
    if op.meaning and not result.error:
        if op.txn is not None and result.txn is not None:
            steps = op.txn.then if result.txn.succeeded else op.txn.otherwise
        else:
            steps = (op,)
        result = _queue_by_meaning(space, steps, result, has_revision=result.revision > revision)
    if (counts or inserts) and not result.error:
        space.queue_changes()
        for each in counts + inserts:
            each.queue.mark_count(each.key, each.start, each.revision or result.revision, each.premise)
    return result


def _first_refusal(space: QueuedKeyspace, steps: tuple[Op, ...]) -> OpResult | None:
    for queue in space.queues.values():
        if queue.consumer.stores and (refusal := _hidden_write(queue.consumer, steps)):
            return refusal
        for step in steps:
            if queue.consumer.wants(step.key) and (refusal := _refusal(space, queue, step)):
                return refusal
    return None


def _fill(space: QueuedKeyspace, op: Op) -> OpResult | None:
    """Applies the write of a value loaded from the database, without queueing it to be stored.

    Returns None and writes nothing if the key has a change that is not stored yet.
    """
    space.queue_changes()
    for queue in space.queues.values():
        if queue.consumer.stores and (queue.records.get(op.key) or queue.refused.get(op.key)):
            return None
    result = operations.write(space, op)
    changes = space.unqueued_changes()
    for queue in space.queues.values():
        if not queue.consumer.stores:
            queue.add(changes, space.stamp_ms, space.level)
    return result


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
        if queue.refusal_of(step.key):  # its reason may quote a row that the writer cannot read
            state = f"consumer {consumer.name} has refused it. Wait for the key's write to learn why"
        elif queue.records.get(step.key) is not None:
            state = f"it waits for consumer {consumer.name}"
        else:
            return None
        message = f"a change of the key is not in the database yet: {state}"
        return OpResult(int(Reason.BUSY), message=message, field=UNSTORED, retry_after_ms=UNSTORED_RETRY_MS)
    grows = step.kind in _STORING or (consumer.stores and step.meaning == REMOVAL)
    if not (grows and space.has_full_queue and queue.is_full and not consumer.starts_over):
        return None
    return None if space.level >= MARKS_LEVEL and _may_repair(space, queue, step) else _full(queue)


def _may_repair(space: QueuedKeyspace, queue: ChangeQueue, step: Op) -> bool:
    """Returns whether a full queue accepts the write, because its refused changes may depend on it."""
    if queue.refused.get(step.key) and (refused := queue.change_of(step.key)):
        if len(step.value) <= len(refused.value or b""):
            return True
        fullness = REPAIRS_FULLNESS
    elif queue.records.key_count:
        return False
    else:  # This may be a refused row's parent. Allow one at a time, so a flood of bad rows gets errors.
        fullness = PARENTS_FULLNESS
    bound = fullness * queue.consumer.bytes_max
    return queue.byte_count < min(bound, space.policy.queue_bytes_max or bound)


def _full(queue: ChangeQueue) -> OpResult:
    consumer, advice = queue.consumer, "Try again when the consumer has caught up"
    if queue.refused.key_count:
        repair = "Refused changes stay until their keys are written again: see " + (
            "`holdfast write-behind refused NAMESPACE/JOB`, then `retry` or `discard`, or raise the job's"
            " --queue-size"
            if consumer.is_of_write_behind
            else f"`holdfast consumer read {consumer.name} -n NAMESPACE --refused`, which discards them with"
            " --confirm"
        )
        advice = f"{advice}. {repair}" if queue.records.key_count else repair
    cause = (
        "its limit" if queue.bytes_max == consumer.bytes_max else "all that a node's memory or disk allows"
    )
    message = (
        f"the queue of consumer {consumer.name} has reached {cause}, {queue.bytes_max} bytes in this shard,"
        f" with {queue.records.key_count} waiting and {queue.refused.key_count} refused changes. {advice}"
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
        result = replace(result, revision=space.revision)
    changes = space.unqueued_changes()
    uncached = [each for each in changes if each[0] != PUT_EVENT or meanings.get(each[1]) != CACHED]
    for queue in space.queues.values():
        has_marks = queue.consumer.stores and space.level >= MARKS_LEVEL
        hiding = _removals(queue, steps) if has_marks else {}
        for key, hides_write in hiding.items():
            if meanings[key] != REMOVAL:  # the later write inherits it as a mark
                queue.add_removal(key, space.revision, space.stamp_ms, hides_write=hides_write)
        queue.add(uncached if queue.consumer.stores else changes, space.stamp_ms, space.level)
        for key in removed if queue.consumer.stores else ():
            queue.add_removal(key, space.revision, space.stamp_ms, hides_write=hiding.get(key, False))
    space.forget_lost([*removed, *(each[1] for each in uncached if each[0] == PUT_EVENT)])
    return result


def _removals(queue: ChangeQueue, steps: tuple[Op, ...]) -> dict[bytes, bool]:
    """Maps each removed key to whether the removal hides a step or change that the consumer lacks."""
    removals, written = {}, set()
    for step in steps:
        if step.meaning == REMOVAL:
            removals[step.key] = step.key in written or queue.change_of(step.key) is not None
        elif step.kind in _STORING:
            written.add(step.key)
    return removals


def confirm(space: QueuedKeyspace, op: Op) -> OpResult:
    """Applies a Confirm, with which a consumer acknowledges a page of its change queue."""
    page = op.feature
    assert isinstance(page, Confirm), "only a Confirm comes here"
    assert op.range is not None, "the decoder gives every Confirm a range"
    if (queue := space.queues.get(page.consumer)) is None:
        return _NO_CONSUMER
    if page.revision > space.revision:
        message = (
            f"is {page.revision}, but the shard has only reached {space.revision}: it does not come from a"
            " page"
        )
        return OpResult(int(Reason.INVALID), message=message, field="confirm.revision")
    is_of_page = page.revision or page.lease_ms is None
    if page.reader and is_of_page and not queue.leases.holds(op.range, page.reader, page.revision):
        return _LOST
    if page.lease_ms is not None:
        return _lease(space, queue, op.range, page.reader, page.lease_ms)
    if not (page.reader or page.is_set_aside):
        if queue.leases.rival(op.range, "", space.stamp_ms):
            return _LOST
        queue.leases = queue.leases.without_others(op.range, "")
    space.queue_changes()
    refusals = {key: reason for key, reason in page.refusals if key in op.range}
    if refusals:  # A change that is set aside must be newer than every page so far.
        space.revision += 1
    if page.is_set_aside:
        refused = queue.refuse_again(refusals, page.revision, space.revision)
        if page.discards and queue.consumer.stores:
            count, following = queue.discard(op.range, page.revision)
        else:
            count, following = queue.confirm_refused(op.range, page.revision, refusals)
    else:
        refused = queue.set_aside(space.pages, refusals, page.revision, space.revision)
        count, following = queue.confirm(op.range, page.revision, refusals, (space.stamp_ms, space.revision))
    return OpResult(deleted=refused + count, more=bool(following), next=following)


def _lease(space: QueuedKeyspace, queue: ChangeQueue, span: KeyRange, reader: str, lease_ms: int) -> OpResult:
    leases, now_ms = queue.leases, space.stamp_ms
    if not lease_ms:
        queue.leases = leases.released(span, reader)
        return OpResult()
    if rival := leases.rival(span, reader, now_ms):
        return _held(queue, rival, now_ms)
    if not leases.holds(span, reader, space.revision):
        if sum(each.until_ms > now_ms for each in leases) >= LEASES_MAX:
            message = f"a consumer may have {LEASES_MAX} leases in a shard: take fewer and larger ranges"
            return OpResult(int(Reason.TOO_MANY_KEYS), message=message)
        space.revision += 1
    queue.leases = leases.granted(Lease(span, reader, space.revision, now_ms + lease_ms), now_ms)
    return OpResult(revision=space.revision)
