"""Handshakes of a node with itself, by both TLS libraries that must work with its files.

Its ports use OpenSSL. Its own calls, the SDK and the command line use grpcio, whose BoringSSL rejects some
chains that OpenSSL accepts.
"""

from __future__ import annotations

import contextlib
import secrets
import socket
import ssl
from typing import Final

import grpc
from holdfast._shared.network.credentials import Pem
from holdfast_raft.transport.tls import Chain, TlsSession

TIMEOUT_S: Final = 10.0


def by_openssl(client: ssl.SSLContext, server: ssl.SSLContext, host: str) -> Chain:
    """Verifies the certificate in both roles, in memory. Raises ssl.SSLError."""
    wire = bytearray()
    dialling, accepting = TlsSession(client, wire.extend, host), TlsSession(server, wire.extend)
    while accepting.chain is None:
        for side in (dialling, accepting):
            data, wire[:] = bytes(wire), b""
            side.receive(data, bytearray())
    return accepting.chain


def by_grpc(pem: Pem, server: ssl.SSLContext, host: str) -> str:
    """Why grpcio cannot connect with these files; empty if it can. Blocks. Raises OSError if unsure."""
    name = f"holdfast-{secrets.token_hex(8)}"
    credentials = grpc.ssl_channel_credentials(pem.ca, pem.key, pem.cert)
    options = [("grpc.ssl_target_name_override", host), ("grpc.enable_http_proxy", 0)]
    with (
        socket.socket(socket.AF_UNIX) as listening,
        grpc.secure_channel(f"unix-abstract:{name}", credentials, options) as channel,
    ):
        listening.bind(f"\0{name}")
        listening.listen()
        listening.settimeout(TIMEOUT_S)
        call = channel.unary_unary("/trial", bytes, bytes).future(b"", timeout=TIMEOUT_S)
        with listening.accept()[0] as accepted, contextlib.suppress(ssl.SSLError, ConnectionError):
            accepted.settimeout(TIMEOUT_S)
            with server.wrap_socket(accepted, server_side=True) as secured:
                if secured.recv(1):  # it checks the host after the handshake, and only then sends
                    return ""
        if call.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
            raise TimeoutError("timed out")
        return str(call.details()).rpartition(f"{name}: ")[2]
