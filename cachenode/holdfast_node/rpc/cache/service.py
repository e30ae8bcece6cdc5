"""The service holdfast.v1.Cache: one stream for SDK clients, and a unary method for each operation.

Any node accepts any unary call. unary.py converts the request, the gateway carries it out on this node or
another one, and this module builds the response.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import grpc
from holdfast.errors import HoldfastError, Reason
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types

from holdfast_node.node.forwarder import Forwarder
from holdfast_node.requests.call import Call, StatusError
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.methods import Handler, Method, methods_of
from holdfast_node.requests.request import Asked
from holdfast_node.rpc import errors
from holdfast_node.rpc.cache import unary
from holdfast_node.rpc.cache.history import HistoryCalls
from holdfast_node.rpc.cache.stream import CacheStream
from holdfast_node.rpc.text import add_text

# Stops a gRPC client from retrying a write by itself when the retry would be refused. The caller would see
# that refusal instead of the original error.
NO_REPEAT = (("grpc-retry-pushback-ms", "-1"),)
# Reasons that stay true after a retry: the first attempt was refused too, or the outcome is known.
_SURE = frozenset(
    (Reason.INVALID, Reason.UNKNOWN_NAMESPACE, Reason.SEQUENCE_REUSED, Reason.PREVIOUS_NOT_KEPT)
)


class CacheService:
    """Handlers of Cache."""

    def __init__(self, context: NodeContext, gateway: Gateway, forwarder: Forwarder) -> None:
        self._context = context
        self._gateway = gateway
        self._history = HistoryCalls(context, forwarder)
        self._streams: set[CacheStream] = set()

    def methods(self) -> list[Method]:
        """What the ports serve."""
        handlers: dict[str, Handler] = {name: partial(self._unary, name) for name in _SHAPES}
        return methods_of(pb, "Cache", handlers | {"History": self._history.history, "Stream": self.stream})

    # ---- the stream -----------------------------------------------------------------

    async def stream(self, _: None, call: Call, *, is_direct: bool = False) -> None:
        """Serves one stream to its end."""
        await self._context.formed()
        stream, traffic = CacheStream(self._context, call, is_direct=is_direct), self._context.traffic
        self._streams.add(stream)
        traffic.streams += 1
        traffic.direct_streams += is_direct
        try:
            await stream.run()
        finally:
            self._streams.discard(stream)
            traffic.streams -= 1
            traffic.direct_streams -= is_direct

    def say_goodbye(self) -> None:
        """Announces on every stream that the node is about to shut down."""
        for stream in self._streams:
            stream.say_goodbye()

    # ---- unary methods ----------------------------------------------------------------

    async def _unary(self, name: str, request: Any, call: Call) -> Any:
        asked = unary.asked(request)
        is_write = name not in ("Get", "Scan")
        if call.is_repeated and not asked.session and (refusal := unary.repeat_problem(asked.operation)):
            raise refusal
        try:
            await self._context.formed()
            answers, result = await self._gateway.ask(asked, call)
        except HoldfastError as problem:
            problem.with_traceback(None)  # a frame that refers to it would wait for the garbage collector
            if is_write:
                raise _status_of_write(unary.as_given(problem, request), asked, call) from None
            raise unary.as_given(problem, request) from None
        response = _SHAPES[name](asked.operation, self._header(answers), result)
        if getattr(request, "text", False):
            add_text(response, keys_only=asked.operation.scan.keys_only)
        return response

    def _header(self, answers: pb.Answers) -> pb.Header:
        context = self._context
        return pb.Header(
            node=answers.node,
            level=answers.level,
            applied_index=answers.applied_index,
            age_ms=answers.age_ms if answers.HasField("age_ms") else None,
            token=types.Token(
                cluster_id=context.cluster_id, entries=[answers.token], incarnation=context.incarnation
            ),
            stamp_ms=answers.stamp_ms or context.wall_ms(),
        )


def _status_of_write(problem: HoldfastError, asked: Asked, call: Call) -> StatusError:
    """Allows for the attempts that a gRPC client makes by itself."""
    code = errors.code_of(problem)
    if call.is_repeated and problem.reason not in _SURE:
        problem = problem.under(Outcome.UNKNOWN)
    status = errors.status_of(problem, code)
    if code is grpc.StatusCode.UNAVAILABLE and not asked.session and unary.repeat_problem(asked.operation):
        status.trailers += NO_REPEAT
    return status


# ---- answers --------------------------------------------------------------------------


def _value(result: pb.Result) -> bytes | None:
    return result.value if result.HasField("value") else None


def _get(operation: pb.Operation, header: pb.Header, result: pb.Result) -> pb.GetResponse:
    if not result.HasField("value"):
        return pb.GetResponse(header=header)
    response = pb.GetResponse(header=header, found=True)
    item = response.item  # filled in place, which saves a copy of the value
    item.key, item.value = operation.key, result.value
    item.revision, item.ttl_ms = result.revision, result.ttl_ms
    return response


def _put(_: pb.Operation, header: pb.Header, result: pb.Result) -> pb.PutResponse:
    return pb.PutResponse(header=header, revision=result.revision, previous=_value(result))


def _delete(_: pb.Operation, header: pb.Header, result: pb.Result) -> pb.DeleteResponse:
    return pb.DeleteResponse(
        header=header,
        revision=result.revision,
        deleted=result.deleted,
        more=result.more,
        previous=_value(result),
        next=result.next,
    )


def _compare_and_set(_: pb.Operation, header: pb.Header, result: pb.Result) -> pb.CompareAndSetResponse:
    return pb.CompareAndSetResponse(header=header, revision=result.revision)


def _increment(_: pb.Operation, header: pb.Header, result: pb.Result) -> pb.IncrementResponse:
    return pb.IncrementResponse(header=header, revision=result.revision, number=result.number)


def _touch(_: pb.Operation, header: pb.Header, result: pb.Result) -> pb.TouchResponse:
    return pb.TouchResponse(header=header, revision=result.revision)


def _scan(_: pb.Operation, header: pb.Header, result: pb.Result) -> pb.ScanResponse:
    return pb.ScanResponse(header=header, page=result.page)


def _txn(_: pb.Operation, header: pb.Header, result: pb.Result) -> pb.TxnResponse:
    return pb.TxnResponse(header=header, result=result.txn)


_SHAPES: dict[str, Callable[[pb.Operation, pb.Header, pb.Result], Any]] = {
    "Get": _get,
    "Put": _put,
    "Delete": _delete,
    "CompareAndSet": _compare_and_set,
    "Increment": _increment,
    "Touch": _touch,
    "Scan": _scan,
    "Txn": _txn,
}
