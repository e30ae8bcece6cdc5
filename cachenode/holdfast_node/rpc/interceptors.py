"""Wraps every unary handler of holdfast.v1: converts errors to statuses, logs defects, measures time.

Handlers raise HoldfastError for expected failures. Any other exception is a defect. It is logged with its
stack and answered with INTERNAL and an unknown outcome, because the handler may have done part of its work.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import grpc
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

from holdfast_node.monitoring.metrics import Traffic
from holdfast_node.rpc import errors
from holdfast_node.rpc.unary import requests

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
Handler = Callable[[Any, Any], Awaitable[Any]]


def was_repeated(context: Any) -> bool:
    """Whether the gRPC client has already sent this call. The outcome of that attempt is unknown."""
    return any(key == PREVIOUS_ATTEMPTS_KEY for key, _ in context.invocation_metadata() or ())


class Guard(grpc.aio.ServerInterceptor):  # type: ignore[type-arg]  # generic in the stubs only
    """Wraps the handlers of holdfast.v1. A stream answers its requests' errors itself, or ends with one."""

    def __init__(self, traffic: Traffic) -> None:
        self._traffic = traffic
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
        if not method.startswith(OURS):
            return handler
        if handler is None:
            return grpc.stream_stream_rpc_method_handler(partial(_unknown, method.removeprefix(OURS)))
        if handler.stream_stream is not None:
            return handler._replace(stream_stream=partial(_ending_with_status, handler.stream_stream))
        if handler.unary_unary is None:
            return handler
        guarded = self._handlers[method] = grpc.unary_unary_rpc_method_handler(
            self._guarded(method.removeprefix(OURS), handler.unary_unary),
            request_deserializer=handler.request_deserializer,
            response_serializer=handler.response_serializer,
        )
        return guarded

    def _guarded(self, method: str, inner: Handler) -> Handler:
        async def guarded(request: Any, context: Any) -> Any:
            began = time.monotonic()
            try:
                return await inner(request, context)
            except HoldfastError as problem:
                failure = problem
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
            return await context.abort(code, errors.message_of(failure), trailers)

        return guarded


async def _ending_with_status(serve: Handler, requests: Any, context: Any) -> None:
    try:
        await serve(requests, context)
    except HoldfastError as problem:
        code = errors.code_of(problem)
        await context.abort(code, errors.message_of(problem), errors.trailers(problem, code))


async def _unknown(method: str, _: Any, context: Any) -> None:
    """Answers a call to a method that this version does not have."""
    message = f"holdfast.v1 has no method {method}; server reflection lists those of this node"
    problem = error(Reason.INVALID, message, field="method")
    code = grpc.StatusCode.UNIMPLEMENTED
    await context.abort(code, errors.message_of(problem), errors.trailers(problem, code))
