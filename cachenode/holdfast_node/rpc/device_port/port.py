"""The gRPC server of the device port. It passes calls to its node, without decoding them or checking rights.

Invariant: it ends when its node has ended or is frozen, so that devices turn to another node.
"""

from __future__ import annotations

import asyncio
import itertools
import socket
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, Final

import grpc
from holdfast._shared.network.credentials import Pem
from holdfast.errors import HoldfastError

from holdfast_node import limits
from holdfast_node.network import grpc_port
from holdfast_node.network.grpc_calls import CODES
from holdfast_node.network.listener import PortInUseError
from holdfast_node.rpc import errors
from holdfast_node.rpc.device_port.backlog import Backlog
from holdfast_node.rpc.device_port.link import Link
from holdfast_node.v1.device_port_pb2 import NodeFrame, PortFrame

FROZEN_S: Final = 10.0
_DEVICES: Final = "/holdfast.v1.Devices/"
_TIMEOUT_S_DEFAULT, _TIMEOUT_S_MAX = 120.0, limits.TIMEOUT_MS_MAX / 1000


class Port(grpc.GenericRpcHandler):  # type: ignore[type-arg]  # generic in the stubs only
    """See the module docstring."""

    def __init__(self) -> None:
        self._now = asyncio.get_running_loop().time
        self._link = Link(PortFrame, self._received)
        self._backlog = Backlog(self._now)
        self._ids = itertools.count(1)
        self._answers: dict[int, asyncio.Queue[NodeFrame.Answer]] = {}
        self._in_window: set[int] = set()
        self._settings: asyncio.Future[NodeFrame.Settings] = asyncio.Future()
        self._pem = Pem(None, None, None)
        self._stop: Callable[[], object] = self._link.close
        self._handler = lru_cache(maxsize=64)(self._handler_of)

    async def run(self, connection: socket.socket) -> None:
        """Serves until the process should end."""
        await self._link.open(connection)
        serving = asyncio.create_task(self._serve())
        serving.add_done_callback(lambda _: self._link.close())
        while self._link.silent_s < FROZEN_S and not self._link.lost.is_set():
            await self._link.tick()
        if serving.done():
            serving.result()

    async def _serve(self) -> None:
        settings, stopping = await self._settings, asyncio.Event()
        self._stop = stopping.set
        server = grpc.aio.server(handlers=(self,), options=[*settings.options.items()])
        is_plain = not settings.cert
        credentials = (
            None if is_plain else grpc_port.following(lambda: self._pem, settings.require_client_cert)
        )
        try:
            grpc_port.add_port(server, settings.address, credentials)
        except PortInUseError as problem:
            self._link.frame().problem = str(problem)
        else:
            await server.start()
            self._link.frame().listening = True
        await stopping.wait()
        await server.stop(grpc_port.GRACE_S)

    def _received(self, data: bytes) -> None:
        frame = NodeFrame.FromString(data)
        if frame.HasField("settings"):
            self._pem = Pem(frame.settings.ca, frame.settings.cert, frame.settings.key)
            if not self._settings.done():
                self._settings.set_result(frame.settings)
        for number in frame.started:
            self._leave_window(number)
        for answer in frame.answers:
            self._leave_window(answer.id)
            if answer.id in self._answers:
                self._answers[answer.id].put_nowait(answer)
        if frame.stop:
            self._stop()

    def _leave_window(self, number: int) -> None:
        if number in self._in_window:
            self._in_window.remove(number)
            self._backlog.leave()

    # ---- calls ----

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> Any:
        """The handler of any method: the node knows which ones exist."""
        return self._handler(handler_call_details.method)

    def _handler_of(self, method: str) -> Any:
        if method.endswith("/Watch"):
            return grpc.unary_stream_rpc_method_handler(partial(self._relay, method))
        return grpc.unary_unary_rpc_method_handler(partial(self._relay, method))

    async def _relay(self, method: str, request: bytes, context: Any) -> bytes | None:
        try:
            end = await self._answered(method, request, context)
            if not end.code:
                return end.response if end.HasField("response") else None
            pairs = tuple((k, v if k.endswith("-bin") else v.decode()) for k, v in end.trailers.items())
            status = CODES[end.code], end.details, pairs
        except HoldfastError as busy:
            self._link.frame().refused += 1
            refusal = errors.status_of(busy)
            status = CODES[refusal.code], refusal.message, refusal.trailers
        try:
            return await context.abort(*status)  # type: ignore[no-any-return]  # it always raises
        finally:
            del context  # see network/grpc_calls.py

    async def _answered(self, method: str, request: bytes, context: Any) -> NodeFrame.Answer:
        """The last answer. Writes those before it. Raises BUSY."""
        number = next(self._ids)
        if method.startswith(_DEVICES):  # a health check must not wait behind the fleet
            timeout_s = context.time_remaining()
            await self._backlog.enter(
                _TIMEOUT_S_DEFAULT if timeout_s is None else min(timeout_s, _TIMEOUT_S_MAX), len(request)
            )
            self._in_window.add(number)
        answers = self._answers[number] = asyncio.Queue()
        try:
            self._send(number, method, request, context)
            while not (answer := await answers.get()).HasField("code"):
                await context.write(answer.response)
                self._link.frame().written.append(number)
        except BaseException:
            self._link.frame().cancelled.append(number)
            self._leave_window(number)
            raise
        finally:
            del self._answers[number]
        return answer

    def _send(self, number: int, method: str, request: bytes, context: Any) -> None:
        call = PortFrame.Call(id=number, method=method, request=request, timeout_s=context.time_remaining())
        if self._pem.cert:  # rights and the audit log need TLS
            facts, call.peer = context.auth_context(), context.peer()
            call.common_names.extend(facts.get("x509_common_name", ()))
            call.dns_names.extend(facts.get("peer_dns", ()))
            for name, value in context.invocation_metadata() or ():
                if name == "authorization":
                    call.authorization = value.encode(errors="replace").decode()
        self._link.frame().calls.append(call)
