"""Connects to addresses, and asks on each new connection which cluster is there.

Invariant: a link is a single network connection and never reconnects, so its identity holds for all its
calls.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from typing import Final, NamedTuple

from grpc import StatusCode

from holdfast._admin.identity import Identity, identify
from holdfast._shared import system
from holdfast._shared.network.api_token import ApiToken
from holdfast._shared.network.channel_pool import ChannelPool
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.lookups import Lookups
from holdfast._shared.network.python_channel import PythonChannel, Timeouts
from holdfast._shared.network.transport_error import TransportError
from holdfast.errors import HoldfastError

REDIAL_S: Final = 2.0
"""The delay before a parallel connection attempt, which a proxy may send to a healthier node."""
PING_S: Final = 15.0  # on a slow link, a ping waits behind the pages of a backup
_DRAIN_S: Final = 86_400.0  # calls on a replaced link end by their own timeouts


class ConnectError(TransportError):
    """An address cannot be used, and has received no request.

    Attributes:
        why: An optional explanation, phrased to follow the address in a sentence.
        tls_error: The reason why TLS prevented the connection, if it did.
    """

    def __init__(self, failure: TransportError, *, why: str = "", tls_error: str = "") -> None:
        super().__init__(
            failure.status, failure.details, trailers=failure.trailers, cause=failure.cause, was_sent=False
        )
        self.why = why
        self.tls_error = tls_error


class BelowFloorError(ConnectError):
    """The node at an address says that its cluster is below the floor. `refusal` is the caller's error."""

    def __init__(self, refusal: HoldfastError) -> None:
        super().__init__(TransportError(StatusCode.FAILED_PRECONDITION, refusal.message))
        self.refusal = refusal


class Link(NamedTuple):
    """A connection to a node.

    Attributes:
        key: The channel's key in the pool.
        channel: The channel, whose calls fail once the connection has ended.
        credentials: The credentials that the link was opened with.
        opened_at: When the link was opened, on the monotonic clock.
        identity: The node's identity, or None if it has not said which cluster it belongs to.
        refusal: The error that the node returned instead of its identity.
    """

    key: str
    channel: PythonChannel
    credentials: Credentials | None
    opened_at: float
    identity: Identity | None = None
    refusal: TransportError | None = None

    async def is_open(self) -> bool:
        try:
            await self.channel.connect()
        except TransportError:
            return False
        return True


class Links:
    """The links of a `Connection` and its copies, at most one to each address.

    Attributes:
        connect_s: How long the fastest link took to open, which shows how far away the cluster is.
    """

    def __init__(
        self,
        timeout_s: float,
        credentials: Callable[[], Credentials] | None,
        token: ApiToken,
        *,
        identifies: bool,
    ) -> None:
        self.connect_s: float | None = None
        self._timeout_s = max(timeout_s, REDIAL_S)
        self._credentials = credentials
        self._token = token
        self._identifies = identifies
        timeouts = Timeouts(connect_s=self._timeout_s, ping_s=max(timeout_s, PING_S))
        self._pool = ChannelPool(_channel, timeouts, credentials)
        self.lookups = self._pool.lookups
        self._numbers = itertools.count()
        self._links: dict[str, Link] = {}
        self._dials: dict[str, asyncio.Task[Link | ConnectError]] = {}
        self._dialed_at: dict[str, float] = {}
        self._is_closed = False

    def is_connecting(self, address: str) -> bool:
        return address in self._dials

    def connecting_s(self, address: str) -> float:
        """Returns how long the current connection attempt has been waiting, or 0 if there is none."""
        return system.monotonic() - self._dialed_at[address] if self.is_connecting(address) else 0.0

    async def open(self, address: str) -> Link:
        """Returns the link to an address. Raises ConnectError.

        It waits as long as the address is silent. If the caller gives up, the attempt continues for later
        callers.
        """
        if (link := self._links.get(address)) is not None:
            if await self._is_reusable(link):
                return link
            self.forget(address)
        while not self._is_closed:
            if address not in self._dials:
                self._dialed_at[address] = system.monotonic()
                self._dials[address] = asyncio.create_task(self._dial(address))
            dial = self._dials[address]
            await asyncio.wait([dial])
            if dial.cancelled():
                break
            if isinstance(result := dial.result(), Link):
                return result
            if not isinstance(result.cause, TimeoutError):
                raise result
        raise ConnectError(TransportError(StatusCode.UNAVAILABLE, "the client is closed"))

    async def _is_reusable(self, link: Link) -> bool:
        """Returns whether the link is still open and uses the current credentials.

        If the node refused to name its cluster, the link expires after a while, so that the node is asked
        again.
        """
        if link.refusal is not None and system.monotonic() > link.opened_at + REDIAL_S:
            return False
        credentials = self._credentials() if self._credentials else None
        return link.credentials is credentials and await link.is_open()

    async def _dial(self, address: str) -> Link | ConnectError:
        """Connects to an address, and starts a parallel attempt every `REDIAL_S` until one finishes.

        The first attempt gets the whole timeout, because the network may just be slow.
        """
        attempts = [asyncio.create_task(self._attempt(address))]
        started = list(attempts)
        try:
            while True:
                await asyncio.wait(attempts, timeout=REDIAL_S, return_when=asyncio.FIRST_COMPLETED)
                if ended := next((attempt for attempt in attempts if attempt.done()), None):
                    started.remove(ended)
                    if isinstance(result := ended.result(), Link):
                        self._links[address] = result
                    return result
                if len(attempts) > 1:
                    attempts.pop().cancel()
                attempts.append(asyncio.create_task(self._attempt(address)))
                started.append(attempts[-1])
        finally:
            for attempt in started:
                if not attempt.cancel() and not attempt.cancelled():
                    self._discard(attempt.result())
            try:
                await asyncio.gather(*started, return_exceptions=True)
            finally:
                del self._dials[address]

    def forget(self, address: str) -> None:
        """Gives up the link to an address, so that the next call asks the node for its identity again."""
        if (link := self._links.pop(address, None)) is not None:
            self._pool.drain(link.key, _DRAIN_S)

    def _discard(self, result: Link | ConnectError) -> None:
        if isinstance(result, Link):
            self._pool.drain(result.key, 0.0)

    async def _attempt(self, address: str) -> Link | ConnectError:
        key, began = f"{next(self._numbers)} {address}", system.monotonic()
        credentials = self._credentials() if self._credentials else None
        channel: PythonChannel = self._pool.channel(key)
        link = None
        try:
            await channel.connect()
            channel.may_connect = False
            took_s = system.monotonic() - began
            self.connect_s = took_s if self.connect_s is None else min(self.connect_s, took_s)
            identity, refusal = await self._identify(address, channel)
            link = Link(key, channel, credentials, system.monotonic(), identity, refusal)
        except TransportError as failure:
            return ConnectError(failure, tls_error=await self._pool.diagnose(key))
        finally:
            if link is None:
                self._pool.drain(key, 0.0)
        return link

    async def _identify(
        self, address: str, channel: PythonChannel
    ) -> tuple[Identity | None, TransportError | None]:
        """Asks a node for its identity, and returns (identity, None) or (None, the node's refusal).

        Raises TransportError if the peer gives neither.
        """
        if not self._identifies:
            return None, None
        try:
            return await identify(channel, self._token.metadata()), None
        except TransportError as failure:
            if failure.node_error or failure.lacks_method or failure.proxy_denial(address):
                return None, failure
            raise

    async def close(self) -> None:
        """Closes all links and ends their calls, even if it is cancelled."""
        self._is_closed, self._links = True, {}
        dials = list(self._dials.values())
        for dial in dials:
            dial.cancel()
        await self._pool.close()
        await asyncio.gather(*dials, return_exceptions=True)


def _channel(
    key: str, credentials: Credentials | None, lookups: Lookups, timeouts: Timeouts
) -> PythonChannel:
    """Creates the channel for a pool key, which consists of a serial number and an address.

    The pool keeps one channel for each key, and an address may need several.
    """
    return PythonChannel(key.partition(" ")[2], credentials, lookups, timeouts)
