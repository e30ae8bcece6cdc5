"""A connection of the direct path: the messages of Cache.Stream over TCP, for the SDK and for nodes.

It has the methods of a gRPC stream, so the same code serves both. See docs/internals/clients.md.

Invariants:
- At most READ_AHEAD_BYTES and one message wait to be read. What a node has not read, it cannot refuse.
- `write` returns when the transport has room again.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from typing import Any, Final, cast

from grpc import aio

OPENING: Final = b"holdfast direct 1\n"
"""The start of the client's first message. The rest is its header `authorization`, if it has one."""
MESSAGE_BYTES_MAX: Final = 16 << 20  # a frame of 4 MiB and a full page of answers, with headroom
READ_AHEAD_BYTES: Final = 256 << 10
TURN_MESSAGES: Final = 4
"""How many messages a reader handles in a row before it yields to other connections."""
EOF: Final[Any] = aio.EOF  # type: ignore[attr-defined]  # missing in grpc-stubs

_LENGTH: Final = struct.Struct(">I")
_TCP_OPTIONS: Final = {
    "TCP_NODELAY": 1,
    # As gRPC's keepalives do, these end a connection about ten seconds after the other host is gone.
    "TCP_KEEPIDLE": 5,
    "TCP_KEEPALIVE": 5,  # its name on macOS
    "TCP_KEEPINTVL": 1,
    "TCP_KEEPCNT": 5,
    "TCP_NOTSENT_LOWAT": 64 << 10,
}


def framed(message: bytes) -> bytes:
    """Returns the message with its length prefix."""
    return _LENGTH.pack(len(message)) + message


def pop_message(buffer: bytearray, bytes_max: int = MESSAGE_BYTES_MAX, skip: int = 0) -> bytes | None:
    """Removes and returns the first message in the buffer, or returns None if it is incomplete.

    `skip` is the number of bytes before the length prefix. Raises ConnectionError if the message is too
    large.
    """
    start = skip + _LENGTH.size
    if len(buffer) < start:
        return None
    (size,) = _LENGTH.unpack_from(buffer, skip)
    if size > bytes_max:
        raise ConnectionError(f"a message has {size} bytes; at most {bytes_max}")
    end = start + size
    if len(buffer) < end:
        return None
    message = bytes(memoryview(buffer)[start:end])
    del buffer[:end]
    return message


def tune(connection: socket.socket) -> None:
    """Enables keepalives and sets those `_TCP_OPTIONS` that this system supports."""
    with contextlib.suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _TCP_OPTIONS.items():
            if hasattr(socket, name):
                connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


class DirectConnection(asyncio.Protocol):
    """A TCP connection that carries length-prefixed messages. One task may read, and one may write."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport
        self._is_made = False
        self._buffer = bytearray()
        self._readable: asyncio.Future[None] | None = None
        self._writable: asyncio.Future[None] | None = None
        self._in_a_row = 0
        self._is_paused = False
        self.is_lost = False
        self.remote = ("", 0)

    async def read(self, bytes_max: int = MESSAGE_BYTES_MAX) -> Any:
        """Returns the next message, or EOF. Raises ConnectionError."""
        self._in_a_row += 1
        if self._in_a_row > TURN_MESSAGES:
            self._in_a_row = 0
            await asyncio.sleep(0)
        while (message := pop_message(self._buffer, bytes_max)) is None:
            if self.is_lost:
                return EOF
            if self._is_paused and not self._transport.is_closing():
                self._is_paused = False
                self._transport.resume_reading()
            self._in_a_row = 0
            self._readable = self._loop.create_future()
            await self._readable
        return message

    async def write(self, data: bytes) -> None:
        """Sends a message. If the connection has ended, it is dropped, and `read` reports the end."""
        if not self._transport.is_closing():
            self._send(framed(data))
            if self._writable is not None:
                await self._writable

    def _send(self, data: bytes) -> None:
        self._transport.write(data)

    def cancel(self) -> bool:
        """Ends the connection."""
        self._buffer.clear()
        if self._is_made and not self.is_lost:
            self._transport.abort()
        return True

    # ---- called by the loop ----

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport, self._is_made = cast("asyncio.Transport", transport), True
        self.remote = (transport.get_extra_info("peername") or self.remote)[:2]
        tune(transport.get_extra_info("socket"))

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        if len(self._buffer) > READ_AHEAD_BYTES and not self._is_paused:
            self._is_paused = True
            self._transport.pause_reading()
        _wake(self._readable)

    def pause_writing(self) -> None:
        self._writable = self._loop.create_future()

    def resume_writing(self) -> None:
        _wake(self._writable)
        self._writable = None

    def connection_lost(self, _: Exception | None) -> None:
        self.is_lost = True
        _wake(self._readable)
        self.resume_writing()


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)
