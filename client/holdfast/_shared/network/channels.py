"""gRPC channels, one for each address, and the calls that the SDK makes on them.

Messages are passed as bytes; `wire.py` encodes and decodes them.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import Any, Final

from holdfast._shared.network.api_token import ApiToken, Metadata
from holdfast._shared.network.channel_pool import BytesStream, Channel, ChannelFactory, ChannelPool
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.direct import OPENING
from holdfast._shared.network.python_channel import Patience, PythonChannel
from holdfast._shared.protocol import wire
from holdfast.shardmap import ShardMap

PATIENCE: Final = Patience(connect_s=1.0, ping_s=5.0)
SESSION_PATIENCE: Final = PATIENCE._replace(connect_s=4.0)
"""Enough for TLS over a satellite. A session does not depend on it: its streams have limits of their own."""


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
        call: BytesStream = self.channel(address).stream(method, metadata)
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
        """Starts a call with one request and a stream of responses. Only a PythonChannel can."""
        metadata = self._sent[method, address] = self._token.metadata()
        return self.channel(address).stream(method, metadata, request)

    async def get_map(self, address: str, timeout_s: float) -> tuple[str, ShardMap]:
        """The cluster id and the shard map, as the node knows them. Raises TransportError."""
        return wire.get_map_response(
            await self.call(address, wire.GET_MAP, wire.get_map_request(), timeout_s)
        )

    async def call(
        self, address: str, method: str, request: bytes, timeout_s: float | None, headers: Metadata = ()
    ) -> bytes:
        """One unary call. Raises TransportError."""
        channel: Channel = self.channel(address)
        return await channel.call(method, request, timeout_s, self._token.metadata() + headers)
