"""Keeps the operations on plain keys from harming a device's document.

Invariants, from SAFE_DEFAULTS_LEVEL on and in a shard that does not evict:
- Only a document replaces a document.
- A device that has a row in a followed table neither expires nor is deleted alone. Deleting a range has the
  table's job compare everything (tables/service.py).
- A deleted document leaves its version, so that a condition on it does not hold for the next document.
"""

from __future__ import annotations

from typing import Final

from holdfast._shared.device_values import PREFIXES, WOULD_DESTROY, record_in
from holdfast.errors import Reason
from holdfast.v1.device_record_pb2 import DeviceRecord

from holdfast_node import limits
from holdfast_node.cache.keyspace import tombstones
from holdfast_node.cache.keyspace.keyspace import Keyspace
from holdfast_node.cache.keyspace.record import HEADER, HEADER_BYTES
from holdfast_node.cache.op import Op
from holdfast_node.cache.policy import Eviction
from holdfast_node.cache.results import OpResult
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL

_WOULD_DESTROY: Final = OpResult(int(Reason.WRONG_TYPE), message=WOULD_DESTROY)


def refusal(space: Keyspace, op: Op, old: bytes, new: bytes | None) -> OpResult | None:
    """Returns why an operation must not turn the record `old` into `new`, or None if it may."""
    if new is not None and not _is_document(op, new):
        return _WOULD_DESTROY if _document_in(space, old) else None
    table = space.policy.device_rules.table
    is_removal = new is None or HEADER.unpack_from(new)[2] > 0
    if table is None or not is_removal or not op.key.startswith(table.prefix.encode(), space.key_offset):
        return None
    if (document := _document_in(space, old)) is None or not _has_row(document):
        return None
    message = f"the namespace follows the table {table.name}, which owns this device: delete its row instead"
    return OpResult(int(Reason.INVALID), message=message, field="namespace")


def keep_version(space: Keyspace, key: bytes, old: bytes) -> None:
    """Remembers the version of a record that is being deleted, if it is a document.

    These versions get half of the room, so that emptying a namespace leaves some for deleted devices.
    """
    if 2 * space.tombstones.byte_count < limits.TOMBSTONES_BYTES_MAX:
        document = _document_in(space, old)
        if document is not None and document.version:
            tombstones.add(space, key, document.version, is_deleted=False)


def _is_document(op: Op, record: bytes) -> bool:
    """Returns whether a new record is a document. Those of the Devices service need not be decoded."""
    if op.ends_with_revision:
        return record.startswith(PREFIXES, HEADER_BYTES)
    return record_in(record[HEADER_BYTES:]) is not None


def _document_in(space: Keyspace, record: bytes) -> DeviceRecord | None:
    """Returns the document in a stored record, or None if it has none that these rules protect."""
    if space.level < SAFE_DEFAULTS_LEVEL or space.policy.eviction is not Eviction.NOEVICT:
        return None
    return record_in(record[HEADER_BYTES:])


def _has_row(document: DeviceRecord) -> bool:
    if document.HasField("row_deleted"):
        return not document.row_deleted
    return document.HasField("row_version") and document.desired.json != "{}"
