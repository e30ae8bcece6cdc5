"""Accepts TCP connections and detects TLS by peeking at the first byte.

A connection that stays silent is closed after SILENT_S, or earlier if many newer ones are silent too and the
owner has no capacity for them. A busy client may open thousands before it writes to the first.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import functools
import logging
import socket
from collections.abc import Callable, Sequence
from typing import Any

from holdfast._shared import host_port, system
from holdfast_raft.platform import operating_system
from holdfast_raft.transport.tls import HANDSHAKE_BYTE

log = logging.getLogger(__name__)

SILENT_S = 10.0
SILENT_MAX = 1024
"""The number of silent connections that a port always allows. They use file descriptors too."""
RETRY_S = 0.1
"""The pause after a failure to accept, such as for lack of file descriptors."""
_ACCEPTS_MAX = 128  # in one pass of the loop
_NOT_HERE = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)


class PortInUseError(OSError):
    """Raised when the node cannot listen on an address. The message names the address."""


@functools.cache
def _look_up(host: str | None) -> Sequence[Any]:
    """Resolves a host name and caches the result.

    The lookup blocks, so it is done only once, before the node has replicas whose heartbeats would have to
    wait.
    """
    return socket.getaddrinfo(host, 0, flags=socket.AI_PASSIVE)


def bind(
    host: str, port: int, purpose: str, *, adds_ipv6: bool = False, is_shared: bool = False
) -> list[socket.socket]:
    """Returns listening sockets for all addresses of the host, or raises PortInUseError.

    The host '::' includes IPv4. With `adds_ipv6`, '0.0.0.0' includes ::1, which is localhost for many
    clients. No other machine can then connect over IPv6, because a firewall may have rules only for IPv4.

    With `is_shared`, other processes of this user may listen on the port too, and the kernel gives each
    connection to one of them.
    """
    sockets: list[socket.socket] = []
    try:
        addresses = [*_look_up(None if host == "::" else host)]
        if adds_ipv6 and host == "0.0.0.0":  # noqa: S104 - only if it is configured
            addresses += _look_up("::1")
        left = dict.fromkeys((family, (address[0], port, *address[2:])) for family, *_, address in addresses)
        while left:
            (family, address), _ = left.popitem()
            try:
                sockets.append(
                    system.create_server(
                        address, family=family, backlog=socket.SOMAXCONN, reuse_port=is_shared
                    )
                )
                sockets[-1].setblocking(False)
            except OSError as error:  # a name can have addresses that this machine lacks; one is enough
                if error.errno not in _NOT_HERE or not (left or sockets):
                    raise
    except OSError as error:
        for each in sockets:
            each.close()
        where = host_port.join(host, port)
        raise PortInUseError(
            f"cannot listen on {where} for {purpose}: {str(error.strerror).partition(' (')[0]}. Use a free"
            " port and an address of this machine, or 0.0.0.0 for all"
        ) from None
    return sockets


class Listener:
    """Accepts connections and hands each one over once its first byte has arrived."""

    def __init__(
        self,
        sockets: list[socket.socket],
        serve: Callable[[socket.socket, bool], None],
        silent_max: int = SILENT_MAX,
        has_capacity: Callable[[], bool] = lambda: False,
    ) -> None:
        """Starts accepting connections.

        `serve` takes over a connection, and is told whether it starts with TLS. `has_capacity` returns
        whether a silent connection beyond `silent_max` may stay open.
        """
        self._has_capacity = has_capacity
        self._loop = asyncio.get_running_loop()
        self._sockets = sockets
        self._serve = serve
        self._silent_max = silent_max
        self._silent: dict[socket.socket, asyncio.TimerHandle] = {}
        self._has_warned = False
        for each in sockets:
            self._listen(each)

    @property
    def has_silent(self) -> bool:
        return bool(self._silent)

    @property
    def surplus(self) -> int:
        """How many more connections are waiting to send their first byte than `silent_max` allows."""
        return max(0, len(self._silent) - self._silent_max)

    def stop_listening(self) -> None:
        """Stops listening. Connections that the kernel has already opened are still served."""
        while self._sockets:
            self._loop.remove_reader(self._sockets[-1].fileno())
            with self._sockets.pop() as listening, contextlib.suppress(OSError):  # no more are waiting
                for _ in range(self._silent_max):
                    self._accepted(*listening.accept())

    def serve_waiting(self) -> None:
        """Immediately serves every connection that has sent data, even if it is not yet accepted."""
        for listening in self._sockets:
            with contextlib.suppress(OSError):  # no more are waiting
                for _ in range(socket.SOMAXCONN):
                    self._accepted(*listening.accept())
        for connection in list(filter(operating_system.unread_bytes, self._silent)):
            self._serve_or_close(connection)

    def close(self) -> None:
        """Stops listening, and closes the silent connections. Idempotent."""
        self.stop_listening()
        for connection in list(self._silent):
            self._release(connection).close()

    def _listen(self, listening: socket.socket) -> None:
        if listening in self._sockets:
            self._loop.add_reader(listening.fileno(), self._accept, listening)

    def _accept(self, listening: socket.socket) -> None:
        try:
            for _ in range(_ACCEPTS_MAX):
                self._accepted(*listening.accept())
        except BlockingIOError, ConnectionAbortedError:  # none is waiting, or this one has given up
            self._has_warned = False
        except OSError as error:  # the socket stays readable, so the loop would spin
            if not self._has_warned:
                log.warning(
                    "node.cannot_accept address=%s: %s. New connections wait; check the limit for open files",
                    listening.getsockname(),
                    error.strerror,
                )
            self._has_warned = True
            self._loop.remove_reader(listening.fileno())
            self._loop.call_later(RETRY_S, self._listen, listening)

    def _accepted(self, connection: socket.socket, _address: object) -> None:
        if len(self._silent) >= self._silent_max and not self._has_capacity():
            self._serve_or_close(next(iter(self._silent)))
        connection.setblocking(False)
        if connection.family != socket.AF_UNIX:
            operating_system.send_without_delay(connection)
        self._silent[connection] = self._loop.call_later(SILENT_S, self._serve_or_close, connection)
        self._loop.add_reader(connection.fileno(), self._serve_or_close, connection)

    def _serve_or_close(self, connection: socket.socket) -> None:
        """Serves the connection if it has sent something, and closes it otherwise."""
        try:
            first = self._release(connection).recv(1, socket.MSG_PEEK)
            if first:
                self._serve(connection, first == HANDSHAKE_BYTE)
                return
        except OSError:  # silent or reset
            pass
        connection.close()

    def _release(self, connection: socket.socket) -> socket.socket:
        self._silent.pop(connection).cancel()
        self._loop.remove_reader(connection.fileno())
        return connection
