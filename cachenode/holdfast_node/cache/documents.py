"""Keeps the operations on plain keys from harming a device's document, and a full shard from freezing it.

Invariants, from SAFE_DEFAULTS_LEVEL on and in a shard that does not evict:
- Only a document replaces a document.
- A device that has a row in a followed table neither expires nor is deleted alone. Deleting a range has the
  table's job compare everything (tables/service.py).
- A deleted or expired document leaves its version, so that a condition on it does not hold for the next one.
- Only a document that replaces a document may exceed the budget, and only by the reserve.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from holdfast._shared.device_values import PREFIXES, WOULD_DESTROY, has_row, record_in
from holdfast.errors import Reason

from holdfast_node import limits
from holdfast_node.cache.keyspace import tombstones
from holdfast_node.cache.keyspace.keyspace import Keyspace
from holdfast_node.cache.keyspace.record import HEADER, HEADER_BYTES
from holdfast_node.cache.op import UNDO, Op
from holdfast_node.cache.policy import Eviction
from holdfast_node.cache.results import OpResult
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL

_WOULD_DESTROY: Final = OpResult(int(Reason.WRONG_TYPE), message=WOULD_DESTROY)


def refusal(space: Keyspace, op: Op, old: bytes, new: bytes | None) -> OpResult | None:
    """Returns why an operation must not turn the record `old` into `new`, or None if it may."""
    if not _protects(space):
        return None
    if new is not None and not _is_document(op, new):
        if not record_in(old[HEADER_BYTES:]):
            return None
        return _WOULD_DESTROY
    table = space.policy.device_rules.table
    is_removal = new is None or HEADER.unpack_from(new)[2] > 0
    if table is None or not is_removal or not op.key.startswith(table.prefix.encode(), space.key_offset):
        return None
    if not has_row(old[HEADER_BYTES:]):
        return None
    message = f"the namespace follows the table {table.name}, which owns this device: delete its row instead"
    return OpResult(int(Reason.INVALID), message=message, field="namespace")


def fits_reserve(space: Keyspace, op: Op, old: bytes | None, growth: int) -> bool:
    """Returns whether a write that `refusal` allows may exceed the budget, by its claim on the reserve."""
    if not op.reserve or old is None or not _protects(space):
        return False
    budget_bytes = space.policy.budget_bytes
    reserve_bytes = max(budget_bytes // limits.RESERVE_FRACTION, limits.RESERVE_BYTES_MIN)
    if op.reserve != UNDO:
        reserve_bytes //= limits.BOOKKEEPING_FRACTION
    if space.pages.byte_count + growth > budget_bytes + reserve_bytes:
        return False
    return record_in(old[HEADER_BYTES:]) is not None


def keep_version(space: Keyspace, key: bytes, old: bytes) -> None:
    """Remembers the version of a record that is being deleted, if it is a document.

    These versions get half of the room, so that emptying a namespace leaves some for deleted devices.
    """
    document = record_in(old[HEADER_BYTES:]) if _protects(space) else None
    if document is None or not document.version:
        return
    if 2 * space.tombstones.byte_count < limits.TOMBSTONES_BYTES_MAX:
        tombstones.add(space, key, document.version, is_deleted=False)
    else:
        tombstones.forget_version(space, document.version)


def keeping_versions(space: Keyspace, keys: Iterable[bytes]) -> Iterator[bytes]:
    """Yields keys for the caller to remove, and remembers the version of each document among them."""
    for key in keys:
        record = space.pages.get(key)
        if record is not None and record.startswith(PREFIXES, HEADER_BYTES):
            keep_version(space, key, record)
        yield key


def _is_document(op: Op, record: bytes) -> bool:
    """Returns whether a new record is a document. Those of the Devices service need not be decoded."""
    if op.ends_with_revision:
        return record.startswith(PREFIXES, HEADER_BYTES)
    return record_in(record[HEADER_BYTES:]) is not None


def _protects(space: Keyspace) -> bool:
    return space.level >= SAFE_DEFAULTS_LEVEL and space.policy.eviction is Eviction.NOEVICT
