"""TCP proxies: one in front of each node, through which clients and other nodes connect to it.

A node listens at its own address, but everyone knows only the address of its proxy. `socket_owners.py` finds
out which party opened a connection. So every connection uses two links (`links.py`), one for each direction.

Invariants: the bytes of a direction keep their order, and none is dropped before the connection ends. The end
of a connection also travels over the link, so a cut hides it. Memory is bounded, because a link that does not
deliver stops reading from its sender.

A proxy does not look into the bytes, so TLS works. It listens for clients and for peers. Both ports
lead to the node over the same links, so a cut affects every protocol.
"""

from __future__ import annotations

import asyncio
import random
import socket
import struct
from collections.abc import Callable
from typing import Final, cast

from holdfast_chaos.cluster.delayed_stream import DelayedStream
from holdfast_chaos.cluster.layout import PEERS_ABOVE
from holdfast_chaos.cluster.links import Link, Links

_RESET: Final = struct.pack("ii", 1, 0)  # l_onoff, l_linger: close sends RST
_ACCEPT_PASSES: Final = 3  # event loop passes between accepting a socket and `connection_made`


class _End(asyncio.Protocol):
    """The socket to the node, behind the proxy."""

    def __init__(self, connection: Connection, stream: DelayedStream) -> None:
        self._connection = connection
        self._stream = stream  # for the bytes received here

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast("asyncio.Transport", transport)
        _without_delay(transport)
        self._stream.source = transport

    def data_received(self, data: bytes) -> None:
        self._stream.push(data)

    def eof_received(self) -> bool:
        self._stream.push(b"")
        return True

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 - the reason does not matter
        self._stream.push(b"")
        self._connection.lost(self)


class Connection:
    """A connection to the proxy, and its counterpart from the proxy to the node."""

    def __init__(self, proxy: Proxy, source: int, near: asyncio.Transport, above: int) -> None:
        self.source = source
        self._above = above
        self.target = proxy.target
        self._proxy = proxy
        self.there = DelayedStream(proxy.links(source, proxy.target), proxy.rng)
        self.back = DelayedStream(proxy.links(proxy.target, source), proxy.rng)
        self.there.source = self.back.target = near
        self._ends_left = 2
        self._task = asyncio.get_running_loop().create_task(self._dial())

    async def _dial(self) -> None:
        """Connects to the node. TCP needs both directions, so this waits while one is cut."""
        links = self._proxy.links(self.source, self.target), self._proxy.links(self.target, self.source)
        while any(link.is_cut for link in links):
            await _changed(links)
        loop = asyncio.get_running_loop()
        host, port = self._proxy.behind
        try:
            far, _ = await loop.create_connection(lambda: _End(self, self.back), host, port + self._above)
        except OSError:
            self.reset()
            return
        self.there.target = far
        self.there.move()

    def reset(self) -> None:
        """Sends RST to both sides."""
        for transport in (self.there.source, self.there.target):
            if transport is not None:
                _reset(transport)
        self.over()

    def forget_far_end(self) -> None:
        """Resets the node's side without telling the other side: the connection is half open."""
        self.there.is_deaf = self.back.is_deaf = True
        if self.there.target is not None:
            _reset(self.there.target)

    def lost(self, end: object) -> None:  # noqa: ARG002 - both sides are treated alike
        self._ends_left -= 1
        if self._ends_left <= 0 or self.there.target is None:
            self.over()

    def over(self) -> None:
        """Cancels the dial, discards queued data, and removes the connection from its proxy."""
        self._task.cancel()
        self.there.close()
        self.back.close()
        self._proxy.connections.discard(self)


async def _changed(links: tuple[Link, Link]) -> None:
    changed = asyncio.get_running_loop().create_future()

    def notify() -> None:
        if not changed.done():
            changed.set_result(None)

    for link in links:
        link.waiting.add(notify)
    try:
        await changed
    finally:
        for link in links:
            link.waiting.discard(notify)


class _Front(asyncio.Protocol):
    """The socket of a new connection to the proxy. It finds out who connected."""

    def __init__(self, proxy: Proxy, above: int) -> None:
        self._proxy = proxy
        self._above = above
        self._connection: Connection | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast("asyncio.Transport", transport)
        source = self._proxy.who(transport.get_extra_info("peername")[1], self._proxy.port + self._above)
        if source is None:
            transport.abort()
            return
        _without_delay(transport)
        self._connection = Connection(self._proxy, source, transport, self._above)
        self._proxy.connections.add(self._connection)
        self._proxy.accepted += 1

    def data_received(self, data: bytes) -> None:
        if self._connection is not None:
            self._connection.there.push(data)

    def eof_received(self) -> bool:
        if self._connection is not None:
            self._connection.there.push(b"")
        return True

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 - the protocol passes it
        if self._connection is not None:
            self._connection.there.push(b"")
            self._connection.lost(self)


class Proxy:
    """The proxy in front of one node."""

    def __init__(
        self,
        target: int,
        port: int,
        behind: tuple[str, int],
        links: Links,
        who: Callable[[int, int], int | None],
        rng: random.Random,
        *,
        peers_above: int = PEERS_ABOVE,
    ) -> None:
        """Creates a proxy that does not listen yet.

        Args:
            target: The node's number.
            port: The port on 127.0.0.1 on which the proxy listens.
            behind: The address on which the node listens.
            links: The cluster's links.
            who: A function that identifies the connecting party, given its port and the proxy's port.
            rng: The source of randomness for jitter.
            peers_above: The offset from each of the two ports to its peer port.
        """
        self.target = target
        self.port = port
        self.behind = behind
        self.links = links
        self.who = who
        self.rng = rng
        self.connections: set[Connection] = set()
        self.accepted = 0
        self._peers_above = peers_above
        self._servers: list[asyncio.Server] = []

    async def open(self) -> None:
        """Starts listening on the main and peer ports."""
        for above in (0, self._peers_above):
            await self._listen(above)

    async def _listen(self, above: int) -> None:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(lambda: _Front(self, above), "127.0.0.1", self.port + above)
        self._servers.append(server)

    def reset(self, *, of: Callable[[Connection], bool] = lambda _: True) -> int:
        """Resets all matching connections; returns their number."""
        matching = [connection for connection in self.connections if of(connection)]
        for connection in matching:
            connection.reset()
        return len(matching)

    def forget_far_ends(self, *, of: Callable[[Connection], bool] = lambda _: True) -> int:
        """Leaves all matching connections half open; returns their number."""
        matching = [connection for connection in self.connections if of(connection)]
        for connection in matching:
            connection.forget_far_end()
        return len(matching)

    async def close(self) -> None:
        """Stops listening and resets every connection."""
        # asyncio leaks the socket of a connection that it is still setting up when its server closes.
        for server in self._servers:
            for listener in server.sockets:
                asyncio.get_running_loop().remove_reader(listener.fileno())
        for _ in range(_ACCEPT_PASSES):
            await asyncio.sleep(0)
        for server in self._servers:
            server.close()
        self.reset()
        await asyncio.sleep(0)

    def __repr__(self) -> str:
        return f"<Proxy of node {self.target} at {self.port}, {len(self.connections)} connections>"


def _without_delay(transport: asyncio.Transport) -> None:
    sock = transport.get_extra_info("socket")
    if sock is not None:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def _reset(transport: asyncio.Transport) -> None:
    sock = transport.get_extra_info("socket")
    if sock is not None and not transport.is_closing():
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
    transport.abort()
