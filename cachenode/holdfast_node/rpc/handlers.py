"""Wraps every handler: checks the caller, converts errors to statuses, logs defects, measures time.

Handlers raise HoldfastError for expected failures. Any other exception is a defect. It is logged with its
stack and answered with INTERNAL and an unknown outcome, because the handler may have done part of its work.

The requests of all services are parsed here: gRPC would answer damaged bytes with UNKNOWN and log a stack.

A call keeps the exception of `context.abort`, which keeps the frames that it passed. So these frames drop the
call. Otherwise each refused call would wait for the garbage collector, and a flood would cause long pauses.
"""

from __future__ import annotations

import contextlib
import inspect
import logging
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import grpc
from google.protobuf.message import DecodeError
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

from holdfast_node.access.gate import LOCAL
from holdfast_node.config import Config
from holdfast_node.node.forwarder import acting_for
from holdfast_node.requests.context import NodeContext
from holdfast_node.rpc import errors
from holdfast_node.rpc import rights as methods
from holdfast_node.rpc.cache import unary as requests

log = logging.getLogger(__name__)

OURS = "/holdfast.v1."
# Set by gRPC clients on calls that they retry by themselves.
PREVIOUS_ATTEMPTS_KEY = "grpc-previous-rpc-attempts"
# Stops a gRPC client from retrying a write by itself when the retry would be refused. The caller would see
# that refusal instead of the original error.
NO_REPEAT = (("grpc-retry-pushback-ms", "-1"),)
_WRITES = frozenset(
    f"Cache/{name}" for name in ("Put", "Delete", "CompareAndSet", "Increment", "Touch", "Txn")
)
# Reasons that stay true after a retry: the first attempt was refused too, or the outcome is known.
_SURE = frozenset(
    (Reason.INVALID, Reason.UNKNOWN_NAMESPACE, Reason.SEQUENCE_REUSED, Reason.PREVIOUS_NOT_KEPT)
)
_KINDS = ("unary_unary", "unary_stream", "stream_unary", "stream_stream")
Handler = Callable[[Any, Any], Awaitable[Any]]
Parser = Callable[[bytes], Any] | None


def was_repeated(context: Any) -> bool:
    """Whether the gRPC client has already sent this call. The outcome of that attempt is unknown."""
    return any(key == PREVIOUS_ATTEMPTS_KEY for key, _ in context.invocation_metadata() or ())


class Guard(grpc.aio.ServerInterceptor):  # type: ignore[type-arg]  # generic in the stubs only
    """Wraps the handlers of holdfast.v1. A stream answers its requests' errors itself, or ends with one."""

    def __init__(self, served: NodeContext, config: Config) -> None:
        self._served = served
        self._traffic = served.traffic
        self._may_have_rights = config.tls is not None
        self._audits_always = config.audit.always
        self._open = {"health": config.open_health, "reflection": config.open_reflection}
        self._handlers: dict[str, Any] = {}  # wrapped; gRPC looks a handler up for each call

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Any]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Any:
        """Returns the wrapped handler of a method."""
        method: str = handler_call_details.method
        known = self._handlers.get(method)
        if known is not None:
            return known
        handler = await continuation(handler_call_details)
        if handler is None:
            unknown = partial(_unknown, method.removeprefix(OURS))
            return grpc.stream_stream_rpc_method_handler(unknown) if method.startswith(OURS) else None
        kind = next(kind for kind in _KINDS if getattr(handler, kind) is not None)
        name, serve = method.removeprefix(OURS), getattr(handler, kind)
        if inspect.isasyncgenfunction(serve):
            serve = partial(_writing, serve)
        if not method.startswith(OURS):
            if not self._open.get(method.split(".")[1]):
                serve = partial(self._for_users, name, serve)
        elif name not in methods.DATA:
            serve = partial(self._authorized, name, serve)
        is_timed = kind == "unary_unary" and method.startswith(OURS)
        parse = handler.request_deserializer
        serve = self._guarded(name, serve, parse) if is_timed else partial(_ending_with_status, serve, parse)
        guarded = self._handlers[method] = handler._replace(request_deserializer=None, **{kind: serve})
        return guarded

    async def _for_users(self, method: str, serve: Handler, request: Any, context: Any) -> Any:
        if self._may_have_rights:
            await self._served.formed()
            self._served.caller(context).grants(method)
        return await serve(request, context)

    async def _authorized(self, method: str, serve: Handler, request: Any, context: Any) -> Any:
        caller = self._served.caller(context)
        if self._may_have_rights and caller.name != LOCAL:
            await self._served.formed()
        methods.authorize(caller, method, request)
        acting_for.set(caller.vouched())  # each call has a task, and so a context, of its own
        if not (self._served.gate.enabled or self._audits_always or method.startswith("Access/")):
            return await serve(request, context)
        with methods.recorded(caller, method, request):
            return await serve(request, context)

    def _guarded(self, method: str, inner: Handler, parse: Parser) -> Handler:
        async def guarded(data: bytes, context: Any) -> Any:
            began = time.monotonic()
            try:
                request = _parsed(parse, data)
                return await inner(request, context)
            except HoldfastError as problem:
                failure = problem.with_traceback(None)  # or this frame would wait for the garbage collector
            except Exception:
                log.exception("rpc.failed method=%s", method)
                failure = error(
                    Reason.INTERNAL,
                    f"{method} failed inside the node; its log has the stack: please report it",
                    outcome=Outcome.UNKNOWN,
                )
            finally:
                self._traffic.called(method, time.monotonic() - began)
            self._traffic.failed(failure.reason)
            code = errors.code_of(failure)
            if method in _WRITES and failure.reason not in _SURE and was_repeated(context):
                failure = failure.under(Outcome.UNKNOWN)
            trailers = errors.trailers(failure, code)
            if (
                code is grpc.StatusCode.UNAVAILABLE
                and method in _WRITES
                and requests.refuses_repeats(request)
            ):
                trailers += NO_REPEAT
            try:
                return await context.abort(code, errors.message_of(failure), trailers)
            finally:
                del context, failure

        return guarded


async def _writing(serve: Any, request: Any, context: Any) -> None:
    """Serves a handler that yields its responses."""
    async with contextlib.aclosing(serve(request, context)) as responses:
        async for response in responses:
            await context.write(response)


def _parsed(parse: Parser, data: bytes) -> Any:
    """Raises INVALID."""
    try:
        return data if parse is None else parse(data)
    except DecodeError as problem:
        raise error(Reason.INVALID, f"the bytes are not a request of this method: {problem}") from None


async def _ending_with_status(serve: Handler, parse: Parser, received: Any, context: Any) -> Any:
    try:
        if parse is None or isinstance(received, bytes):
            return await serve(_parsed(parse, received), context)
        return await serve((_parsed(parse, data) async for data in received), context)
    except HoldfastError as problem:
        code = errors.code_of(problem)
        status = code, errors.message_of(problem), errors.trailers(problem, code)
    try:
        await context.abort(*status)
    finally:
        del context, received


async def _unknown(method: str, received: Any, context: Any) -> None:
    """Answers a call to a method that this version does not have."""
    message = (
        f"holdfast.v1 has no method {method} on this port; server reflection lists those of the main one"
    )
    problem = error(Reason.INVALID, message, field="method")
    code = grpc.StatusCode.UNIMPLEMENTED
    try:
        await context.abort(code, errors.message_of(problem), errors.trailers(problem, code))
    finally:
        del context, received
