"""Turns unary requests into the operations that streams carry. Text fields become bytes here.

Keys and values can be given as text, in separate fields beside the ones in bytes. The node that receives the
call converts both into the same Operation. So text never reaches a log or another node.

These functions are pure, and raise only HoldfastError.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Any, NamedTuple

from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE, LOWEST_KEY
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types

from holdfast_node import limits
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.requests import messages
from holdfast_node.requests.omissions import ALL_KEYS
from holdfast_node.requests.request import RequestSpec, for_gets
from holdfast_node.rpc import convert

_GET_BYTES_MIN = 5
_OPTIONS_BYTES_MAX = 16  # the size of a GetRequest's fields after the key, without a token
_ONE_BYTE_END = 128  # a smaller size takes one byte
# Tags: GetRequest.key and Key.namespace; Key.key; Key.key_text.
_FIRST_TAG, _KEY_TAG, _KEY_TEXT_TAG = 0x0A, 0x12, 0x1A
# Fields of a unary request, the operation's field that each became, and its name in the request.
_GIVEN_AS = (
    ("request_id", "not_after_ms", "request_id.not_after_ms"),
    ("request_id", "sequence", "request_id.sequence"),
    ("txn_text", "txn", "txn_text"),
    ("value_text", "put.value", "value_text"),
    ("value_text", "compare_and_set.value", "value_text"),
    *(
        (f"{name}_text", f"{kind}.range.{name}", f"{name}_text")
        for kind in ("scan", "delete")
        for name in ("prefix", "start", "end")
    ),
)


def key_of(name: pb.Key) -> tuple[str, bytes]:
    """Returns the namespace and the key. Raises INVALID."""
    key = name.key or name.key_text.encode()
    if not key and name.WhichOneof("name") is None:
        raise messages.invalid("key", "is required: key, or key_text")
    return name.namespace or DEFAULT_NAMESPACE, key


def _with_request_id(namespace: str, operation: pb.Operation, request: Any) -> RequestSpec:
    """Wraps a write, with the request id that the caller chose, if any."""
    if not request.HasField("request_id"):
        return RequestSpec(namespace, operation)
    name: pb.RequestId = request.request_id
    check_request_id(name.session, name.sequence, name.not_after_ms, name.answered_below)
    operation.sequence, operation.not_after_ms = name.sequence, name.not_after_ms
    return RequestSpec(namespace, operation, name.session, answered_below=name.answered_below)


def check_request_id(
    session: bytes, sequence: int, not_after_ms: int, answered_below: int, count: int = 1
) -> None:
    """Validates a request id that stands for `count` consecutive sequences, or raises INVALID."""
    if len(session) != limits.SESSION_ID_BYTES:
        size = len(session)
        raise messages.invalid(
            "request_id.session", f"must have {limits.SESSION_ID_BYTES} bytes, but has {size}"
        )
    if session.startswith(IDEMPOTENT):
        raise messages.invalid("request_id.session", "is reserved: use 16 random bytes")
    if not 1 <= sequence <= limits.SEQUENCE_MAX - (count - 1):
        raise messages.invalid("request_id.sequence", "is required, at least 1 and below 2^63")
    if not 1 <= not_after_ms < 2**63:
        raise messages.invalid(
            "request_id.not_after_ms",
            "is required: stamp_ms of GetTime or of an earlier answer, plus the time for retries",
        )
    if answered_below > sequence:
        raise messages.invalid(
            "request_id.answered_below",
            f"is {answered_below}, but this write with sequence {sequence} has no answer yet:"
            " send the lowest sequence that you wait for",
        )


def fill_value(part: Any, request: Any, field: str) -> None:
    """Copies the request's `value_text`, if it is set, into `part.value`."""
    if request.HasField("value_text"):
        if part.value:
            raise messages.invalid("value_text", f"excludes {field}.value")
        part.value = request.value_text.encode()


def _session_token(part: pb.Get | pb.Scan, token: types.Token) -> bytes:
    """Returns the encoded token of a SESSION read, or empty bytes for other levels.

    Without a token, the read becomes linearizable. A token that names only its cluster says that nothing was
    seen.
    """
    if part.level != types.LEVEL_SESSION:
        return b""
    if not (token.entries or token.cluster_id):
        part.level = types.LEVEL_LINEARIZABLE
    data: bytes = token.SerializeToString()
    messages.check_token_size(data)
    return data


def get_of(data: bytes) -> tuple[RequestSpec, bool, bytes]:
    """Parses a GetRequest into its options, whether it wants text, and its key.

    Most requests differ only in their keys, so the meaning of the bytes around the key is cached. Raises
    HoldfastError for an invalid request.
    """
    if len(data) >= _GET_BYTES_MIN:
        # The field `key`: tag, size, [tag, size, namespace], tag, size, key.
        start, end = 6 + data[3] if data[2] == _FIRST_TAG else 4, 2 + data[1]
        if start < end <= len(data) <= end + _OPTIONS_BYTES_MAX and (
            known := _around_key(data[:start], data[end:])
        ):
            options, wants_text, _ = known
            key = data[start:end]
            if data[start - 2] == _KEY_TAG or key.isascii():
                return options, wants_text, key
    return _parse_get(data)


@lru_cache(maxsize=1024)
def _around_key(before: bytes, after: bytes) -> tuple[RequestSpec, bool, bytes] | None:
    """Parses a GetRequest from the bytes before and after its key, using a placeholder key.

    Returns None if these bytes do not enclose the request's key.
    """
    key_tag, key_size = before[-2:]
    if before[0] != _FIRST_TAG or key_tag not in (_KEY_TAG, _KEY_TEXT_TAG):
        return None
    if before[1] >= _ONE_BYTE_END or before[1] != len(before) - 2 + key_size:
        return None
    if convert.parsed(pb.GetRequest, after).HasField("key"):
        return None
    return _parse_get(before + b"k" * key_size + after)


def _parse_get(data: bytes) -> tuple[RequestSpec, bool, bytes]:
    request = convert.parsed(pb.GetRequest, data)
    namespace, key = key_of(request.key)
    token = _session_token(request.get, request.token)
    return for_gets(namespace, request.get, token), request.text, key


def _put(request: pb.PutRequest) -> RequestSpec:
    namespace, key = key_of(request.key)
    operation = pb.Operation(key=key)
    (put := operation.put).CopyFrom(request.put)
    fill_value(put, request, "put")
    return _with_request_id(namespace, operation, request)


def _delete(request: pb.DeleteRequest) -> RequestSpec:
    """Converts a request to delete one key or a range."""
    operation = pb.Operation(delete=request.delete)
    given = convert.range_texts(request)
    for name in given:
        # An empty variable in somebody's script must not delete everything.
        if not getattr(request, name):
            raise messages.invalid(name, f"is empty; {ALL_KEYS}")
    if given:
        convert.fill_range(operation.delete.range, request, "delete.range")
    if request.all_keys:
        keys = operation.delete.range
        if keys.prefix or keys.start or keys.end:
            raise messages.invalid("all_keys", "excludes a prefix, a start and an end")
        keys.start = LOWEST_KEY
    if not operation.delete.HasField("range"):
        namespace, operation.key = key_of(request.key)
    elif request.key.WhichOneof("name") is not None:
        raise messages.invalid("key", "must be absent when a range is deleted; only its namespace counts")
    else:
        namespace = request.key.namespace or DEFAULT_NAMESPACE
    return _with_request_id(namespace, operation, request)


def _compare_and_set(request: pb.CompareAndSetRequest) -> RequestSpec:
    namespace, key = key_of(request.key)
    operation = pb.Operation(key=key, compare_and_set=request.compare_and_set)
    fill_value(operation.compare_and_set, request, "compare_and_set")
    return _with_request_id(namespace, operation, request)


def _increment(request: pb.IncrementRequest) -> RequestSpec:
    namespace, key = key_of(request.key)
    return _with_request_id(namespace, pb.Operation(key=key, increment=request.increment), request)


def _touch(request: pb.TouchRequest) -> RequestSpec:
    namespace, key = key_of(request.key)
    return _with_request_id(namespace, pb.Operation(key=key, touch=request.touch), request)


def _scan(request: pb.ScanRequest) -> RequestSpec:
    operation = pb.Operation(scan=request.scan)
    convert.fill_range(operation.scan.range, request, "scan.range")
    token = _session_token(operation.scan, request.token)
    return RequestSpec(request.namespace or DEFAULT_NAMESPACE, operation, token=token)


def _txn(request: pb.TxnRequest) -> RequestSpec:
    operation = pb.Operation(txn=request.txn)
    if request.HasField("txn_text"):
        if request.HasField("txn"):
            raise messages.invalid("txn_text", "excludes txn")
        operation.txn.CopyFrom(plain_txn(request.txn_text))
    elif not request.HasField("txn"):
        raise messages.invalid("txn", "is required: txn, or txn_text")
    return _with_request_id(request.namespace or DEFAULT_NAMESPACE, operation, request)


def plain_txn(txn: pb.TxnText) -> pb.Txn:
    """Converts a text transaction to one with keys and values as bytes, or raises INVALID."""
    plain = pb.Txn()
    for at, compare in enumerate(txn.compares):
        added = plain.compares.add(key=_text_key(compare, f"txn_text.compares[{at}]"))
        test = compare.WhichOneof("test")
        if test is not None:  # if it is None, the decoder reports the missing field
            setattr(added, test, getattr(compare, test))
    for name, steps, target in (
        ("then", txn.then, plain.then),
        ("otherwise", txn.otherwise, plain.otherwise),
    ):
        for at, step in enumerate(steps):
            _plain_step(step, target.add(), f"txn_text.{name}[{at}]")
    return plain


def _plain_step(step: pb.TxnOperationText, plain: pb.TxnOperation, field: str) -> None:
    plain.key = _text_key(step, field)
    kind = step.WhichOneof("kind")
    if kind is not None:
        getattr(plain, kind).CopyFrom(getattr(step, kind))
    if step.HasField("value_text"):
        if kind not in {None, "put"}:
            raise messages.invalid(f"{field}.value_text", f"is for a put, this is a {kind}")
        if plain.put.value:
            raise messages.invalid(f"{field}.value_text", "excludes put.value")
        plain.put.value = step.value_text.encode()
        plain.put.SetInParent()


def _text_key(part: Any, field: str) -> bytes:
    name = part.WhichOneof("name")
    if name is None:
        raise messages.invalid(f"{field}.key", "is required: key, or key_text")
    key: bytes = part.key if name == "key" else part.key_text.encode()
    return key


_READERS: dict[type, Callable[[Any], RequestSpec]] = {
    pb.PutRequest: _put,
    pb.DeleteRequest: _delete,
    pb.CompareAndSetRequest: _compare_and_set,
    pb.IncrementRequest: _increment,
    pb.TouchRequest: _touch,
    pb.ScanRequest: _scan,
    pb.TxnRequest: _txn,
}


def decode_request(request: Any) -> RequestSpec:
    """Converts a write or scan request of holdfast.v1.Cache for the gateway, or raises HoldfastError."""
    return _READERS[type(request)](request)


class Items(NamedTuple):
    """The items of a GetMany or PutMany.

    Attributes:
        size_bytes: The size of the request.
        request_at: Returns the request for the item at an index, or raises HoldfastError.
        keys: The keys of a GetMany. A PutMany has its keys in its operations.
    """

    namespace: str
    total: int
    size_bytes: int
    request_at: Callable[[int], RequestSpec]
    keys: Sequence[bytes] = ()


def items_of_get(request: pb.GetManyRequest) -> Items:
    """Returns the items of a GetMany, or raises HoldfastError if the call as a whole is invalid."""
    if request.keys and request.keys_text:
        raise messages.invalid("keys_text", "excludes keys")
    total, namespace = len(request.keys or request.keys_text), request.namespace or DEFAULT_NAMESPACE
    size_bytes = _checked_size(request, "keys_text" if request.keys_text else "keys", total)
    get = pb.Get()
    get.CopyFrom(request.get)
    token = _session_token(get, request.token)
    keys = request.keys or [text.encode() for text in request.keys_text]
    shared = for_gets(namespace, get, token, is_item=True)
    return Items(namespace, total, size_bytes, lambda _: shared, keys)


def items_of_put(request: pb.PutManyRequest) -> Items:
    """Returns the items of a PutMany, or raises HoldfastError if the call as a whole is invalid."""
    total, namespace = len(request.rows), request.namespace or DEFAULT_NAMESPACE
    size_bytes = _checked_size(request, "rows", total)
    if request.HasField("request_id"):
        name = request.request_id
        check_request_id(name.session, name.sequence, name.not_after_ms, name.answered_below, total)
    # Each row is retried by itself, so two puts of one key could take effect in either order.
    first_with: dict[bytes, int] = {}
    for at, row in enumerate(request.rows):
        key = row.key or row.key_text.encode()
        if key and first_with.setdefault(key, at) != at:
            message = (
                f"is also the key of rows[{first_with[key]}]; rows have no order: send only the last value"
            )
            raise messages.invalid(f"rows[{at}].key", message)
    return Items(namespace, total, size_bytes, partial(_put_row, namespace, request))


def _checked_size(request: Any, field: str, total: int) -> int:
    if not 1 <= total <= limits.MANY_ITEMS_MAX:
        raise messages.invalid(field, f"must have 1 to {limits.MANY_ITEMS_MAX} items, but has {total}")
    size_bytes: int = request.ByteSize()
    if size_bytes > limits.MANY_REQUEST_BYTES_MAX:
        message = f"may have {limits.MANY_REQUEST_BYTES_MAX} bytes, but has {size_bytes}: make several calls"
        raise messages.invalid(field, message)
    return size_bytes


def _put_row(namespace: str, request: pb.PutManyRequest, at: int) -> RequestSpec:
    row, name = request.rows[at], request.request_id
    if row.put.return_previous:
        raise messages.invalid("put.return_previous", "is not possible in a row: call Put")
    operation = pb.Operation(key=row.key or row.key_text.encode(), put=row.put)
    fill_value(operation.put, row, "put")
    if name.session:
        operation.sequence, operation.not_after_ms = name.sequence + at, name.not_after_ms
    return RequestSpec(namespace, operation, name.session, answered_below=name.answered_below, is_item=True)


def put_many_retry_error(request: pb.PutManyRequest) -> HoldfastError | None:
    """Returns an error if a PutMany has a conditional put but no request id, so a retry is unsafe."""
    if request.HasField("request_id"):
        return None
    row = next((row for row in request.rows if has_condition(row.put)), None)
    return None if row is None else retry_error(pb.Operation(put=row.put))


def has_condition(put: pb.Put) -> bool:
    """Returns whether the put depends on the state of its key."""
    return put.HasField("if_revision") or put.if_absent or put.if_present


def retry_error(operation: pb.Operation) -> HoldfastError | None:
    """Returns the error that refuses a gRPC client's automatic retry of a write without a request id.

    Returns None if applying the operation twice has the same effect as applying it once.
    """
    kind = operation.WhichOneof("kind")
    part: Any = getattr(operation, kind or "get")
    if kind in {"get", "scan", "touch"}:
        return None
    if kind in {"put", "delete"}:
        is_conditional = has_condition(part) if kind == "put" else part.HasField("if_revision")
        if not (is_conditional or part.return_previous):
            return None
    why = (
        f"the gRPC client is retrying this {kind} automatically, and an earlier attempt may have taken effect"
    )
    return messages.invalid("request_id", f"is needed, or the metadata idempotency-key: {why}").under(
        Outcome.UNKNOWN
    )


def as_given(exc: HoldfastError, request: Any) -> HoldfastError:
    """Returns the error with its field named as in the caller's request, not as in the operation."""
    field, message = exc.field, exc.message
    if exc.reason is not Reason.INVALID or not field:
        return exc
    known = request.DESCRIPTOR.fields_by_name
    for given, plain, name in _GIVEN_AS:
        is_meant = field == plain or field.startswith(plain + ".")
        if not is_meant or given not in known or not request.HasField(given):
            continue
        named = name + field[len(plain) :]
        if message.startswith(field):
            message = named + message[len(field) :]
        elif given == "request_id":
            message = f"{named} {message}"
        return error(exc.reason, message, outcome=exc.outcome, field=named)
    return exc
