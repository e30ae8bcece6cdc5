"""A connection of the direct path: Cache.Stream without gRPC. See docs/internals/clients.md.

Any error closes the connection. The client then continues over gRPC, which reports the cause.
"""

from __future__ import annotations

import asyncio
import contextlib
from socket import SO_RCVBUF, SOL_SOCKET
from typing import Any, Final

from holdfast._shared.network.direct import (
    EOF,
    MESSAGE_BYTES_MAX,
    OPENING,
    READ_AHEAD_BYTES,
    DirectConnection,
    framed,
)
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError
from holdfast_raft.platform import operating_system

from holdfast_node import limits
from holdfast_node.network.pauses import Marks
from holdfast_node.network.port import Port, Socket
from holdfast_node.node.forwarder import NODE_KEY
from holdfast_node.requests.call import Call
from holdfast_node.requests.caller import Credentials

UNCOUNTED_BYTES: Final = 16 * limits.KIB
"""Unread input up to this size does not count against the memory budget.

The connection limit bounds its total.
"""
LENGTH_BYTES: Final = len(framed(b""))


class AcceptedDirect(DirectConnection):
    """The node's side of a direct connection. It runs the handler in a task that ends with the connection."""

    def __init__(self, socket: Socket, transport: asyncio.Transport, port: Port) -> None:
        super().__init__()
        self.connection_made(transport)
        with contextlib.suppress(OSError):  # the node cannot refuse what waits in the kernel
            own = transport.get_extra_info("socket")
            operating_system.set_option(own, SOL_SOCKET, SO_RCVBUF, READ_AHEAD_BYTES)
        self.held_bytes = 0
        self._socket, self._port = socket, port
        self._stalled_checks = 0
        self._marks = Marks()
        self._call: Call | None = None
        self.task = asyncio.create_task(self._serve())

    async def _serve(self) -> None:
        port = self._port
        assert port.direct is not None, "only then is a connection direct"
        with contextlib.suppress(OSError, HoldfastError), contextlib.ExitStack() as stack:
            stack.callback(self.cancel)
            async with asyncio.timeout(limits.PREFACE_S):
                credentials = await self._open()
            call = self._call = Call(port.caller_of(credentials), port.now())
            call.stream = self
            await port.direct(None, call)

    async def _open(self) -> Credentials:
        """Reads the client's credentials from the first message, or raises ConnectionError."""
        first = await self.read(limits.HEADER_BYTES_MAX)
        if first is EOF or not first.startswith(OPENING):
            raise ConnectionError("not a client of the direct path")
        authorization = first.removeprefix(OPENING).decode("ascii", "replace")
        scheme, _, secret = authorization.partition(" ")
        if scheme == NODE_KEY:
            self._socket.node_secret = secret
            return self._socket.credentials._replace(node_secret=secret)
        return self._socket.credentials._replace(authorization=authorization or None)

    def receive(self, data: bytes | memoryview) -> None:
        """Buffers decrypted input and counts it against the memory budget."""
        self._stalled_checks = 0
        self._marks.add(len(data), self._socket.backlog.mark)
        self.data_received(data)  # type: ignore[arg-type]  # it only appends them
        if len(self._buffer) > UNCOUNTED_BYTES and not self._port.received.hold(self, len(self._buffer)):
            self.evict()

    async def read(self, bytes_max: int = MESSAGE_BYTES_MAX) -> Any:
        message = await DirectConnection.read(self, bytes_max)
        if message is not EOF:
            mark = self._marks.pop(LENGTH_BYTES + len(message))
            if self._call is not None:
                self._call.paused_s = self._port.pauses.since(mark)
        if self.held_bytes:
            left = len(self._buffer)
            self._port.received.hold(self, left if left > UNCOUNTED_BYTES else 0)
            self._port.received.renew(self)
        return message

    def _send(self, data: bytes) -> None:
        self._socket.write(data)

    def evict(self) -> None:
        """Closes the connection because the node has no memory for its frame."""
        self._port.received.hold(self, 0)
        self.cancel()

    def check(self) -> None:
        """Closes the connection if the client has stopped in the middle of a frame."""
        is_waited_for = self._buffer and self._readable is not None and not self._readable.done()
        self._stalled_checks = self._stalled_checks + 1 if is_waited_for else 0
        if self._stalled_checks > limits.REQUEST_CHECKS_MAX:
            self.cancel()

    def say_goodbye(self) -> None:
        """Asks the client to use another connection."""
        if not self._transport.is_closing():
            self._send(framed(wire.GOODBYE))

    def on_lost(self) -> None:
        """Releases the buffer and cancels the handler after the socket has closed."""
        self._port.received.hold(self, 0)
        self.connection_lost(None)
        self.task.cancel()
        self._call = None  # breaks a reference cycle
        del self.task  # breaks another cycle, through the traceback of the cancellation
