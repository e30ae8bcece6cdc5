"""The service holdfast.v1.Cache: one stream for SDK clients, and a unary method for each operation.

Any node accepts any unary call. unary/requests.py converts the request, unary/calls.py carries it out on this
node or another one, and this module builds the response.

The stream is registered without message types, so its frames arrive as bytes. A frame that cannot be parsed
is then answered with an error, and the stream stays open.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import grpc
from holdfast.errors import HoldfastError
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Answered, Unary
from holdfast_node.requests.peer_links import PeerCalls
from holdfast_node.rpc.cache import unary as requests
from holdfast_node.rpc.cache.history import HistoryCalls
from holdfast_node.rpc.cache.stream import CacheStream
from holdfast_node.rpc.handlers import was_repeated
from holdfast_node.rpc.text import add_text

SERVICE = "holdfast.v1.Cache"


class CacheService:
    """Handlers of Cache."""

    def __init__(self, served: NodeContext, forwarder: Forwarder) -> None:
        self._served = served
        self._unary = Unary(served, PeerCalls(forwarder, served.now))
        self._history = HistoryCalls(served, forwarder)
        self._streams: set[CacheStream] = set()

    def handler(self) -> grpc.GenericRpcHandler[Any, Any]:
        """What to register with the server."""
        methods = {
            name: grpc.unary_unary_rpc_method_handler(
                self._unary_handler(shape, is_read=request in _READS),
                request_deserializer=request.FromString,
                response_serializer=lambda message: message.SerializeToString(),
            )
            for name, (request, shape) in _UNARY.items()
        }
        methods["History"] = grpc.unary_unary_rpc_method_handler(
            self._history.history, pb.HistoryRequest.FromString, pb.HistoryResponse.SerializeToString
        )
        methods["Stream"] = grpc.stream_stream_rpc_method_handler(self.stream)
        return grpc.method_handlers_generic_handler(SERVICE, methods)

    # ---- the stream -----------------------------------------------------------------

    async def stream(self, _: Any, context: Any) -> None:
        """Serves one stream to its end."""
        await self._served.formed()
        stream = CacheStream(self._served, context)
        self._streams.add(stream)
        self._served.traffic.streams += 1
        try:
            await stream.run()
        finally:
            self._streams.discard(stream)
            self._served.traffic.streams -= 1

    async def direct_stream(self, context: Any) -> None:
        """Serves one stream of the direct path."""
        self._served.traffic.direct_streams += 1
        try:
            await self.stream(None, context)
        finally:
            self._served.traffic.direct_streams -= 1

    def say_goodbye(self) -> None:
        """Announces on every stream that the node is about to shut down."""
        for stream in self._streams:
            stream.say_goodbye()

    # ---- unary methods ----------------------------------------------------------------

    def _unary_handler(self, shape: Shape, *, is_read: bool) -> Callable[[Any, Any], Any]:
        """The handler of one unary method."""

        async def handle(request: Any, context: Any) -> Any:
            asked = requests.asked(request)
            if not is_read and not asked.session and was_repeated(context):
                problem = requests.repeat_problem(asked.operation)
                if problem is not None:
                    raise problem
            await self._served.formed()
            remaining = context.time_remaining()
            timeout_s = limits.TIMEOUT_MS_DEFAULT / 1000 if remaining is None else remaining
            timeout_s = min(timeout_s, limits.TIMEOUT_MS_MAX / 1000)
            try:
                answered = await self._unary.ask(asked, timeout_s, context)
            except HoldfastError as problem:
                raise requests.as_given(problem, request) from None
            response = shape(asked.operation, answered)
            if getattr(request, "text", False):
                add_text(response, keys_only=asked.operation.scan.keys_only)
            return response

        return handle


# ---- answers --------------------------------------------------------------------------


def _value(result: pb.Result) -> bytes | None:
    return result.value if result.HasField("value") else None


def _get(operation: pb.Operation, answered: Answered) -> pb.GetResponse:
    header, result = answered
    if not result.HasField("value"):
        return pb.GetResponse(header=header)
    response = pb.GetResponse(header=header, found=True)
    item = response.item  # filled in place, which saves a copy of the value
    item.key, item.value = operation.key, result.value
    item.revision, item.ttl_ms = result.revision, result.ttl_ms
    return response


def _put(_: pb.Operation, answered: Answered) -> pb.PutResponse:
    header, result = answered
    return pb.PutResponse(header=header, revision=result.revision, previous=_value(result))


def _delete(_: pb.Operation, answered: Answered) -> pb.DeleteResponse:
    header, result = answered
    return pb.DeleteResponse(
        header=header,
        revision=result.revision,
        deleted=result.deleted,
        more=result.more,
        previous=_value(result),
        next=result.next,
    )


def _compare_and_set(_: pb.Operation, answered: Answered) -> pb.CompareAndSetResponse:
    return pb.CompareAndSetResponse(header=answered.header, revision=answered.result.revision)


def _increment(_: pb.Operation, answered: Answered) -> pb.IncrementResponse:
    header, result = answered
    return pb.IncrementResponse(header=header, revision=result.revision, number=result.number)


def _touch(_: pb.Operation, answered: Answered) -> pb.TouchResponse:
    return pb.TouchResponse(header=answered.header, revision=answered.result.revision)


def _scan(_: pb.Operation, answered: Answered) -> pb.ScanResponse:
    return pb.ScanResponse(header=answered.header, page=answered.result.page)


def _txn(_: pb.Operation, answered: Answered) -> pb.TxnResponse:
    return pb.TxnResponse(header=answered.header, result=answered.result.txn)


_READS = (pb.GetRequest, pb.ScanRequest)
Shape = Callable[[pb.Operation, Answered], Any]
_UNARY: dict[str, tuple[Any, Shape]] = {
    "Get": (pb.GetRequest, _get),
    "Put": (pb.PutRequest, _put),
    "Delete": (pb.DeleteRequest, _delete),
    "CompareAndSet": (pb.CompareAndSetRequest, _compare_and_set),
    "Increment": (pb.IncrementRequest, _increment),
    "Touch": (pb.TouchRequest, _touch),
    "Scan": (pb.ScanRequest, _scan),
    "Txn": (pb.TxnRequest, _txn),
}
