"""Estimates how much writes would add to a shard and how large their responses would be.

The estimates are made before the writes are proposed, and change nothing. Growth errs on the large side:
every condition is assumed to hold, both branches of a transaction count, and nothing is subtracted for keys
that are deleted or shrink. operations.py decides what a write really does.

A write whose response would be too large is refused before it has any effect. Pending entries can still
change the response, so its size is checked again when it is sent.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from holdfast_node import limits
from holdfast_node.cache.keyspace.keyspace import Keyspace
from holdfast_node.cache.keyspace.record import HEADER_BYTES
from holdfast_node.cache.op import (
    COMPARE_AND_SET,
    DELETE,
    EITHER,
    GET,
    INCREMENT,
    INT64_MIN,
    NO_REVISION,
    PUT,
    PUT_MANY,
    TXN,
    Op,
)
from holdfast_node.cache.operations import branch
from holdfast_node.cache.policy import Size
from holdfast_node.limits import KEY_OVERHEAD_BYTES

_LONGEST_NUMBER = b"%d" % INT64_MIN


class Growth(NamedTuple):
    """An estimate of how much a set of writes would grow a shard.

    Attributes:
        total: The size that all the writes add together.
        largest: The largest size of the keys of a single write, among the writes that add anything.
    """

    total: Size
    largest: Size


def growth(space: Keyspace, ops: Iterable[Op]) -> Growth:
    """Estimates how much the writes would add to the shard.

    Deletes, touches and overwrites that do not lengthen a value add nothing.
    """
    more_bytes = more_keys = most_bytes = most_keys = 0
    for items in _writes(ops):
        written, before = 0, more_bytes
        for key, value in items:
            size = len(key) + len(value) + KEY_OVERHEAD_BYTES
            written += size
            old = space.pages.get(key)
            more_bytes += size if old is None else max(0, len(value) + HEADER_BYTES - len(old))
            more_keys += old is None
        if more_bytes > before:
            most_bytes, most_keys = max(most_bytes, written), max(most_keys, len(items))
    return Growth(Size(more_bytes, more_keys), Size(most_bytes, most_keys))


def none_fits(space: Keyspace, ops: Sequence[Op]) -> bool:
    """Returns whether every write is an unconditional put of a new key that no eviction makes room for.

    This result is exact, not an estimate.
    """
    free_bytes = space.policy.budget_bytes - space.kept().bytes
    return all(
        op.kind in (PUT, PUT_MANY) and op.if_revision == NO_REVISION and op.presence == EITHER for op in ops
    ) and all(
        len(key) + len(value) + KEY_OVERHEAD_BYTES > free_bytes and space.pages.get(key) is None
        for items in _writes(ops)
        for key, value in items
    )


def _writes(ops: Iterable[Op]) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yields the keys and values of each atomic write."""
    for op in ops:
        if op.many is not None:
            yield from ([item] for item in zip(op.many.keys, op.many.values, strict=True))
        elif op.txn is not None:
            yield _values(op.txn.then)
            yield _values(op.txn.otherwise)
        else:
            yield _values((op,))


def _values(steps: Iterable[Op]) -> list[tuple[bytes, bytes]]:
    return [
        (step.key, _LONGEST_NUMBER if step.kind == INCREMENT else step.value)
        for step in steps
        if step.kind in (PUT, COMPARE_AND_SET, INCREMENT)
    ]


def returns_values(op: Op) -> bool:
    """Returns whether the response to a write can contain values."""
    return op.return_previous or op.kind == TXN


def too_large(size_bytes: int) -> str:
    """Returns the error message for a response that is too large for a gRPC message."""
    bytes_max = limits.ANSWER_BYTES_MAX
    return (
        f"the answer would have {size_bytes} bytes, and {bytes_max} are allowed;"
        " read fewer keys in one operation"
    )


def answer_bytes(space: Keyspace, op: Op) -> int:
    """Returns the total size of the values that the write would return if it were applied now."""
    record = space.pages.get
    if op.txn is None:
        return _value_bytes(record(op.key)) if op.return_previous else 0
    written: dict[bytes, int] = {}  # sizes of the values that earlier steps write
    total = 0
    for step in branch(space, op.txn):
        before = written.get(step.key)
        if before is None:
            before = _value_bytes(record(step.key))
        if step.kind == GET or step.return_previous:
            total += before
        if step.kind == PUT:
            written[step.key] = len(step.value)
        elif step.kind == INCREMENT:
            written[step.key] = len(_LONGEST_NUMBER)
        elif step.kind == DELETE:
            written[step.key] = 0
    return total


def _value_bytes(record: bytes | None) -> int:
    return 0 if record is None else len(record) - HEADER_BYTES
