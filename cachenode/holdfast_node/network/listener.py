"""Accepts TCP connections and detects TLS by peeking at the first byte.

A connection that stays silent is closed after SILENT_S, or earlier if many newer ones are silent too.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
from collections.abc import Callable

from holdfast_raft.transport.tls import HANDSHAKE_BYTE
from tornado import netutil

SILENT_S = 10.0
SILENT_MAX = 256
_NOT_HERE = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)


class PortInUseError(OSError):
    """The node cannot listen on an address. The message contains it."""


def bind(host: str, port: int, purpose: str) -> list[socket.socket]:
    """Listening sockets for all addresses of the host; '::' includes IPv4. Raises PortInUseError."""
    sockets: list[socket.socket] = []
    try:
        found = socket.getaddrinfo(None if host == "::" else host, port, flags=socket.AI_PASSIVE)
        left = dict.fromkeys((family, address) for family, *_, address in found)
        while left:
            (family, address), _ = left.popitem()
            try:
                sockets.append(socket.create_server(address, family=family, backlog=socket.SOMAXCONN))
                sockets[-1].setblocking(False)
            except OSError as problem:  # a name can have addresses that this machine lacks; one is enough
                if problem.errno not in _NOT_HERE or not (left or sockets):
                    raise
    except OSError as problem:
        for each in sockets:
            each.close()
        where = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        raise PortInUseError(
            f"cannot listen on {where} for {purpose}: {str(problem.strerror).partition(' (')[0]}. Use a free"
            " port and an address of this machine, or 0.0.0.0 for all"
        ) from None
    return sockets


class Listener:
    """See the module docstring."""

    def __init__(
        self,
        sockets: list[socket.socket],
        serve: Callable[[socket.socket, bool], None],
        silent_max: int = SILENT_MAX,
    ) -> None:
        """serve: takes over a connection, and is told whether it starts with TLS."""
        self._loop = asyncio.get_running_loop()
        self._sockets = sockets
        self._serve = serve
        self._silent_max = silent_max
        self._silent: dict[socket.socket, asyncio.TimerHandle] = {}
        self._stops = [netutil.add_accept_handler(each, self._accepted) for each in sockets]

    @property
    def has_silent(self) -> bool:
        return bool(self._silent)

    def stop_listening(self) -> None:
        """Refuses further connections. Those that the kernel has already opened are still served."""
        while self._sockets:
            self._stops.pop()()
            with self._sockets.pop() as listening, contextlib.suppress(OSError):  # none is left
                for _ in range(self._silent_max):
                    self._accepted(*listening.accept())

    def close(self) -> None:
        """Stops listening, and closes the silent connections. Idempotent."""
        self.stop_listening()
        for connection in list(self._silent):
            self._release(connection).close()

    def _accepted(self, connection: socket.socket, _address: object) -> None:
        if len(self._silent) >= self._silent_max:
            self._look(next(iter(self._silent)))
        connection.setblocking(False)
        if connection.family != socket.AF_UNIX:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._silent[connection] = self._loop.call_later(SILENT_S, self._look, connection)
        self._loop.add_reader(connection.fileno(), self._look, connection)

    def _look(self, connection: socket.socket) -> None:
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
