"""Plain connections to the ports of a node."""

from __future__ import annotations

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
