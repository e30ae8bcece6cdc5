"""The gRPC ports: their options and limits, and TLS with certificates that change while they are open."""

from __future__ import annotations

import contextlib
import logging
import os
import resource
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import grpc
from holdfast._shared.network.credentials import Pem

from holdfast_node.config import Config, split_address
from holdfast_node.limits import KIB, MESSAGE_BYTES_MAX
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.grpc_calls import GrpcCalls
from holdfast_node.network.listener import PortInUseError, bind
from holdfast_node.network.relay import Relay
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Methods

log = logging.getLogger(__name__)

ADMIN_SOCKET = "admin.sock"
HANDSHAKE_MS = 10_000
STREAMS_MAX = 10_000
"""Calls at a time on one connection. A client keeps further ones waiting."""
METADATA_BYTES_MAX = 16 * KIB
RESERVED_FILES = 2048
"""File descriptors that clients cannot take: for the WAL, snapshots, other nodes and HTTP."""
DIRECT_SHARE = 0.25
"""Of the other file descriptors, for the direct port."""
AGE_GRACE_MS = 60_000
GRACE_S = 0.5
"""At shutdown: how long to wait for calls in progress."""

_OPTIONS = (
    # With SO_REUSEPORT, two processes on one port would each receive some of the calls.
    ("grpc.so_reuseport", 0),
    # Bytes of a stream that gRPC reads ahead. By default it buffers MiBs. Requests in that buffer cannot be
    # refused, so an overloaded node would spend its time on requests that have already expired.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 256 * KIB),
    # Accepted calls that wait for a handler. With the default of 1000, gRPC cancels some of them at random.
    ("grpc.server.max_pending_requests", 10_000),
    ("grpc.server.max_pending_requests_hard_limit", 20_000),
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_concurrent_streams", STREAMS_MAX),
    ("grpc.max_metadata_size", METADATA_BYTES_MAX),
    ("grpc.absolute_max_metadata_size", METADATA_BYTES_MAX),
    # Detect clients whose host is gone, and allow clients to send keepalives.
    ("grpc.keepalive_time_ms", 5000),
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.http2.min_ping_interval_without_data_ms", 1000),
)

_FOR_DEVICES = {
    "grpc.server.max_pending_requests": 50_000,
    "grpc.server.max_pending_requests_hard_limit": 60_000,
    "grpc.server_max_unrequested_time_in_server": 120,  # seconds
    "grpc.http2.lookahead_bytes": 16 * KIB,
    "grpc.max_receive_message_length": 256 * KIB,
    # Each ping wakes a radio.
    "grpc.keepalive_time_ms": 240_000,
    "grpc.keepalive_timeout_ms": 60_000,
}


def check_free(address: str) -> None:
    """Raises PortInUseError if another process listens there.

    The port is opened last. This check reports a port in use before the data is loaded.
    """
    for probe in bind(*split_address("address", address), "gRPC"):
        probe.close()


def server(config: Config, context: NodeContext, methods: Methods) -> grpc.aio.Server:
    """Creates the main server, without ports."""
    options = [*_options(config, _share(config)).items()]
    return grpc.aio.server(handlers=(GrpcCalls(context, methods),), options=options)


def device_options(config: Config) -> dict[str, int]:
    """For the server of the device port. Its process has file descriptors of its own."""
    return _options(config, 1) | _FOR_DEVICES


def _options(config: Config, share: float) -> dict[str, int]:
    options = dict(_OPTIONS) | {
        "grpc.server_handshake_timeout_ms": HANDSHAKE_MS,
        "grpc.max_allowed_incoming_connections": connections_max(config, share),
    }
    if config.tls is not None:
        options["grpc.max_connection_age_ms"] = config.tls.connection_age_ms
        options["grpc.max_connection_age_grace_ms"] = min(AGE_GRACE_MS, config.tls.connection_age_ms)
    return options


def _share(config: Config) -> float:
    return 1 - DIRECT_SHARE * config.direct


def connections_max(config: Config, share: float) -> int:
    """The limit of a port that has this share of the file descriptors for clients."""
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return min(config.connections_max, int(max(files - RESERVED_FILES, files // 2) * share))


@contextlib.asynccontextmanager
async def serving(
    server: grpc.aio.Server, config: Config, tls: NodeCertificates | None
) -> AsyncIterator[None]:
    """Keeps the port open. Raises PortInUseError."""
    async with contextlib.AsyncExitStack() as stack:
        relay = credentials = None
        if tls is not None:
            credentials = following(lambda: tls.credentials().pem, tls.settings.require_client_cert)
        if tls is not None and tls.accepts_plaintext:
            relay = Relay(connections_max(config, _share(config) / 3))
            stack.push_async_callback(relay.close)
            add_port(server, f"unix-abstract:{relay.target(is_tls=True)}", credentials)
            add_port(server, f"unix-abstract:{relay.target(is_tls=False)}", None)
        else:
            add_port(server, config.address, credentials)
        if tls is not None:
            _add_admin_socket(server, config.data_dir, stack)
        await server.start()
        stack.push_async_callback(server.stop, GRACE_S)
        if relay is not None:
            relay.start(bind(*split_address("address", config.address), "gRPC"))
        yield


def _add_admin_socket(server: grpc.aio.Server, folder: Path, stack: contextlib.AsyncExitStack) -> None:
    """Whoever can connect to it can also read the data beside it."""
    handle = os.open(folder, os.O_PATH | os.O_CLOEXEC)  # the path of a socket has at most 107 bytes
    stack.callback(os.close, handle)
    credentials = grpc.local_server_credentials(grpc.LocalConnectionType.UDS)
    mask = os.umask(0o077)
    try:
        server.add_secure_port(f"unix:/proc/self/fd/{handle}/{ADMIN_SOCKET}", credentials)
    except RuntimeError:
        log.warning("node.no_admin_socket: cannot create %s; is the disk full?", folder / ADMIN_SOCKET)
    finally:
        os.umask(mask)


def following(current: Callable[[], Pem], require_client_cert: bool) -> grpc.ServerCredentials:
    """Credentials that use the current certificate for each handshake."""
    used = current()

    def configuration(pem: Pem) -> Any:
        assert pem.key is not None
        assert pem.cert is not None
        return grpc.ssl_server_certificate_configuration([(pem.key, pem.cert)], pem.ca)

    def fetch() -> Any:
        """Called on a thread of gRPC before each handshake. None: no change."""
        nonlocal used
        before, used = used, current()
        return None if used is before else configuration(used)

    return grpc.dynamic_ssl_server_credentials(configuration(used), fetch, require_client_cert)


def add_port(server: grpc.aio.Server, address: str, credentials: grpc.ServerCredentials | None) -> None:
    """Raises PortInUseError."""
    try:
        if credentials is None:
            server.add_insecure_port(address)
        else:
            server.add_secure_port(address, credentials)
    except RuntimeError as problem:
        raise PortInUseError(f"cannot listen on {address} for gRPC: {problem}") from None
