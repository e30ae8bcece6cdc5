"""The methods that write one key, on the short path: reads their requests, and finishes the calls with bytes.

A request that is invalid, large, traced or retried by its gRPC client, or that asks for the previous value,
takes the general path. tests/virtual/test_unary_writes.py checks that both paths give the same.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property, lru_cache
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError as WireError
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast._shared.varints import VARINTS, VARINTS_END, varint
from holdfast.errors import HoldfastError
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types

from holdfast_node import limits
from holdfast_node.cache.encoding.operations import decode_each
from holdfast_node.cache.op import COMPARE_AND_SET, DELETE, INCREMENT, PUT, TOUCH, Op
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.requests.call import Call, StatusError
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.methods import General
from holdfast_node.rpc.cache import idempotency, unary
from holdfast_node.rpc.cache.call_writes import REQUEST_BYTES_MAX, CallWrites
from holdfast_node.rpc.cache.write_attempts import KeyWrite

_CACHED_BYTES_MAX: Final = 64
_PUT_TAG: Final = b"\x4a"  # Operation.put
_VALUE_TAG: Final = b"\x0a"  # Put.value
_UINT64_END: Final = 1 << 64
_VALID_HEAD: Final = pb.Operation(sequence=1, key=b"k", not_after_ms=1).SerializeToString()
assert REQUEST_BYTES_MAX < VARINTS_END, "the table has the size of every part"


# ---- requests ----


def _is_plain(change: bytes) -> bool:
    """Whether it is valid for any key, and returns no value."""
    return _decodes_as_plain(change) if len(change) > _CACHED_BYTES_MAX else _is_frequent_plain(change)


def _decodes_as_plain(change: bytes) -> bool:
    (op,) = decode_each([_VALID_HEAD + change])
    return isinstance(op, Op) and not op.return_previous


_is_frequent_plain = lru_cache(256)(_decodes_as_plain)


def _change_of_put(request: pb.PutRequest) -> bytes:
    """Only its options need a check, and most puts have the same. It empties the request's value."""
    put = request.put
    value = put.value
    if value:
        put.value = b""
    options = put.SerializeToString()
    if request.HasField("value_text"):
        if value:
            return b""
        value = request.value_text.encode()
    if options and not _is_plain(_PUT_TAG + VARINTS[len(options)] + options):
        return b""
    content = _VALUE_TAG + VARINTS[len(value)] + value + options if value else options
    return _PUT_TAG + VARINTS[len(content)] + content


def _change_of_other(request: Any) -> bytes:
    """Raises HoldfastError."""
    operation = unary.asked(request).operation
    operation.sequence, operation.key, operation.not_after_ms = 0, b"", 0
    change: bytes = operation.SerializeToString()
    return change if _is_plain(change) else b""


class WriteMethod(NamedTuple):
    """A method of Cache.

    Attributes:
        request: its message class.
        kind: of its `Op`.
        change_of: a request's `KeyWrite.change`. Empty: it is not for the short path.
    """

    request: Any
    kind: int
    change_of: Callable[[Any], bytes]


WRITE_METHODS: Final = (
    WriteMethod(pb.PutRequest, PUT, _change_of_put),
    WriteMethod(pb.DeleteRequest, DELETE, _change_of_other),
    WriteMethod(pb.CompareAndSetRequest, COMPARE_AND_SET, _change_of_other),
    WriteMethod(pb.IncrementRequest, INCREMENT, _change_of_other),
    WriteMethod(pb.TouchRequest, TOUCH, _change_of_other),
)


class UnaryWrites:
    """The calls of one method. It is the `Responder` of their writes."""

    def __init__(
        self,
        context: NodeContext,
        gateway: Gateway,
        method: WriteMethod,
        status_of: Callable[[Any, Call, HoldfastError], StatusError],
    ) -> None:
        """status_of: makes the status for the error of a request."""
        self._context = context
        self._method = method
        self._status_of = status_of
        self._writes = CallWrites(context, gateway, method.kind, self)

    def take(self, data: bytes, call: Call, general: General) -> None:
        """Serves a call."""
        is_usual = len(data) <= REQUEST_BYTES_MAX and not (
            call.is_repeated or call.is_forwarded or call.spans
        )
        try:
            is_taken = is_usual and self._add(data, call, general)
        except (WireError, HoldfastError):
            is_taken = False
        if not is_taken:
            general(data, call)

    def _add(self, data: bytes, call: Call, general: General) -> bool:
        """False, or an exception: the request is not for the short path."""
        request = self._method.request.FromString(data)
        name = request.key
        key = name.key or name.key_text.encode()
        change = self._method.change_of(request)
        if not (change and 0 < len(key) <= limits.KEY_BYTES_MAX):
            return False
        write, session, metadata = KeyWrite(key, change, call, data, general), b"", call.metadata
        has_idempotency_key = metadata is not None and metadata.idempotency_key is not None
        if request.HasField("request_id"):
            if has_idempotency_key:
                return False
            request_id = request.request_id
            session = request_id.session
            write.sequence = request_id.sequence
            write.not_after_ms = request_id.not_after_ms
            write.answered_below = request_id.answered_below
            unary.check_request_id(session, write.sequence, write.not_after_ms, write.answered_below)
        elif has_idempotency_key:
            session = IDEMPOTENT
            write.sequence = idempotency.begin(call, key)
        self._writes.add(name.namespace or DEFAULT_NAMESPACE, session, write)
        return True

    # ---- responses ----

    def header(self, node: int, token_entry: bytes, applied_index: int, stamp_ms: int) -> bytes:
        """The field `header` of a response."""
        context = self._context
        origin = _token_origin(context.cluster_id, context.incarnation)
        token = b"".join((origin, b"\x12", VARINTS[len(token_entry)], token_entry))  # `entries`
        content = b"".join((
            b"\x08", varint(node),  # `node`
            b"\x18", varint(applied_index),  # `applied_index`
            b"\x2a", VARINTS[len(token)], token,  # `token`
            b"\x30", varint(stamp_ms or context.wall_ms()),  # `stamp_ms`
        ))  # fmt: skip
        return b"\x0a" + VARINTS[len(content)] + content

    def succeed(self, write: KeyWrite, header: bytes, revision: int, number: int, now: float) -> None:
        """All these responses have `revision` in field 2. `number` and `deleted` are field 3 of theirs."""
        response = header + b"\x10" + varint(revision)
        if number:
            response += b"\x18" + varint(number % _UINT64_END)
        self._count_call(now - write.call.began)
        write.call.finish(response)

    def fail(self, write: KeyWrite, problem: HoldfastError) -> None:
        """As the general path does."""
        request, call = self._method.request.FromString(write.request), write.call
        status = self._status_of(request, call, unary.as_given(problem, request))
        self._count_call(self._context.now() - call.began)
        self._context.traffic.failed(status.reason)
        call.finish(status)

    @cached_property
    def _count_call(self) -> Callable[[float], None]:
        """A method appears in the metrics with its first call."""
        return self._context.traffic.timer_of(f"Cache/{rpc_of(self._method.request).name}")


@lru_cache(4)
def _token_origin(cluster_id: str, incarnation: int) -> bytes:
    return types.Token(cluster_id=cluster_id, incarnation=incarnation).SerializeToString()
