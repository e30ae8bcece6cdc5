"""The socket between a node and its device port. All that one pass of the event loop has to say is one frame.

It needs no flow control: the port limits the calls that wait in the node, and a stream has one response under
way at a time.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable
from typing import Final, Generic, TypeVar, cast

from holdfast._shared.network.direct import framed, take_message

from holdfast_node.v1.device_port_pb2 import NodeFrame, PortFrame

Sent = TypeVar("Sent", NodeFrame, PortFrame)

TICK_S: Final = 0.25
"""Each side sends a frame at least so often. Silence counts in ticks, so an own pause adds none."""
_FRAME_BYTES_MAX: Final = 1 << 31


class Link(asyncio.Protocol, Generic[Sent]):
    """One end. `lost` is set when the socket has closed."""

    def __init__(self, kind: type[Sent], received: Callable[[bytes], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._kind: type[Sent] = kind
        self._received = received
        self._transport: asyncio.Transport
        self._buffer = bytearray()
        self._next: Sent | None = None
        self.lost = asyncio.Event()
        self.silent_s = 0.0

    async def open(self, connection: socket.socket) -> None:
        """Takes over one end of a socket pair."""
        await self._loop.create_connection(lambda: self, sock=connection)

    def frame(self) -> Sent:
        """The frame that leaves in the next pass of the loop. Add to it."""
        if self._next is None:
            self._next = self._kind()
            self._loop.call_soon(self._flush)
        return self._next

    def _flush(self) -> None:
        frame, self._next = self._next, None
        if frame is not None and not self._transport.is_closing():
            self._transport.write(framed(frame.SerializeToString()))

    async def tick(self) -> None:
        """Shows that this side runs, and waits for TICK_S or the end of the link."""
        self.frame()
        self.silent_s += TICK_S
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TICK_S):
                await self.lost.wait()

    def close(self) -> None:
        """Ends the link; the other side notices."""
        self._transport.abort()

    # ---- called by the loop ----

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        self.silent_s = 0.0
        while (message := take_message(self._buffer, _FRAME_BYTES_MAX)) is not None:
            self._received(message)

    def connection_lost(self, _: Exception | None) -> None:
        self.lost.set()
