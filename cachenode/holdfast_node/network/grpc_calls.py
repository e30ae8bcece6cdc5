"""Turns the calls of a grpc.aio server into those of the node.

A call keeps the exception of `context.abort`, which keeps the frames that it passed. So these frames drop the
call. Otherwise each refused call would wait for the garbage collector, and a flood would cause long pauses.
"""

from __future__ import annotations

import asyncio
from functools import lru_cache, partial
from typing import Any, Final

import grpc

from holdfast_node.access.gate import NODE
from holdfast_node.node.forwarder import FOR_KEY, FORWARDED_KEY, NODE_KEY
from holdfast_node.requests.call import Call, StatusError
from holdfast_node.requests.caller import Credentials
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Method, Methods

PREVIOUS_ATTEMPTS_KEY: Final = "grpc-previous-rpc-attempts"
"""Set by gRPC clients on calls that they retry by themselves."""
CODES: Final = {code.value[0]: code for code in grpc.StatusCode}
_KINDS: Final[dict[tuple[bool, bool], Any]] = {
    (False, False): grpc.unary_unary_rpc_method_handler,
    (False, True): grpc.unary_stream_rpc_method_handler,
    (True, True): grpc.stream_stream_rpc_method_handler,
}


class GrpcCalls(grpc.GenericRpcHandler):  # type: ignore[type-arg]  # generic in the stubs only
    """See the module docstring."""

    def __init__(self, context: NodeContext, methods: Methods) -> None:
        self._context = context
        self._methods = methods
        self._handler = lru_cache(maxsize=256)(self._handler_of)

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> Any:
        """The handler of any method."""
        return self._handler(handler_call_details.method)

    def _handler_of(self, path: str) -> Any:
        method = self._methods.find(path)
        return _KINDS[method.takes_stream, method.gives_stream](partial(self._serve, method))

    async def _serve(self, method: Method, data: Any, rpc: Any) -> bytes | None:
        try:
            return await self._methods.serve(method, data, self._call(method, rpc))
        except StatusError as problem:
            status = CODES[problem.code], problem.message, problem.trailers
        try:
            return await rpc.abort(*status)  # type: ignore[no-any-return]  # it always raises
        finally:
            del rpc, data

    def _call(self, method: Method, rpc: Any) -> Call:
        headers, facts = dict(tuple(rpc.invocation_metadata() or ())), rpc.auth_context()
        credentials = Credentials(
            authorization=headers.get("authorization"),
            node_secret=headers.get(NODE_KEY),
            acting_for=headers.get(FOR_KEY, NODE),
            common_names=tuple(name.decode(errors="replace") for name in facts.get("x509_common_name", ())),
            dns_names=tuple(name.decode(errors="replace") for name in facts.get("peer_dns", ())),
            is_local=list(facts.get("transport_security_type", ())) == [b"local"],
            peer=rpc.peer(),
        )
        call = Call(
            self._context.caller(credentials),
            self._context.now(),
            rpc.time_remaining(),
            is_forwarded=FORWARDED_KEY in headers,
            is_repeated=PREVIOUS_ATTEMPTS_KEY in headers,
        )
        if method.gives_stream:
            call.stream = rpc
        elif task := asyncio.current_task():  # it sends the response; a callback on `rpc` would be a cycle
            task.add_done_callback(lambda _: call.end())
        return call
