"""gRPC channels by address, with or without TLS, for the SDK, the command line and the nodes.

A channel keeps the certificates that it was made with. So the pool replaces it when the certificate files
have changed. Calls on the old channel continue for DRAIN_S.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import grpc

from holdfast._shared.network import failures
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.lookups import Lookups
from holdfast._shared.network.python_channel import Patience, PythonChannel

DRAIN_S: Final = 30.0
# Failures of gRPC that happen before a handshake.
_NOT_REACHED: Final = re.compile(
    r"(?i)refused|timed? ?out|in time|deadline|unreachable|no route|resol|lookup"
)


class OpenChannel(NamedTuple):
    """A channel, and what it was made with."""

    channel: Any  # the stubs of grpc.aio require serializers; without one, bytes are sent as they are
    credentials: Credentials | None
    since: float
    fallback: tuple[str, ...] = ()  # the IP addresses that it uses in place of its name


class ChannelPool:
    """See the module docstring."""

    def __init__(self, patience: Patience, credentials: Callable[[], Credentials] | None = None) -> None:
        """credentials: returns the present ones; None: plaintext."""
        self.lookups = Lookups()
        self._patience = patience
        self._is_closed = False
        self._credentials = credentials
        self._open: dict[str, OpenChannel] = {}
        self._draining: dict[asyncio.Task[None], Any] = {}

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {sorted(self._open)}>"

    def channel(self, address: str, server_name: str | None = None) -> Any:
        """The channel to an address. server_name: what its certificate must name, if not its host."""
        credentials, known = self._credentials() if self._credentials else None, self._open.get(address)
        if known is not None:
            if known.credentials is credentials and not self._is_stuck(address, known):
                return known.channel
            task = asyncio.ensure_future(known.channel.close(DRAIN_S))
            self._draining[task] = known.channel
            task.add_done_callback(self._draining.pop)
        known = self._open[address] = self._create(address, credentials, server_name)
        return known.channel

    def _create(self, address: str, credentials: Credentials | None, server_name: str | None) -> OpenChannel:
        assert server_name is None, "only nodes ask for another name"
        channel = PythonChannel(address, credentials, self.lookups, self._patience)
        channel.may_connect = not self._is_closed
        return OpenChannel(channel, credentials, time.monotonic())

    def _is_stuck(self, address: str, known: OpenChannel) -> bool:  # noqa: ARG002 - for other kinds of channel
        """Whether a new channel would connect where this one does not."""
        return False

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
