"""gRPC channels by address, with or without TLS, for the SDK, the command line and the nodes.

A channel keeps the certificates that it was made with. So the pool replaces it when the certificate files
have changed. Calls on the old channel continue for DRAIN_S.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple, Protocol

import grpc

from holdfast._shared.network import failures
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.lookups import Lookups
from holdfast._shared.network.python_channel import Patience

DRAIN_S: Final = 30.0
# Failures of gRPC that happen before a handshake.
_NOT_REACHED: Final = re.compile(
    r"(?i)refused|timed? ?out|in time|deadline|unreachable|no route|resol|lookup"
)


class Channel(Protocol):
    """A gRPC channel to one address. Its messages are bytes, and it connects when a call needs it.

    Attributes:
        may_connect: false once its pool is closed.
    """

    may_connect: bool

    def get_state(self) -> grpc.ChannelConnectivity:
        """The state of its connection."""

    def is_stuck(self) -> bool:
        """Whether a new channel would connect where this one does not."""

    def unary_unary(self, method: str) -> Callable[..., Awaitable[bytes]]:
        """A function that makes a call and returns its response."""

    def stream_stream(self, method: str) -> Callable[..., Any]:
        """A function that starts a call with a stream in each direction."""

    def unary_stream(self, method: str) -> Callable[..., Any]:
        """A function that starts a call with one request and a stream of responses."""

    async def close(self, grace: float | None = None) -> None:
        """Closes the connection. Calls that have not ended after `grace` seconds are cancelled."""


ChannelFactory = Callable[[str, Credentials | None, Lookups, Patience], Channel]
"""Makes the channel to an address, as the class PythonChannel does."""


class _OpenChannel(NamedTuple):
    """A channel, and what it was made with."""

    channel: Channel
    credentials: Credentials | None


class ChannelPool:
    """See the module docstring."""

    def __init__(
        self, factory: ChannelFactory, patience: Patience, credentials: Callable[[], Credentials] | None
    ) -> None:
        """credentials: returns the present ones; None: plaintext."""
        self.lookups = Lookups()
        self._factory = factory
        self._patience = patience
        self._is_closed = False
        self._credentials = credentials
        self._open: dict[str, _OpenChannel] = {}
        self._draining: dict[asyncio.Task[None], Channel] = {}

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {sorted(self._open)}>"

    def channel(self, address: str, server_name: str | None = None) -> Any:
        """The channel to an address. server_name: what its certificate must name, if not its host."""
        credentials, known = self._credentials() if self._credentials else None, self._open.get(address)
        if known is not None:
            if known.credentials is credentials and not known.channel.is_stuck():
                return known.channel
            task = asyncio.ensure_future(known.channel.close(DRAIN_S))
            self._draining[task] = known.channel
            task.add_done_callback(self._draining.pop)
        named = credentials._replace(server_name=server_name) if credentials and server_name else credentials
        channel = self._factory(address, named, self.lookups, self._patience)
        channel.may_connect = not self._is_closed
        self._open[address] = _OpenChannel(channel, credentials)
        return channel

    async def diagnose(self, address: str, failure: str = "") -> str:
        """Why TLS prevents a connection; '': it does not. failure: what gRPC has reported."""
        known = self._open.get(address)
        if self._is_closed or _NOT_REACHED.search(failure.replace(address, "")) or known is None:
            return ""
        if known.channel.get_state() is not grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            return ""
        fallback = self.lookups.fallback(address.rpartition(":")[0])
        return await failures.diagnose(address, known.credentials, *fallback[:1])

    def addresses(self) -> set[str]:
        """The addresses that have a channel."""
        return set(self._open)

    async def drop(self, address: str) -> None:
        """Closes the channel to an address and cancels its calls. A later call opens a new one."""
        known = self._open.pop(address, None)
        if known is not None:
            await known.channel.close()

    async def close(self) -> None:
        """Closes all channels and cancels their calls. Later calls fail: nothing would close their socket."""
        self._is_closed = True
        channels = [*(known.channel for known in self._open.values()), *self._draining.values()]
        self._open = {}
        for task in self._draining:
            task.cancel()
        await asyncio.gather(*self._draining, return_exceptions=True)
        await asyncio.gather(*(channel.close() for channel in channels))
