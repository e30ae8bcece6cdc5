"""Plain connections to the ports of a node."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes.fromhex("000000 04 00 00000000")
"""The first bytes of a client of HTTP/2, with empty settings."""
PING = bytes.fromhex("000008 06 00 00000000")
"""The head of a ping of HTTP/2."""


def dialled(address: str) -> socket.socket:
    host, _, port = address.rpartition(":")
    return socket.create_connection((host, int(port)), 30)


def answer_to(connection: socket.socket, data: bytes) -> bytes:
    """The first bytes that come back; none if the connection ends. Closes it."""
    with contextlib.suppress(ConnectionError, ssl.SSLError), connection:
        connection.sendall(data)
        return connection.recv(4096)
    return b""


@contextlib.asynccontextmanager
async def stream_server(handler, context=None):
    """Serves on loopback, and gives the port. At its end it aborts the connections, and waits for that.

    A connection that outlives its loop is reported as a leak in some later test.
    """
    writers = []

    async def serve(reader, writer):
        writers.append(writer)
        if server.is_serving():
            await handler(reader, writer)
        else:  # its handshake has ended late
            writer.transport.abort()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
        all_closed = asyncio.create_task(server.wait_closed())
        try:
            yield server.sockets[0].getsockname()[1]
        finally:
            # A client may be reconnecting. asyncio leaks what it has accepted in the pass before the close.
            asyncio.get_running_loop().remove_reader(server.sockets[0])
            await asyncio.sleep(0)
            for writer in writers:
                if not writer.is_closing():
                    writer.transport.abort()
    await asyncio.wait_for(all_closed, 30)


@contextlib.asynccontextmanager
async def serving(handler, context=None):
    async with stream_server(handler, context) as port:
        yield f"127.0.0.1:{port}"


def closed_port() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"
