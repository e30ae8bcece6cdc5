"""Parses one operation of a frame that the node forwards, as unary.py parses a request.

Text fields become bytes here, and the gateway validates everything else. These functions are pure, and raise
only HoldfastError.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final

from google.protobuf.message import DecodeError as WireError
from holdfast.v1 import cache_pb2 as pb
from msgspec import Struct

from holdfast_node import limits
from holdfast_node.cache.bounds import DecodeError, check_known
from holdfast_node.cache.encoding.operations import TEXT_FIELDS
from holdfast_node.cache.op import DEVICE_METHODS
from holdfast_node.requests import messages
from holdfast_node.requests.field_count import parse
from holdfast_node.requests.omissions import ALL_KEYS
from holdfast_node.rpc.cache import unary
from holdfast_node.rpc.cache.key_order import Access

_OF_ONE_KEY: Final = frozenset(("get", "put", "delete", "compare_and_set", "increment", "touch"))
_TXN_PARTS_MAX: Final = limits.TXN_COMPARES_MAX + limits.TXN_OPERATIONS_MAX


class Parsed(Struct):
    """An operation whose text fields have been converted to bytes.

    Attributes:
        keys: The keys that the operation touches, or nothing for a range.
        is_changed: Whether the operation differs from the bytes that it was parsed from.
    """

    operation: pb.Operation
    access: Access
    keys: Collection[bytes]
    is_changed: bool
    is_for_device: bool = False


def parse_operation(data: bytes) -> pb.Operation:
    """Parses an Operation message, or raises INVALID."""
    try:
        return parse(pb.Operation, data)
    except WireError as error:
        raise messages.invalid("", f"the bytes are not a holdfast.v1.Operation: {error}") from None


def parsed(operation: pb.Operation, *, has_session: bool) -> Parsed:
    """Converts an operation's text fields to bytes in place, and finds the keys it reads or writes.

    Raises INVALID.
    """
    try:
        check_known("", operation)
    except DecodeError as error:
        raise messages.refusal_of(error) from None
    if has_session and not 1 <= operation.sequence <= limits.SEQUENCE_MAX:
        raise messages.invalid("sequence", "is required, at least 1 and below 2^63")
    if operation.not_after_ms and not has_session:
        raise messages.invalid(
            "not_after_ms", "needs a session: leave it out, or begin the stream with `hello`"
        )
    if not has_session:
        operation.sequence = 0  # the gateway gives it one
    if is_changed := any(map(operation.HasField, TEXT_FIELDS)):
        _convert_text(operation)
    kind = operation.WhichOneof("kind")
    if kind in DEVICE_METHODS:
        return _parsed_device_operation(operation, kind)
    access, keys = _access_of(operation, kind)
    return Parsed(operation, access, keys, is_changed)


def _parsed_device_operation(operation: pb.Operation, kind: str) -> Parsed:
    request = getattr(operation, kind)
    if operation.key:
        raise messages.invalid("key", f"must be absent: {kind} names the keys")
    try:
        check_known(kind, request)
    except DecodeError as error:
        raise messages.refusal_of(error) from None
    access = Access.READ if kind == "get_device" else Access.WRITE
    return Parsed(operation, access, (request.device.encode(),), is_changed=False, is_for_device=True)


def _access_of(operation: pb.Operation, kind: str | None) -> tuple[Access, Collection[bytes]]:
    if kind == "delete" and operation.delete.HasField("range"):
        return Access.WRITE_RANGE, ()
    if kind in _OF_ONE_KEY:
        return _access_to_key(operation, kind), (operation.key,)
    if kind == "scan":
        return Access.READ_RANGE, ()
    if kind == "txn":
        txn = operation.txn
        if len(txn.compares) + len(txn.then) + len(txn.otherwise) > _TXN_PARTS_MAX:
            return Access.WRITE, ()  # so the gateway refuses it immediately
        parts: tuple[Any, ...] = (*txn.compares, *txn.then, *txn.otherwise)
        return Access.WRITE, {part.key for part in parts}
    if kind is None:
        raise messages.invalid("kind", "is required: one of get, put, delete, ...")
    raise messages.invalid(kind, "cannot be forwarded: send an operation for each key, in one frame")


def _access_to_key(operation: pb.Operation, kind: str) -> Access:
    if kind == "get":
        return Access.READ
    if kind == "put" and not (unary.has_condition(operation.put) or operation.put.cached):
        return Access.PUT
    if kind == "increment":
        part = operation.increment
        if not (part.HasField("minimum") or part.HasField("maximum") or part.cached):
            return Access.INCREMENT
    return Access.WRITE


def _convert_text(operation: pb.Operation) -> None:
    kind = operation.WhichOneof("kind")
    if operation.HasField("key_text"):
        if operation.key:
            raise messages.invalid("key_text", "excludes key")
        operation.key = operation.key_text.encode()
    if operation.HasField("value_text"):
        if kind not in (None, "put", "compare_and_set"):
            raise messages.invalid("value_text", f"is for a put or a compare_and_set, this is a {kind}")
        part = getattr(operation, kind or "put")
        part.SetInParent()
        unary.fill_value(part, operation, kind or "put")
    if operation.HasField("prefix_text"):
        _convert_prefix(operation, kind)
    if operation.HasField("txn_text"):
        if other := operation.WhichOneof("kind"):
            raise messages.invalid("txn_text", f"excludes {other}")
        operation.txn.CopyFrom(unary.plain_txn(operation.txn_text))
    for name in TEXT_FIELDS:
        operation.ClearField(name)


def _convert_prefix(operation: pb.Operation, kind: str | None) -> None:
    if kind not in ("scan", "delete"):
        raise messages.invalid("prefix_text", "needs a scan or a delete")
    if kind == "delete" and not operation.prefix_text:  # an empty variable must not delete everything
        raise messages.invalid("prefix_text", f"is empty; {ALL_KEYS}")
    keys = getattr(operation, kind).range
    if keys.prefix or keys.start or keys.end:
        raise messages.invalid("prefix_text", f"excludes {kind}.range.prefix, start and end")
    keys.prefix = operation.prefix_text.encode()
