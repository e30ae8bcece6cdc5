"""Serves TLS and plaintext on one gRPC port, while a cluster moves to TLS.

gRPC takes only one of them on a port. So it listens on two Unix sockets, and this module copies the bytes of
each connection to the right one. That costs CPU on the node's loop; it is not used with tls.mode "require".
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import socket

from holdfast_node.network.listener import Listener

CHUNK_BYTES = 256 << 10


class Relay:
    """See the module docstring."""

    def __init__(self, connections_max: int) -> None:
        self._name = f"holdfast-{secrets.token_hex(16)}"
        self._connections_max = connections_max
        self._listener: Listener | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def target(self, is_tls: bool) -> str:
        """The name of the abstract Unix socket at which gRPC must listen."""
        return f"{self._name}-{'tls' if is_tls else 'plain'}"

    def start(self, sockets: list[socket.socket]) -> None:
        """Begins to accept connections."""
        self._listener = Listener(sockets, self._serve)

    async def close(self) -> None:
        """Stops listening and closes all connections."""
        if self._listener is not None:
            self._listener.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _serve(self, connection: socket.socket, is_tls: bool) -> None:
        if len(self._tasks) >= self._connections_max:
            connection.close()
            return
        task = asyncio.create_task(self._relay(connection, is_tls))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _relay(self, connection: socket.socket, is_tls: bool) -> None:
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            from_client, to_client = await asyncio.open_connection(sock=connection)
            stack.callback(to_client.transport.abort)
            inner = stack.enter_context(socket.socket(socket.AF_UNIX))  # uvloop cannot dial abstract names
            inner.setblocking(False)
            inner.connect(f"\0{self.target(is_tls)}")
            from_server, to_server = await asyncio.open_unix_connection(
                sock=socket.socket(fileno=inner.detach())
            )
            stack.callback(to_server.transport.abort)
            ways = [
                asyncio.create_task(_copy(*way))
                for way in ((from_client, to_server), (from_server, to_client))
            ]
            for way in ways:
                stack.callback(way.cancel)
            await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while (data := await reader.read(CHUNK_BYTES)) and not writer.is_closing():
            writer.write(data)
            await writer.drain()
