"""Packs the calls of a frame into operations.

Gets and plain puts for the same shard are combined into a GetMany or PutMany, which stores them as columns.

Invariants:

- Writes to one shard stay in order. A get of a key that the frame writes is sent on its own, after the write,
  so that the other gets need not wait for it.
- Columns are only a cheaper encoding. Each put gets its own result or error, in its place among the writes. A
  get that a GetMany cannot answer is resent on its own.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final, cast

from holdfast._session.call import Call, Frame, HedgedRead
from holdfast._shared.protocol import wire
from holdfast.errors import Reason
from holdfast.types import PutResult, Reading, Served

PACKED_CALLS_MIN: Final = 4  # fewer are cheaper as operations of their own
PACKED_VALUE_BYTES_MAX: Final = 4096  # per value, so that the puts of a frame fit into one operation

# These refusals of a GetMany may concern only some of its keys.
_PER_KEY_REASONS: Final = frozenset({Reason.CROSS_SHARD, Reason.PERMISSION_DENIED, Reason.INVALID})
_GET: Final = wire.TAG_GET[0]
_new: Final = tuple.__new__  # a third of the cost of a named tuple's constructor


class PackedCalls:
    """The calls that were sent as one GetMany or PutMany."""

    __slots__ = ("calls", "frame")

    def __init__(self, calls: Sequence[Call], frame: Frame) -> None:
        self.calls: list[Call | HedgedRead] = list(calls)
        self.frame = frame

    def errors(self, result: Any) -> Iterable[Any]:
        """Returns the errors for the calls that `settle` did not complete.

        A call that gets no error is resent individually.
        """
        if not result.HasField("error"):
            return cast("Iterable[Any]", result.many.errors)
        return (
            ()
            if self.calls[0].level and result.error.reason in _PER_KEY_REASONS
            else [result.error] * len(self.calls)
        )

    def settle(self, many: Any, served: Served) -> list[Call | HedgedRead]:
        """Completes the calls that have a result in this ManyResults message, and returns the others."""
        calls, revisions = cast("list[Call]", self.calls), many.revisions[:]  # a HedgedRead is always done
        left = self.calls[len(revisions) :]
        if calls[0].level:
            for call, revision, value, ttl_ms in zip(
                calls, revisions, many.values[:], many.ttl_ms[:], strict=False
            ):
                call.table.pop(call.sequence, None)
                if not call.done():
                    call.set_result(
                        (_new(Reading, (value if revision else None, revision, ttl_ms, served)), served)
                    )
            return left
        for call, revision in zip(calls, revisions, strict=False):
            if not revision:
                left.append(call)
                continue
            call.table.pop(call.sequence, None)
            if not call.done():
                call.set_result((_new(PutResult, (revision, None)), served))
        return left


def calls_in(sent: Iterable[Call | HedgedRead | PackedCalls]) -> list[Call | HedgedRead]:
    """Returns the individual calls in these operations."""
    return [call for each in sent for call in (each.calls if isinstance(each, PackedCalls) else (each,))]


def pop_packed_call(
    outstanding: dict[int, Call | HedgedRead | PackedCalls], sequence: int
) -> Call | HedgedRead | PackedCalls | None:
    """Removes and returns a put of a PutMany that the node has answered individually.

    The node then answers every put of that PutMany individually, so the others get their own entries in
    `outstanding`.
    """
    for whole, packed in outstanding.items():
        if isinstance(packed, PackedCalls) and any(call.sequence == sequence for call in packed.calls):
            del outstanding[whole]
            packed.frame.unanswered += len(packed.calls) - 1
            outstanding.update(
                (call.sequence, PackedCalls([cast("Call", call)], packed.frame)) for call in packed.calls
            )
            return outstanding.pop(sequence)
    return None


def grouped(calls: Sequence[Call]) -> list[list[Call]]:
    """Groups the calls that may share an operation, and returns the groups in sending order."""
    ordered: list[list[Call]] = []
    puts: dict[int, list[Call]] = {}  # the batches that can still grow, by group
    gets: dict[tuple[int, wire.Kind], list[Call]] = {}
    written: set[bytes] = set()
    for call in calls:
        kind = call.kind
        if call.level:
            if kind[0] != _GET or call.alone or (written and call.key in written):
                ordered.append([call])
            elif (batch := gets.get((call.group, kind))) is not None:
                batch.append(call)
            else:
                gets[call.group, kind] = [call]
            continue
        written.add(call.key)
        # A put in doubt may have been recorded in its other form: see PutMany in cache.proto.
        if type(kind) is not tuple or call.alone or call.in_doubt or len(kind[0]) > PACKED_VALUE_BYTES_MAX:
            puts.clear()
            ordered.append([call])
        elif (batch := puts.get(call.group)) is not None:
            batch.append(call)
        else:
            ordered.append(puts.setdefault(call.group, [call]))
    return [*ordered, *gets.values()]


def columns(sequence: int, calls: Sequence[Call]) -> bytes:
    """Encodes the calls as one GetMany or PutMany operation."""
    keys = [call.key for call in calls]
    if calls[0].level:
        kind = wire.get_many(keys, wire.encoded(calls[0].kind))
    else:
        sequences, not_afters = [call.sequence for call in calls], [call.not_after for call in calls]
        kind = wire.put_many(keys, [call.kind for call in calls], sequences, not_afters)
    return wire.operation(sequence, b"", b"", kind)
