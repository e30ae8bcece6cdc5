"""The method Get on the short path: reads the request as bytes, and finishes the call with bytes."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache, partial
from typing import Final

from google.protobuf.message import DecodeError as WireError
from holdfast.errors import HoldfastError
from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.encoding.operations import decode_each
from holdfast_node.cache.op import Op
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import General
from holdfast_node.requests.request import Asked
from holdfast_node.rpc import convert, errors
from holdfast_node.rpc.cache import short_answers, unary
from holdfast_node.rpc.cache.call_gets import Asking, CallGets, Get, Origin
from holdfast_node.rpc.text import add_text
from holdfast_node.shard.gets import Found, How

METHOD: Final = "Cache/Get"
_REST_BYTES_MAX: Final = 16  # of the fields after the key, if there is no token among them
_ONE_BYTE_END: Final = 128  # a smaller length takes one byte
_SHORTEST_BYTES, _PLAIN_BYTES_MAX = 5, 1 + _ONE_BYTE_END + _REST_BYTES_MAX
_REQUEST_BYTES_MAX: Final = 8 * limits.KIB  # only the general path counts the memory of a request
# Tags: GetRequest.key and Key.namespace; Key.key; Key.key_text.
_FIRST, _KEY, _KEY_TEXT = 0x0A, 0x12, 0x1A


def asking_of(asked: Asked, context: NodeContext | None, *, wants_text: bool = False) -> Asking | None:
    """What a get asks for; None: it is invalid. context: checks a token; None: a token counts as invalid."""
    get = pb.Get()
    get.CopyFrom(asked.operation.get)
    (op,) = decode_each([pb.Operation(sequence=1, key=b"k", get=get).SerializeToString()])
    if not isinstance(op, Op):
        return None
    token = None
    if asked.token:
        if context is None:
            return None
        try:
            token = messages.token_of(asked.token, context.cluster_id, context.incarnation)
        except HoldfastError:
            return None
    how = How(Level(op.level), op.bound_ms, op.or_linearizable, token)
    return Asking(asked.namespace, how, get, asked.token, wants_text)


@lru_cache(maxsize=256)
def _plain_asking(namespace: bytes, rest: bytes) -> Asking | None:
    """rest: the fields of a request after its key."""
    try:
        request = pb.GetRequest.FromString(rest)
        if request.HasField("key"):
            return None
        request.key.namespace, request.key.key = namespace.decode(), b"k"
        return asking_of(unary.asked(request), None, wants_text=request.text)
    except (WireError, UnicodeDecodeError, HoldfastError):
        return None


@lru_cache(maxsize=1024)
def _around_key(head: bytes, rest: bytes) -> Asking | None:
    """What a request asks for, by its bytes before and after the key. None: it must be parsed."""
    key_tag, key_bytes = head[-2:]
    is_plain = (
        head[0] == _FIRST
        and head[1] < _ONE_BYTE_END
        and head[1] == len(head) - 2 + key_bytes
        and key_tag in (_KEY, _KEY_TEXT)
        and len(rest) <= _REST_BYTES_MAX
    )
    return _plain_asking(head[4:-2], rest) if is_plain else None


class UnaryGets(CallGets):
    """The request of a `Get` is its bytes, and the general path for them."""

    def take(self, data: bytes, call: Call, general: General) -> None:
        """Serves a call."""
        asking, key = None, b""
        if _SHORTEST_BYTES <= len(data) <= _PLAIN_BYTES_MAX:
            # The field `key`: tag, size, [tag, size, namespace], tag, size, key.
            end = 2 + data[1]
            at = 6 + data[3] if data[2] == _FIRST else 4
            if at < end <= len(data):
                key = data[at:end]
                if data[at - 2] == _KEY or key.isascii():
                    asking = _around_key(data[:at], data[end:])
        if asking is None:
            asking, key = self._parsed(data)
        if asking is None or call.is_forwarded:
            general(data, call)
        else:
            self.add(asking, Get(key, call, (data, general)))

    def _parsed(self, data: bytes) -> tuple[Asking | None, bytes]:
        """For a request with a token, a long key or an unusual encoding."""
        if len(data) > _REQUEST_BYTES_MAX:
            return None, b""
        try:
            request = convert.parsed(pb.GetRequest, data)
            asked = unary.asked(request)
        except HoldfastError:
            return None, b""
        key = asked.operation.key
        if not 0 < len(key) <= limits.KEY_BYTES_MAX:
            return None, b""
        return asking_of(asked, self._context, wants_text=request.text), key

    def _answer(
        self, asking: Asking, rows: list[Get], found: Iterable[Found], header: bytes, _: Origin
    ) -> None:
        context = self._context
        now, count_call = context.now(), context.traffic.timer_of(METHOD)
        for get, value in zip(rows, found, strict=True):
            call = get.call
            response = short_answers.get_response(header, get.key, value)
            if asking.wants_text:
                response = _with_text(response)
            if len(response) > limits.UNARY_FREE_BYTES:
                context.unsent.hold(call, len(response), now)
                call.on_end(partial(context.unsent.release, call))
            count_call(now - call.began)
            call.finish(response)

    def _pass_on(self, get: Get) -> None:
        data, general = get.request
        general(data, get.call)

    def _fail(self, get: Get, problem: HoldfastError) -> None:
        errors.fail(self._context, METHOD, get.call, problem)


def _with_text(response: bytes) -> bytes:
    parsed = pb.GetResponse.FromString(response)
    add_text(parsed)
    return parsed.SerializeToString()
