"""gRPC channels by address, with or without TLS, for the SDK, the command line and the nodes.

A channel keeps the certificates that it was made with, and repeats a failed DNS lookup only after minutes. So
the pool replaces a channel when the certificate files have changed, or when it fails to reach a host name.
Calls on the old channel continue for DRAIN_S. While lookups are slow or fail, a channel that has to connect
gets the last IP addresses in place of the name.
"""

from __future__ import annotations

import asyncio
import logging
import re
import time
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import grpc

from holdfast._process import fork_guard
from holdfast._shared.network import failures
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.lookups import Lookups

DRAIN_S: Final = 30.0
LOOKUP_S: Final = 1.0
"""A channel that fails to reach a host name is replaced at this age."""
RECONNECT_S: Final = 0.2
"""The SDK's longest pause between two attempts to connect. So late it notices a node that has returned."""
IDLE_S: Final = 5.0
"""The SDK closes a connection without calls after this time: its stream has moved to the direct path."""

# Proxy variables are meant for the web: a proxy would see the data, and most do not forward gRPC.
NO_PROXY: Final = ("grpc.enable_http_proxy", 0)
_OPTIONS: Final = (NO_PROXY, ("grpc.dns_min_time_between_resolutions_ms", 500))
_IP_ADDRESS: Final = re.compile(r"([0-9.]+|\[.*\]):[0-9]+")
# Failures of gRPC that happen before a handshake.
_NOT_REACHED: Final = re.compile(
    r"(?i)refused|timed? ?out|in time|deadline|unreachable|no route|resol|lookup"
)


def keepalive(timeout_ms: int) -> tuple[tuple[str, int], ...]:
    """Options that ping after 10 s of silence, and end a connection whose peer does not answer in time."""
    return (
        ("grpc.keepalive_time_ms", 10_000),
        ("grpc.keepalive_timeout_ms", timeout_ms),  # in fact the wait for the peer's kernel
        ("grpc.http2.ping_timeout_ms", timeout_ms),  # not documented; the default is a minute
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
    )


class _Open(NamedTuple):
    channel: Any  # the stubs of grpc.aio require serializers; without one, bytes are sent as they are
    credentials: Credentials | None
    since: float
    fallback: tuple[str, ...]  # the IP addresses that it uses in place of its name


class ChannelPool:
    """See the module docstring."""

    def __init__(
        self, options: Sequence[tuple[str, Any]], credentials: Callable[[], Credentials] | None = None
    ) -> None:
        """credentials: returns the present ones; None: plaintext."""
        logging.getLogger("asyncio").addFilter(_is_not_late_event)  # now: a program may never call `close`
        self.lookups = Lookups()
        self._options = (*_OPTIONS, *options)
        self._credentials = credentials
        self._open: dict[str, _Open] = {}
        self._draining: dict[asyncio.Task[None], Any] = {}

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {sorted(self._open)}>"

    def channel(self, address: str, server_name: str | None = None) -> Any:
        """The channel to an address. server_name: what its certificate must name, if not its host."""
        credentials, known = self._credentials() if self._credentials else None, self._open.get(address)
        is_current = known is not None and known.credentials is credentials
        if known is not None and is_current and known.channel.get_state() is grpc.ChannelConnectivity.READY:
            return known.channel
        fallback = self.lookups.fallback(address.rpartition(":")[0])
        if known is not None:
            if is_current and set(known.fallback) == set(fallback) and not _is_stuck(address, known):
                return known.channel
            task = asyncio.ensure_future(known.channel.close(DRAIN_S))
            self._draining[task] = known.channel
            task.add_done_callback(self._draining.pop)
        channel = self._create(address, credentials, fallback, server_name)
        self._open[address] = _Open(channel, credentials, time.monotonic(), fallback)
        return channel

    def _create(
        self, address: str, credentials: Credentials | None, fallback: Sequence[str], server_name: str | None
    ) -> Any:
        target = _target(fallback, address.rpartition(":")[2]) if fallback else address
        options = (*self._options, ("grpc.default_authority", address)) if fallback else self._options
        if credentials is None or address.startswith("unix:"):
            return grpc.aio.insecure_channel(target, options)
        ca, cert, key, _ = credentials.pem
        name = server_name or credentials.server_name
        options = (*self._options, ("grpc.ssl_target_name_override", name)) if name else options
        return grpc.aio.secure_channel(target, grpc.ssl_channel_credentials(ca, key, cert), options)

    async def diagnose(self, address: str, failure: str = "") -> str:
        """Why TLS prevents a connection; '': it does not. failure: what gRPC has reported."""
        known = self._open.get(address)
        if _NOT_REACHED.search(failure.replace(address, "")) or known is None:
            return ""
        if known.channel.get_state() is not grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            return ""
        return await failures.diagnose(address, known.credentials, *known.fallback[:1])

    def addresses(self) -> set[str]:
        """The addresses that have a channel."""
        return set(self._open)

    async def drop(self, address: str) -> None:
        """Closes the channel to an address and cancels its calls. A later call opens a new one."""
        known = self._open.pop(address, None)
        if known is not None:
            await known.channel.close()

    async def close(self) -> None:
        """Closes all channels and cancels their calls."""
        channels = [*(known.channel for known in self._open.values()), *self._draining.values()]
        self._open = {}
        for task in self._draining:
            task.cancel()
        await asyncio.gather(*self._draining, return_exceptions=True)
        await asyncio.gather(*(channel.close() for channel in channels))
        await _wait_for_late_events()


def _target(addresses: Sequence[str], port: str) -> str:
    """A target of gRPC has addresses of one family, so those of IPv4 are mapped to IPv6."""
    return "ipv6:" + ",".join(f"[{each if ':' in each else '::ffff:' + each}]:{port}" for each in addresses)


def _is_stuck(address: str, known: _Open) -> bool:
    return (
        not _IP_ADDRESS.fullmatch(address)
        and time.monotonic() - known.since > LOOKUP_S
        and known.channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE
    )


async def _wait_for_late_events() -> None:
    """Call this after closing channels. It puts an event of its own behind their last ones, and waits for it.

    grpcio reports the end of each cancelled read or write a moment after `close` has returned, in one queue
    for the process. If the event's loop is closed by then, any other loop logs "Event loop is closed".
    """
    if fork_guard.has_inherited_grpc():
        return
    async with grpc.aio.insecure_channel("127.0.0.1:1") as channel:  # without calls it never connects
        await channel.wait_for_state_change(grpc.ChannelConnectivity.READY)  # it is in another state


def _is_not_late_event(record: logging.LogRecord) -> bool:
    """On a busy machine a thread of grpcio can be later still. It offers no way to wait for that."""
    problem = record.exc_info[1] if record.exc_info else None
    is_for_closed_loop = isinstance(problem, RuntimeError) and str(problem) == "Event loop is closed"
    return not (is_for_closed_loop and "PollerCompletionQueue._handle_events" in str(record.msg))
