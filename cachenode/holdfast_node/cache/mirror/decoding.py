"""Decodes and validates the step of a mirror. encoding/operations.py decodes the operation around it."""

from __future__ import annotations

from itertools import pairwise
from typing import Final

from holdfast.keys import KeyRange
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.bounds import DecodeError, checked_value, key_problem
from holdfast_node.cache.keyspace.history import DELETED, EVICTED, EXPIRED, PUT
from holdfast_node.cache.op import MirroredChange, MirrorStep
from holdfast_node.cache.policy import Mirror

NUMBER_MAX: Final = 2**62
"""Of revisions and times, so that they can still grow."""


def decode_step(step: pb.MirrorStep, span: KeyRange, units: Units | None) -> MirrorStep:
    """Raises DecodeError, whose fields are named as in MirrorsApplyRequest."""
    if span.is_empty():
        raise DecodeError("page.places", "must start before its end")
    if step.action not in pb.MirrorStep.Action.values():
        raise DecodeError("mirror_step.action", f"is none this version knows: {step.action}")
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
        raise key_problem("page.changes.key", key)
    if kind not in (PUT, DELETED, EXPIRED, EVICTED) or ttl_ms > NUMBER_MAX:
        raise DecodeError("page.changes", f"has kind {kind} with ttl_ms {ttl_ms}, which no Take returns")
    value = checked_value("page.changes.value", change.value)
    return MirroredChange(kind, key if units is None else units.placed(key), value, ttl_ms)
