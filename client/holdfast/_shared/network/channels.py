"""gRPC channels, one for each address, and the calls that the SDK makes on them.

Messages are passed as bytes; `wire.py` encodes and decodes them.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

import grpc
from grpc import aio

from holdfast._process import fork_guard
from holdfast._shared.network.api_token import ApiToken, Metadata
from holdfast._shared.network.channel_pool import IDLE_S, RECONNECT_S, ChannelPool, keepalive
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.direct import MESSAGE_BYTES_MAX, OPENING
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError
from holdfast.shardmap import ShardMap
from holdfast.v1 import types_pb2

OPTIONS: Final = (
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    *keepalive(timeout_ms=5_000),
    # The session has its own pauses between attempts. gRPC's default of 1 s is longer than an election.
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 1_000),  # in fact the timeout of a connection attempt
    ("grpc.max_reconnect_backoff_ms", round(1000 * RECONNECT_S)),
    # Each client has its own connection, so that clients of one process do not share its flow control window.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.client_idle_timeout_ms", round(1000 * IDLE_S)),
)

# What gRPC writes before the cause of a failed connection. The caller names the address.
_CONNECTING: Final = re.compile(
    r"failed to connect to all addresses; last error: \w+: \S+: (Failed to connect to remote host: )?"
)


class BytesStream(Protocol):
    """A streaming call of grpc.aio whose messages are bytes, or a DirectConnection."""

    async def read(self) -> Any:
        """The next message, or EOF. Raises AioRpcError."""

    async def write(self, data: bytes) -> None:
        """Sends a message. Waits while the peer's flow control window is full. Raises AioRpcError."""

    def cancel(self) -> bool:
        """Ends the call. Reads and writes in progress raise CancelledError."""


class Channels(ChannelPool):
    """All channels of one session."""

    def __init__(
        self,
        credentials: Callable[[], Credentials] | None = None,
        token: ApiToken | None = None,
        *,
        direct: bool = True,
        options: Sequence[tuple[str, Any]] = OPTIONS,
    ) -> None:
        self.may_go_direct = direct
        super().__init__(options, credentials)
        self._token = token or ApiToken()
        self._sent: dict[tuple[str, str], Metadata] = {}  # by method and address, with the latest stream
        self._without_grpcio: Callable[..., Any] | None = None
        if fork_guard.has_inherited_grpc():
            from holdfast._shared.network.python_channel import PythonChannel  # most processes never load it

            self._without_grpcio = PythonChannel

    def _create(
        self, address: str, credentials: Credentials | None, fallback: Sequence[str], server_name: str | None
    ) -> Any:
        if self._without_grpcio is not None:
            return self._without_grpcio(address, credentials, self.lookups)
        return super()._create(address, credentials, fallback, server_name)

    def _start(self, method: str, address: str) -> BytesStream:
        metadata = self._sent[method, address] = self._token.metadata()
        call: BytesStream = self.channel(address).stream_stream(method)(metadata=metadata)
        return call

    def has_newer_token(self, address: str, method: str = wire.STREAM) -> bool:
        """Whether the API token has changed since the stream to the address was opened."""
        return self._sent.get((method, address)) != self._token.metadata()

    def open_stream(self, address: str) -> BytesStream:
        """Starts Cache.Stream on the node at `address`. It connects in the background."""
        return self._start(wire.STREAM, address)

    def direct_opening(self, address: str) -> bytes:
        """The first message on the direct path. It has the token of the stream to `address`."""
        return OPENING + dict(self._sent[wire.STREAM, address] or ()).get("authorization", "").encode()

    def direct_tls(self, host: str) -> tuple[ssl.SSLContext | None, str | None]:
        """The context for a direct connection, and the name that the node's certificate must have."""
        found = self._credentials() if self._credentials else None
        return (found.client_context, found.server_name or host.rstrip(".")) if found else (None, None)

    def open_watch(self, address: str) -> BytesStream:
        """Starts Watch.Watch on the node at `address`."""
        return self._start(wire.WATCH, address)

    def open_responses(self, address: str, method: str, request: bytes) -> Any:
        """Starts a call with one request and a stream of responses."""
        return self.channel(address).unary_stream(method)(request, metadata=self._token.metadata())

    async def get_map(self, address: str, timeout_s: float) -> tuple[str, ShardMap]:
        """The cluster id and the shard map, as the node knows them. Raises grpc.aio.AioRpcError."""
        return wire.get_map_response(
            await self.call(address, wire.GET_MAP, wire.get_map_request(), timeout_s)
        )

    async def call(
        self, address: str, method: str, request: bytes, timeout_s: float | None, headers: Metadata = ()
    ) -> bytes:
        """One unary call. Raises grpc.aio.AioRpcError."""
        call = self.channel(address).unary_unary(method)
        return bytes(await call(request, timeout=timeout_s, metadata=self._token.metadata() + headers))


def describe(exc: BaseException) -> str:
    """A short description of a transport failure."""
    if isinstance(exc, grpc.RpcError) and isinstance(exc, aio.AioRpcError):
        return f"{exc.code().name}: {_CONNECTING.sub('', exc.details() or '')}"
    return f"{type(exc).__name__}: {exc}" if str(exc) else type(exc).__name__


def refusal_of(failure: BaseException) -> HoldfastError | None:
    """The error that the node attached to a failed call. None: the transport failed."""
    metadata: Any = failure.trailing_metadata() if isinstance(failure, aio.AioRpcError) else None
    for key, value in metadata or ():
        if key == wire.ERROR_METADATA and isinstance(value, bytes):
            return wire.failure(types_pb2.Error.FromString(value))
    return None
