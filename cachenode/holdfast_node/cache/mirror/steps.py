"""Decodes and executes the steps of a mirror in a shard: pages, their comparison, renumbering and renewals.

Invariants:
- A page changes no key of a range that has had a page of a later revision. So steps may come late, twice and
  in any order, and need no session.
- A step takes effect in all of its range up to `next`, in one revision, or not at all.
- A step has an effect only if its sender and the shard agree about the namespace's part in the mirror.

See docs/internals/mirror.md.
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import replace
from itertools import pairwise
from operator import attrgetter
from typing import Final

from holdfast.errors import Reason
from holdfast.keys import KeyRange
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.bounds import DecodeError, checked_value, key_error
from holdfast_node.cache.keyspace.eviction import RECENCY_NEW
from holdfast_node.cache.keyspace.history import DELETED, EVICTED, EXPIRED, PUT
from holdfast_node.cache.keyspace.record import HEADER, HEADER_BYTES, counted_bytes, renumbered
from holdfast_node.cache.mirror.mirror_state import MirroredKeyspace, Progress
from holdfast_node.cache.op import REMOVAL, MirroredChange, MirrorStep, Op
from holdfast_node.cache.policy import Mirror, Role
from holdfast_node.cache.results import OpResult
from holdfast_node.feature_levels import PROMOTED_REVISION_LEVEL

CLOCK_SKEW_MS_MAX: Final = 5000
"""The most by which a page's `asked_ms` may be ahead of this shard's clock.

The time may come from another shard's clock.
"""
PARTS_MAX: Final = 256
"""The most separately copied ranges whose revisions a shard reports. With more, it reports none."""
_DISAGREES: Final = OpResult(
    int(Reason.BUSY), message="the shard has other settings for the mirror than this node", retry_after_ms=20
)
_NEEDED_ROLE: Final[dict[int, int]] = {
    pb.MirrorStep.ACTION_APPLY: Role.FOLLOWING,
    pb.MirrorStep.ACTION_COMPARE: Role.FOLLOWING,
    pb.MirrorStep.ACTION_RENEW: Role.LEASED,
}
_KEY: Final = attrgetter("key")

# The kind of the event, the key, its new record and its old one.
_Difference = tuple[int, bytes, bytes | None, bytes | None]
NUMBER_MAX: Final = 2**62
"""The largest revision or time that a step may carry, chosen so that they can still grow."""


def decode_step(step: pb.MirrorStep, span: KeyRange, units: Units | None) -> MirrorStep:
    """Validates and decodes a mirror step. A DecodeError names the field as MirrorsApplyRequest does."""
    if span.is_empty():
        raise DecodeError("page.places", "must start before its end")
    if step.action not in pb.MirrorStep.Action.values():
        raise DecodeError("mirror_step.action", f"is not known to this version: {step.action}")
    if max(step.revision, step.complete_ms, step.asked_ms) > NUMBER_MAX:
        raise DecodeError("page", "has a revision or a time above 2^62")
    if len(step.changes) > limits.SCAN_ITEMS_MAX:
        raise DecodeError("page.changes", f"may be {limits.SCAN_ITEMS_MAX}; there are {len(step.changes)}")
    changes = tuple(_change(change, units) for change in step.changes)
    is_inside = not changes or (changes[0].key in span and changes[-1].key in span)
    if not is_inside or any(left.key >= right.key for left, right in pairwise(changes)):
        raise DecodeError("page.changes", "must be in the page's places, in their order, each key once")
    return MirrorStep(
        step.action, Mirror.of(step.mirror), changes, step.is_copy, step.revision, step.complete_ms,
        step.asked_ms,
    )  # fmt: skip


def _change(change: pb.Change, units: Units | None) -> MirroredChange:
    kind, key, ttl_ms = change.kind, change.key, change.ttl_ms
    if not 0 < len(key) <= limits.KEY_BYTES_MAX:
        raise key_error("page.changes.key", key)
    if kind not in (PUT, DELETED, EXPIRED, EVICTED) or ttl_ms > NUMBER_MAX:
        raise DecodeError("page.changes", f"has kind {kind} with ttl_ms {ttl_ms}, which no Take returns")
    value = checked_value("page.changes.value", change.value)
    return MirroredChange(kind, key if units is None else units.placed(key), value, ttl_ms)


def write(space: MirroredKeyspace, op: Op) -> OpResult:
    """Applies one mirror step to the shard. The result's value is a MirrorStepResult."""
    span, step, mirror = op.range, op.feature, space.policy.mirror
    assert isinstance(step, MirrorStep), "only steps come here"
    assert span is not None, "the decoder gives every step a range"
    if step.mirror != mirror or mirror.role != _NEEDED_ROLE.get(step.action, mirror.role):
        return _DISAGREES
    result = pb.MirrorStepResult(clock_ms=space.stamp_ms)
    if step.action == pb.MirrorStep.ACTION_RENUMBER:
        result.next = _renumber(space, span, step.revision)
    elif step.action == pb.MirrorStep.ACTION_RENEW:
        renewed_ms = max(space.mirrored.renewed_ms, min(step.complete_ms, space.stamp_ms))
        space.mirrored = replace(space.mirrored, renewed_ms=renewed_ms)
    elif not step.action:
        _describe(space, span, result)
    elif refusal := _page(space, span, step, result):
        return refusal
    return OpResult(value=result.SerializeToString())


def record_removals(space: MirroredKeyspace, op: Op) -> None:
    """Sets `has_unstored_removals` if the write removes a key that no consumer stores.

    A job that starts later on the promoted mirror must know that it has missed a removal.
    """
    storing = [each for each in space.policy.consumers if each.stores]
    for step in (*op.txn.then, *op.txn.otherwise) if op.txn else (op,):
        if step.meaning == REMOVAL and not any(each.wants(step.key) for each in storing):
            space.mirrored = replace(space.mirrored, has_unstored_removals=True)


def _describe(space: MirroredKeyspace, span: KeyRange, result: pb.MirrorStepResult) -> None:
    mirror_range, least = result.range, space.mirrored.least(span)
    mirror_range.places.start, mirror_range.places.end = span
    mirror_range.keys = space.pages.key_count
    if least is not None:
        mirror_range.is_copied, mirror_range.complete_ms = True, least.complete_ms
        mirror_range.age_ms = max(0, space.stamp_ms - least.asked_ms)
    mirror_range.promoted_revision = space.mirrored.promoted_revision
    mirror_range.has_unstored_removals = space.mirrored.has_unstored_removals
    if (
        least
        and mirror_range.promoted_revision
        and len(parts := space.mirrored.cut(span).ranges) <= PARTS_MAX
    ):
        for part, progress in parts:
            mirror_range.parts.add(places=part._asdict(), revision=progress.revision)
    result.revision = max([space.revision, *(each.progress.revision for each in space.mirrored.ranges)])


def _keys_to_visit(space: MirroredKeyspace, span: KeyRange) -> tuple[list[bytes], bytes]:
    """Returns as many keys as one step may visit, and the next key, or b'' if there is none."""
    held = space.pages.first_keys(*span, limits.DELETE_VISITS_MAX + 1)
    return held, held.pop() if len(held) > limits.DELETE_VISITS_MAX else b""


def _renumber(space: MirroredKeyspace, span: KeyRange, revision: int) -> bytes:
    """Raises the revisions of the shard and its keys, and returns where the next step starts.

    This creates no events, because the history restarts when the promotion ends.
    """
    # A source that is reopened keeps the revisions of its keys: its queues and watches continue.
    held, following = _keys_to_visit(space, span) if space.policy.mirror.role == Role.PROMOTING else ([], b"")
    for key in held:
        if (record := space.pages.get(key)) and HEADER.unpack_from(record)[1] < revision:
            space.pages.set(key, renumbered(record, revision))
    space.revision = max(space.revision, revision)
    if space.policy.mirror.role == Role.PROMOTING and space.level >= PROMOTED_REVISION_LEVEL:
        space.mirrored = replace(space.mirrored, promoted_revision=space.revision)
    return following


def _page(
    space: MirroredKeyspace, span: KeyRange, step: MirrorStep, result: pb.MirrorStepResult
) -> OpResult | None:
    """Applies a mirrored page to the shard's keys, or compares it with them.

    Returns the refusal, if there is one.
    """
    if refusal := _refusal(space, span, step):
        return refusal
    changes = step.changes
    if step.is_copy:
        held, result.next = _keys_to_visit(space, span)
        span = KeyRange(span.start, result.next or span.end)
        named = set(map(_KEY, changes))
        surplus = (MirroredChange(DELETED, key, b"", 0) for key in held if key not in named)
        changes = tuple(sorted((*changes, *surplus), key=_KEY))
    differences = _differences(space, span, step.revision, changes)
    replaced = [
        (kind, key, old)
        for kind, key, new, old in differences
        if old is not None and (new is None or new[HEADER_BYTES:] != old[HEADER_BYTES:])
    ]
    if step.action == pb.MirrorStep.ACTION_COMPARE:
        replaced = _list(space, replaced, result)
    elif refusal := _store(space, differences):
        return refusal
    else:
        progress = Progress(step.revision, step.complete_ms, min(step.asked_ms, space.stamp_ms))
        space.mirrored = space.mirrored.advanced(span, progress)
    result.overwritten = sum(kind == PUT for kind, _, _ in replaced)
    result.deleted = len(replaced) - result.overwritten
    return None


def _refusal(space: MirroredKeyspace, span: KeyRange, step: MirrorStep) -> OpResult | None:
    if step.asked_ms > space.stamp_ms + CLOCK_SKEW_MS_MAX:
        message = f"is {step.asked_ms}, after this cluster's clock, {space.stamp_ms}: count from clock_ms"
        return OpResult(int(Reason.INVALID), message=message, field="asked_ms")
    is_copied = all(progress for _, progress in space.mirrored.parts(span))
    if not (is_copied or step.is_copy):
        message = (
            "the page has changes of a range that was never copied to this mirror: follow a new consumer that"
            " copies, and confirm only pages that were applied"
        )
        return OpResult(int(Reason.CONDITION_FAILED), message=message, field="consumer_id")
    if len(space.mirrored.ranges) >= limits.MIRROR_RANGES_MAX and len(space.mirrored.parts(span)) < 3:
        message = f"the shard has had {limits.MIRROR_RANGES_MAX} separate pages: apply one that covers them"
        return OpResult(int(Reason.TOO_MANY_KEYS), message=message)
    return None


def _differences(
    space: MirroredKeyspace, span: KeyRange, revision: int, changes: tuple[MirroredChange, ...]
) -> list[_Difference]:
    """Returns the writes that mirrored changes require, skipping key ranges with newer data."""
    differences: list[_Difference] = []
    for part, progress in space.mirrored.parts(span):
        if progress is not None and progress.revision > revision:
            continue
        high = bisect_left(changes, part.end, key=_KEY) if part.end else len(changes)
        for kind, key, value, ttl_ms in changes[bisect_left(changes, part.start, key=_KEY) : high]:
            new, old = None, space.pages.get(key)
            if kind == PUT:
                new = HEADER.pack(RECENCY_NEW, space.revision + 1, ttl_ms and space.stamp_ms + ttl_ms) + value
            if _content(new) != _content(old):
                differences.append((kind, key, new, old))
    return differences


def _content(record: bytes | None) -> tuple[int, bytes] | None:
    return None if record is None else (HEADER.unpack_from(record)[2], record[HEADER_BYTES:])


def _store(space: MirroredKeyspace, differences: list[_Difference]) -> OpResult | None:
    growth = sum(
        (counted_bytes(key, new) if new else 0) - (counted_bytes(key, old) if old else 0)
        for _, key, new, old in differences
    )
    if growth > 0 and space.over_budget(growth):
        message = f"the mirror's shard has no room for {growth} more bytes, and a mirror evicts no key"
        return OpResult(int(Reason.OUT_OF_SPACE), message=message)
    if differences:
        space.revision += 1
    for kind, key, new, old in differences:
        space.change(kind, key, space.revision, new, old)
    return None


def _list(
    space: MirroredKeyspace, replaced: list[tuple[int, bytes, bytes]], result: pb.MirrorStepResult
) -> list[tuple[int, bytes, bytes]]:
    """Lists the replaced records in the result until it is full, and returns those that fit."""
    bytes_left = limits.SCAN_BYTES_MAX
    for count, (kind, key, record) in enumerate(replaced):
        if bytes_left <= 0:
            result.next = key
            return replaced[:count]
        bytes_left -= counted_bytes(key, record)
        _, revision, deadline_ms = HEADER.unpack_from(record)
        result.replaced.add(
            kind=pb.Event.KIND_PUT if kind == PUT else pb.Event.KIND_DELETED,
            key=key,
            value=record[HEADER_BYTES:],
            revision=revision,
            ttl_ms=deadline_ms and max(deadline_ms - space.stamp_ms, 1),
        )
    return replaced
