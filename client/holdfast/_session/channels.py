"""gRPC channels, one for each address, and the calls that the SDK makes on them.

Messages are passed as bytes; `wire.py` encodes and decodes them.

Nodes must allow keepalive pings at this rate (`grpc.http2.min_recv_ping_interval_without_data_ms`).
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final, Protocol

import grpc
from grpc import aio

from holdfast._protocol import wire
from holdfast._tls.channel_pool import ChannelPool
from holdfast._tls.credentials import Credentials
from holdfast.shardmap import ShardMap

MESSAGE_BYTES_MAX: Final = 16 * 1024 * 1024  # a frame of 4 MiB and a full page of answers, with room

OPTIONS: Final = (
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    # The session has its own pauses between attempts. gRPC's default of 1 s is longer than an election.
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 1_000),  # in fact the timeout of a connection attempt
    ("grpc.max_reconnect_backoff_ms", 1_000),
    # Each client has its own connection, so that clients of one process do not share its flow control window.
    ("grpc.use_local_subchannel_pool", 1),
)

# What gRPC writes before the cause of a failed connection. The caller names the address.
_CONNECTING: Final = re.compile(
    r"failed to connect to all addresses; last error: \w+: \S+: (Failed to connect to remote host: )?"
)

EOF: Final[Any] = aio.EOF  # type: ignore[attr-defined]  # missing in grpc-stubs


class BytesStream(Protocol):
    """A streaming call of grpc.aio whose messages are bytes."""

    async def read(self) -> Any:
        """The next message, or EOF. Raises AioRpcError."""

    async def write(self, data: bytes) -> None:
        """Sends a message. Waits while the peer's flow control window is full. Raises AioRpcError."""

    async def done_writing(self) -> None:
        """Ends the sending side of the call."""

    def cancel(self) -> bool:
        """Ends the call. Reads and writes in progress raise CancelledError."""


class Channels(ChannelPool):
    """All channels of one session."""

    def __init__(self, credentials: Callable[[], Credentials] | None = None) -> None:
        super().__init__(OPTIONS, credentials)

    def open_stream(self, address: str) -> BytesStream:
        """Starts Cache.Stream on the node at `address`. It connects in the background."""
        call: BytesStream = self.channel(address).stream_stream(wire.STREAM)()
        return call

    def open_watch(self, address: str) -> BytesStream:
        """Starts Watch.Watch on the node at `address`."""
        call: BytesStream = self.channel(address).stream_stream(wire.WATCH)()
        return call

    async def get_map(self, address: str, timeout_s: float) -> tuple[str, ShardMap]:
        """The cluster id and the shard map, as the node knows them. Raises grpc.aio.AioRpcError."""
        call = self.channel(address).unary_unary(wire.GET_MAP)
        return wire.get_map_response(await call(wire.get_map_request(), timeout=timeout_s))


def describe(exc: BaseException) -> str:
    """A short description of a transport failure."""
    if isinstance(exc, grpc.RpcError) and isinstance(exc, aio.AioRpcError):
        return f"{exc.code().name}: {_CONNECTING.sub('', exc.details() or '')}"
    return f"{type(exc).__name__}: {exc}" if str(exc) else type(exc).__name__
