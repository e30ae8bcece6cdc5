"""gRPC channels by address, with or without TLS, for the SDK, the command line and the nodes.

A channel keeps the certificates that it was made with. So the pool replaces it when the certificate files
have changed. Calls on the old channel continue for DRAIN_S.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any, Final, NamedTuple, Protocol

from holdfast._shared.network.api_token import Metadata
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.lookups import Lookups
from holdfast._shared.network.python_channel import Timeouts

DRAIN_S: Final = 30.0


class BytesStream(Protocol):
    """A streaming call of a channel, or a DirectConnection."""

    async def read(self) -> Any:
        """Returns the next message, or EOF. Raises TransportError."""

    async def write(self, data: bytes) -> None:
        """Sends a message. Waits while the peer's flow control window is full. Raises TransportError."""

    def cancel(self) -> bool:
        """Ends the call. Reads and writes in progress raise CancelledError."""


class Channel(Protocol):
    """A gRPC channel to one address. Its messages are bytes, and it connects when a call needs it.

    Attributes:
        may_connect: Whether the channel may open a connection. It is false once its pool is closed.
    """

    may_connect: bool

    def is_stuck(self) -> bool:
        """Returns whether a new channel would connect where this one does not."""

    async def diagnose(self) -> str:
        """Returns why TLS prevents a connection and how to fix it, or "" if TLS is not the cause."""

    async def call(self, method: str, request: bytes, timeout_s: float | None, metadata: Metadata) -> bytes:
        """Makes a unary call. Raises TransportError."""

    def stream(self, method: str, metadata: Metadata) -> BytesStream:
        """Starts a call with a stream in each direction."""

    async def close(self, grace: float | None = None) -> None:
        """Closes the connection. Calls that have not ended after `grace` seconds raise TransportError."""


ChannelFactory = Callable[[str, Credentials | None, Lookups, Timeouts], Channel]
"""Makes the channel to an address, as the class PythonChannel does."""


class _OpenChannel(NamedTuple):
    """A pooled channel, and the credentials that it was created with."""

    channel: Channel
    credentials: Credentials | None


class ChannelPool:
    """Keeps one channel for each address, and replaces it when the credentials change."""

    def __init__(
        self, factory: ChannelFactory, timeouts: Timeouts, credentials: Callable[[], Credentials] | None
    ) -> None:
        """Creates an empty pool. `credentials` returns the current credentials, or is None for plaintext."""
        self.lookups = Lookups()
        self._factory = factory
        self._timeouts = timeouts
        self._is_closed = False
        self._credentials = credentials
        self._open: dict[str, _OpenChannel] = {}
        self._draining: dict[asyncio.Task[None], Channel] = {}
        self._separate: dict[Channel, None] = {}

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {sorted(self._open)}>"

    def channel(self, address: str, server_name: str | None = None) -> Any:
        """Returns the channel to an address, creating it if necessary.

        `server_name` is the name that the peer's certificate must have, if that differs from the host.
        """
        credentials, known = self._credentials() if self._credentials else None, self._open.get(address)
        if known is not None:
            if known.credentials is credentials and not known.channel.is_stuck():
                return known.channel
            self.drain(address)
        named = credentials._replace(server_name=server_name) if credentials and server_name else credentials
        channel = self._new_channel(address, named, self._timeouts)
        self._open[address] = _OpenChannel(channel, credentials)
        return channel

    def _new_channel(self, address: str, credentials: Credentials | None, timeouts: Timeouts) -> Channel:
        channel = self._factory(address, credentials, self.lookups, timeouts)
        channel.may_connect = not self._is_closed
        return channel

    @contextlib.asynccontextmanager
    async def separate_channel(self, address: str, timeouts: Timeouts) -> AsyncIterator[Channel]:
        """Provides a channel that no other call uses, and that `drain` leaves alone."""
        channel = self._new_channel(address, self._credentials() if self._credentials else None, timeouts)
        self._separate[channel] = None
        try:
            yield channel
        finally:
            del self._separate[channel]
            await channel.close()

    async def diagnose(self, address: str) -> str:
        """Explains after a failed call why TLS prevents a connection, or returns "" if it does not."""
        known = self._open.get(address)
        return "" if self._is_closed or known is None else await known.channel.diagnose()

    def addresses(self) -> set[str]:
        """Returns the addresses that have a channel."""
        return set(self._open)

    def drain(self, address: str, grace_s: float = DRAIN_S) -> None:
        """Gives later calls to the address a new channel. Those on the old one continue for `grace_s`."""
        known = self._open.pop(address, None)
        if known is not None:
            self._close_soon(known.channel, grace_s)

    def reset(self) -> None:
        """Ends all calls, and gives later ones new channels."""
        for channel in self._pop_channels():
            self._close_soon(channel, 0.0)

    def _pop_channels(self) -> list[Channel]:
        in_use, self._open = [known.channel for known in self._open.values()], {}
        return [*in_use, *self._draining.values(), *self._separate]

    def _close_soon(self, channel: Channel, grace_s: float) -> None:
        task = asyncio.ensure_future(channel.close(grace_s))
        self._draining[task] = channel
        task.add_done_callback(self._drained)

    def _drained(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():  # it may not even have begun, so its channel is left to `close`
            del self._draining[task]

    async def close(self) -> None:
        """Closes all channels and ends their calls, even if it is cancelled.

        Later calls fail: nothing would close their socket.
        """
        self._is_closed = True
        channels = self._pop_channels()
        async with contextlib.AsyncExitStack() as stack:
            for channel in channels:
                stack.push_async_callback(channel.close)
            for task in self._draining:
                task.cancel()
            await asyncio.gather(*self._draining, return_exceptions=True)
