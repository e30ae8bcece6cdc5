"""The direct port: Cache.Stream without gRPC, with the TLS rules and limits of the gRPC port.

Whatever is wrong with a connection, it is closed. Its client continues on gRPC, which names the cause.
See docs/design/direct-path.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import socket
import ssl
from typing import Any

from holdfast._shared.network.direct import EOF, OPENING, READ_AHEAD_BYTES, DirectConnection, framed
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError
from holdfast_raft.transport.tls import TlsSession

from holdfast_node.config import Config, split_address
from holdfast_node.limits import DIRECT_PORT_ABOVE
from holdfast_node.network import grpc_port
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.listener import Listener, PortInUseError, bind
from holdfast_node.node.forwarder import NODE_KEY
from holdfast_node.requests.call import Call
from holdfast_node.requests.caller import Credentials
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler

log = logging.getLogger(__name__)

UNANSWERED_MS = 10_000
"""The kernel ends a connection whose client takes no bytes for this long."""


def advertised_port(config: Config) -> int:
    """0: the direct path is off."""
    default = int(config.advertise.rpartition(":")[2]) + DIRECT_PORT_ABOVE
    return (config.direct_port or default) if config.direct else 0


class Accepted(DirectConnection):
    """An accepted connection. Like a gRPC call, it cancels the task that made it when the client is gone."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        super().__init__()
        self.handler: asyncio.Task[Any] | None = asyncio.current_task()
        self._tls = TlsSession(tls, super()._send) if tls is not None else None

    async def open(self) -> Credentials:
        """Reads the first message. Raises ConnectionError."""
        first = await self.read(grpc_port.METADATA_BYTES_MAX)
        if first is EOF or not first.startswith(OPENING):
            raise ConnectionError("not a client of the direct path")
        authorization = first.removeprefix(OPENING).decode("ascii", "replace")
        scheme, _, secret = authorization.partition(" ")
        found = (self._tls.certificate if self._tls is not None else None) or {}
        common = [name for part in found.get("subject", ()) for kind, name in part if kind == "commonName"]
        host, port = self.remote
        return Credentials(
            authorization=None if scheme == NODE_KEY else authorization or None,
            node_secret=secret if scheme == NODE_KEY else None,
            common_names=tuple(common[:1]),
            dns_names=tuple(name for kind, name in found.get("subjectAltName", ()) if kind == "DNS"),
            peer=f"ipv6:%5B{host}%5D:{port}" if ":" in host else f"ipv4:{host}:{port}",
        )

    def say_goodbye(self) -> None:
        if not self._transport.is_closing():
            self._send(framed(wire.GOODBYE))

    def _send(self, data: bytes) -> None:
        (self._tls or self._transport).write(data)

    def data_received(self, data: bytes) -> None:
        if self._tls is not None:
            try:
                self._tls.receive(data, self._buffer)
            except ssl.SSLError:
                self.cancel()
                return
        super().data_received(data if self._tls is None else b"")

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        if self.handler is not None:
            self.handler.cancel()


class DirectPort:
    """See the module docstring."""

    def __init__(
        self, config: Config, context: NodeContext, tls: NodeCertificates | None, serve: Handler
    ) -> None:
        self._config = config
        self._context = context
        self._tls = tls
        self._serve = serve
        self._connections_max = grpc_port.connections_max(config, grpc_port.DIRECT_SHARE)
        self._listener: Listener | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def open(self) -> str:
        """Returns the address for clients; '' if the default port is taken. Raises PortInUseError."""
        config = self._config
        host, port = split_address("address", config.address)
        try:
            sockets = bind(host, config.direct_port or port + DIRECT_PORT_ABOVE, "the direct path")
        except PortInUseError as problem:
            if config.direct_port:
                raise
            log.warning("node.no_direct_path: %s (`direct_port`). Clients stay on gRPC", problem)
            return ""
        for each in sockets:  # connections inherit the options
            each.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, READ_AHEAD_BYTES)
            if hasattr(socket, "TCP_USER_TIMEOUT"):
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNANSWERED_MS)
        self._listener = Listener(sockets, self._accepted)
        return f"{config.advertise.rpartition(':')[0]}:{advertised_port(config)}"

    async def close(self) -> None:
        """Stops listening, and closes the connections after they could send their last answers."""
        if self._listener is not None:
            self._listener.close()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=grpc_port.GRACE_S)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _accepted(self, connection: socket.socket, is_tls: bool) -> None:
        tls = self._tls
        is_permitted = tls is not None if is_tls else tls is None or tls.accepts_plaintext
        if not is_permitted or len(self._tasks) >= self._connections_max:
            connection.close()
            return
        context = None
        if tls is not None and is_tls:
            context = tls.accepting_context() if tls.settings.require_client_cert else tls.http_context()
        task = asyncio.create_task(self._run(connection, context))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _run(self, connection: socket.socket, tls: ssl.SSLContext | None) -> None:
        loop, accepted = asyncio.get_running_loop(), Accepted(tls)
        with contextlib.suppress(OSError, HoldfastError), contextlib.ExitStack() as stack:
            await loop.connect_accepted_socket(lambda: accepted, connection)
            stack.callback(accepted.cancel)
            async with asyncio.timeout(grpc_port.HANDSHAKE_MS / 1000):
                credentials = await accepted.open()
            if self._config.tls is not None:
                age_s = self._config.tls.connection_age_ms / 1000 * random.uniform(0.9, 1.0)
                end_s = age_s + min(age_s, grpc_port.AGE_GRACE_MS / 1000)
                stack.callback(loop.call_later(age_s, accepted.say_goodbye).cancel)
                stack.callback(loop.call_later(end_s, accepted.cancel).cancel)
            call = Call(self._context.caller(credentials), self._context.now())
            call.stream = accepted
            await self._serve(None, call)
