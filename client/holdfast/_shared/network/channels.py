"""gRPC channels, one for each address, and the calls that the SDK makes on them.

Messages are passed as bytes; `wire.py` encodes and decodes them.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Callable
from typing import Any, Final, Protocol

import grpc
from grpc import aio

from holdfast._shared.network.api_token import ApiToken, Metadata
from holdfast._shared.network.channel_pool import ChannelFactory, ChannelPool
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.direct import OPENING
from holdfast._shared.network.python_channel import Patience, PythonChannel
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError
from holdfast.shardmap import ShardMap
from holdfast.v1 import types_pb2

PATIENCE: Final = Patience(connect_s=1.0, ping_s=5.0)

# What gRPC writes before the cause of a failed connection. The caller names the address.
_CONNECTING: Final = re.compile(
    r"failed to connect to all addresses; last error: \w+: \S+: (Failed to connect to remote host: )?"
)


class BytesStream(Protocol):
    """A streaming call of a channel whose messages are bytes, or a DirectConnection."""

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
        patience: Patience | None = None,
        factory: ChannelFactory = PythonChannel,
    ) -> None:
        self.may_go_direct = direct
        super().__init__(factory, patience or PATIENCE, credentials)
        self._token = token or ApiToken()
        self._sent: dict[tuple[str, str], Metadata] = {}  # by method and address, with the latest stream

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
