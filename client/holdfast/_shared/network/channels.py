"""gRPC channels, one for each address, and the calls that the SDK makes on them.

Messages are passed as bytes; `wire.py` encodes and decodes them.
"""

from __future__ import annotations

import math
import ssl
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from holdfast._shared.network.api_token import ApiToken, Metadata
from holdfast._shared.network.channel_pool import BytesStream, Channel, ChannelFactory, ChannelPool
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.direct import OPENING
from holdfast._shared.network.python_channel import PythonChannel, Timeouts
from holdfast._shared.protocol import wire
from holdfast.shardmap import ShardMap

TIMEOUTS: Final = Timeouts(connect_s=1.0, ping_s=5.0)
SESSION_TIMEOUTS: Final = TIMEOUTS._replace(connect_s=4.0)
"""A session's channel timeouts, which are long enough for TLS over a satellite link.

The session does not rely on them, because its streams have their own timeouts.
"""


class Channels(ChannelPool):
    """All channels of one session.

    Attributes:
        check_peer: Is called with the address and a Cache.Stream for each new connection, before any other
            call uses it. It raises TransportError if the connection must not be used.
    """

    def __init__(
        self,
        credentials: Callable[[], Credentials] | None = None,
        token: ApiToken | None = None,
        *,
        direct: bool = True,
        timeouts: Timeouts | None = None,
        factory: ChannelFactory = PythonChannel,
    ) -> None:
        self.may_go_direct = direct
        self.check_peer: Callable[[str, BytesStream], Awaitable[None]] | None = None
        super().__init__(factory, timeouts or TIMEOUTS, credentials)
        self._token = token or ApiToken()
        # the metadata of the latest stream, by method and address
        self._sent: dict[tuple[str, str], Metadata] = {}

    def _new_channel(self, address: str, credentials: Credentials | None, timeouts: Timeouts) -> Channel:
        channel = super()._new_channel(address, credentials, timeouts)
        if self.check_peer is not None and isinstance(channel, PythonChannel):
            channel.check = partial(self._check, self.check_peer, address)
        return channel

    async def _check(
        self,
        check_peer: Callable[[str, BytesStream], Awaitable[None]],
        address: str,
        open_stream: Callable[[Metadata], BytesStream],
    ) -> None:
        stream = open_stream(self._token.metadata())
        try:
            await check_peer(address, stream)
        finally:
            stream.cancel()

    def _start(self, method: str, address: str) -> BytesStream:
        metadata = self._sent[method, address] = self._token.metadata()
        call: BytesStream = self.channel(address).stream(method, metadata)
        return call

    def has_newer_token(self, address: str, method: str = wire.STREAM) -> bool:
        """Returns whether the API token has changed since the stream to the address was opened."""
        return self._sent.get((method, address)) != self._token.metadata()

    def open_stream(self, address: str) -> BytesStream:
        """Starts Cache.Stream on the node at `address`. It connects in the background."""
        return self._start(wire.STREAM, address)

    def direct_opening(self, address: str) -> bytes:
        """Returns the first message for the direct path, with the token of the stream to `address`."""
        return OPENING + dict(self._sent[wire.STREAM, address] or ()).get("authorization", "").encode()

    def direct_tls(self, host: str) -> tuple[ssl.SSLContext | None, str | None]:
        """Returns the TLS context for a direct connection, and the name that the certificate must have."""
        credentials = self._credentials() if self._credentials else None
        return (
            (credentials.client_context, credentials.server_name or host.rstrip("."))
            if credentials
            else (None, None)
        )

    def open_watch(self, address: str) -> BytesStream:
        """Starts Watch.Watch on the node at `address`."""
        return self._start(wire.WATCH, address)

    def open_responses(self, address: str, method: str, request: bytes) -> Any:
        """Starts a server-streaming call. Only a `PythonChannel` supports this."""
        metadata = self._sent[method, address] = self._token.metadata()
        return self.channel(address).stream(method, metadata, request)

    async def get_map(self, address: str, timeout_s: float) -> tuple[str, ShardMap]:
        """Fetches the cluster id and the shard map from a node. Raises TransportError."""
        return wire.get_map_response(
            await self.call(address, wire.GET_MAP, wire.get_map_request(), timeout_s)
        )

    async def call(
        self, address: str, method: str, request: bytes, timeout_s: float | None, headers: Metadata = ()
    ) -> bytes:
        """Makes one unary call. Raises TransportError."""
        channel: Channel = self.channel(address)
        return await channel.call(method, request, timeout_s, self._token.metadata() + headers)

    async def call_once(
        self, address: str, method: str, request: bytes, timeout_s: float, headers: Metadata, connect_s: float
    ) -> bytes:
        """Makes a non-repeatable unary call on its own connection, with keepalive checks disabled."""
        timeouts = self._timeouts._replace(connect_s=connect_s, silence_s=math.inf)
        async with self.separate_channel(address, timeouts) as channel:
            return await channel.call(method, request, timeout_s, self._token.metadata() + headers)
