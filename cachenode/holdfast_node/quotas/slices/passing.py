"""Which frames may pass others that wait for room (shard/writes.py). Pure.

Deletes make room, and renewals keep leases alive, so neither waits for a slice or for memory.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from holdfast_node.cache.op import CONFIRM, DELETE, GET, TOUCH, Op

_ADDS_NOTHING = (DELETE, TOUCH, GET, CONFIRM)


def is_upkeep(ops: Sequence[Op]) -> bool:
    """Whether these writes only delete and renew keys."""
    return all(
        op.kind in _ADDS_NOTHING if op.txn is None else is_upkeep(op.txn.then + op.txn.otherwise)
        for op in ops
    )


def is_independent(ops: Sequence[Op], earlier: Iterable[Sequence[Op]]) -> bool:
    """Whether the writes have no key in common with the earlier frames. A range may have any key."""
    if all(op.kind == CONFIRM for op in ops):  # it changes no key
        return True
    keys = {key for op in ops for key in op.keys()}  # noqa: SIM118 - no dict
    has_range = any(op.range is not None for op in ops)
    return not any(
        has_range or op.range is not None or not keys.isdisjoint(op.keys())
        for frame in earlier
        for op in frame
    )
