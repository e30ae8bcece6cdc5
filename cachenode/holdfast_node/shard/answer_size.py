"""Estimates how many bytes of values a write will answer with.

Some writes return values: the previous one, or what a transaction has read. Every replica produces them when
it applies the write. The node that proposes it checks the size first, so that a write whose answer is too
large is refused before anything has happened. Outstanding entries can still change the answer, so the size is
checked again when the answer is sent.

Pure: reads a state, changes nothing.
"""

from __future__ import annotations

from holdfast_node import limits
from holdfast_node.cache.keyspace.bucket import HEADER, HEADER_BYTES
from holdfast_node.cache.op import (
    DELETE,
    GET,
    INCREMENT,
    KIND_AT,
    NO_REVISION,
    PUT,
    RETURN_PREVIOUS_AT,
    TXN,
    Compare,
    Op,
)
from holdfast_node.cache.state import State

# An int64 as text.
_NUMBER_BYTES = 20


def answers_values(op: Op) -> bool:
    """Whether a write answers with values."""
    return op[RETURN_PREVIOUS_AT] or op[KIND_AT] == TXN


def too_large(size_bytes: int) -> str:
    """The message for an answer that no gRPC message can hold."""
    most = limits.ANSWER_BYTES_MAX
    return (
        f"the answer would have {size_bytes} bytes, and {most} are allowed; read fewer keys in one operation"
    )


def answer_bytes(state: State, op: Op) -> int:
    """Bytes of the values that the write would return if it were applied now."""
    record = state._space.buckets.get  # State.get copies values
    if op.txn is None:
        return _value_bytes(record(op.key)) if op.return_previous else 0
    compares, then, otherwise = op.txn
    steps = then if all(_holds(compare, record(compare.key)) for compare in compares) else otherwise
    written: dict[bytes, int] = {}  # sizes of the values that earlier steps write
    total = 0
    for step in steps:
        before = written.get(step.key)
        if before is None:
            before = _value_bytes(record(step.key))
        if step.kind == GET or step.return_previous:
            total += before
        if step.kind == PUT:
            written[step.key] = len(step.value)
        elif step.kind == INCREMENT:
            written[step.key] = _NUMBER_BYTES
        elif step.kind == DELETE:
            written[step.key] = 0
    return total


def _value_bytes(record: bytes | None) -> int:
    return 0 if record is None else len(record) - HEADER_BYTES


def _holds(compare: Compare, record: bytes | None) -> bool:
    if compare.revision == NO_REVISION:
        return compare.exists == (record is not None)
    present: int = 0 if record is None else HEADER.unpack_from(record)[1]
    return compare.revision == present
