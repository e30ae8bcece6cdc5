"""Serves the calls that the device port passes on, with the handlers and checks of the main port."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable
from typing import Any, NamedTuple, NoReturn

import grpc

from holdfast_node.requests.admission import on_start
from holdfast_node.rpc.device_port.link import Link
from holdfast_node.rpc.errors import Metadata
from holdfast_node.rpc.handlers import Guard
from holdfast_node.v1.device_port_pb2 import NodeFrame, PortFrame

log = logging.getLogger(__name__)


class _Details(NamedTuple):
    method: str
    invocation_metadata: Metadata = ()


class Handlers:
    """Takes the place of a gRPC server when services are registered."""

    def __init__(self, guard: Guard) -> None:
        self._guard = guard
        self._services: list[Any] = []

    def add_generic_rpc_handlers(self, services: Iterable[Any]) -> None:
        """As a server does."""
        self._services += services

    def add_registered_method_handlers(self, *_: object) -> None:
        """Generated code registers each service in both ways."""

    async def find(self, method: str) -> Any:
        """The guarded handler; None: there is no such method."""

        async def unguarded(details: Any) -> Any:
            return next(filter(None, (each.service(details) for each in self._services)), None)

        return await self._guard.intercept_service(unguarded, _Details(method))  # type: ignore[arg-type]  # has its fields


class _AbortError(Exception):
    """Ends a handler, whose status is set."""


class RelayedCall:
    """Has the methods of a gRPC context that the handlers use."""

    def __init__(self, call: PortFrame.Call, link: Link[NodeFrame], handlers: Handlers) -> None:
        loop = asyncio.get_running_loop()
        self._call, self._link, self._now = call, link, loop.time
        self._arrived_at = loop.time()
        self._end = NodeFrame.Answer(id=call.id, code=0)
        self._serialize: Any = None
        self._written: asyncio.Future[None] | None = None
        self.task = loop.create_task(self._serve(handlers))

    async def _serve(self, handlers: Handlers) -> None:
        call, link = self._call, self._link
        on_start.set(lambda: link.frame().started.append(call.id))
        try:
            if (handler := await handlers.find(call.method)) is None:
                await self.abort(grpc.StatusCode.UNIMPLEMENTED, "this port serves devices and health checks")
            self._serialize = handler.response_serializer
            serve = handler.unary_unary or handler.unary_stream or handler.stream_stream
            if (response := await serve(call.request, self)) is not None:
                self._end.response = self._serialize(response)
        except _AbortError:
            pass
        except Exception:
            log.exception("rpc.failed method=%s", call.method)
            self.set_code(grpc.StatusCode.INTERNAL)
            self.set_details("the call failed inside the node; its log has the stack: please report it")
        link.frame().answers.append(self._end)

    def on_written(self) -> None:
        """The port has passed on the last response."""
        if self._written is not None and not self._written.done():
            self._written.set_result(None)

    # ---- the context ----

    async def write(self, response: Any) -> None:
        """Returns when the port has room for the next one."""
        self._link.frame().answers.add(id=self._call.id, response=self._serialize(response))
        self._written = asyncio.get_running_loop().create_future()
        await self._written

    async def abort(self, code: grpc.StatusCode, details: str, trailers: Metadata = ()) -> NoReturn:
        """Ends the call with this status."""
        self.set_code(code)
        self.set_details(details)
        for name, value in trailers:
            self._end.trailers[name] = value.encode() if isinstance(value, str) else value
        raise _AbortError

    def set_code(self, code: grpc.StatusCode) -> None:
        """Of the status."""
        self._end.code = code.value[0]

    def set_details(self, details: str) -> None:
        """Of the status."""
        self._end.details = details

    def time_remaining(self) -> float | None:
        """Seconds; None: it has no deadline."""
        if not self._call.HasField("timeout_s"):
            return None
        return max(0.0, self._call.timeout_s - (self._now() - self._arrived_at))

    def invocation_metadata(self) -> Metadata:
        """Only the API token: nobody may act as a node or for another user here."""
        call = self._call
        return (("authorization", call.authorization),) if call.HasField("authorization") else ()

    def auth_context(self) -> dict[str, Iterable[bytes]]:
        """The names of the certificate that the port has verified."""
        return {"x509_common_name": self._call.common_names, "peer_dns": self._call.dns_names}

    def peer(self) -> str:
        """The client's address."""
        return self._call.peer
