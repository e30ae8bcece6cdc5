"""The server for clients: its listeners, its connections and its graceful shutdown.

All listeners share one set of limits. The main port and `direct_port` serve gRPC, the direct path and HTTP.
`shared_port` lacks the direct path, which must reach one exact node.
`device_port` has methods and keepalives of its own, and less time in each pass of the event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import itertools
import logging
import math
import os
import resource
import socket
import ssl
from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path
from typing import Final, Protocol

from holdfast.errors import Reason, error
from holdfast_raft.platform import operating_system

from holdfast_node import limits
from holdfast_node.config import Config, split_address
from holdfast_node.monitoring.expiry import ExpiringClients
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.connection import Connection
from holdfast_node.network.http1_connection import refusal_of
from holdfast_node.network.listener import SILENT_MAX, Listener, bind
from holdfast_node.network.memory import Received, UnreadResponses
from holdfast_node.network.pacer import Pacer, in_steps
from holdfast_node.network.pauses import Pauses
from holdfast_node.network.port import Calls, Port
from holdfast_node.requests.caller import Caller, Credentials
from holdfast_node.requests.methods import Handler, Methods
from holdfast_node.requests.stages import Stages
from holdfast_node.web.site import Site

log = logging.getLogger(__name__)

ADMIN_SOCKET: Final = "admin.sock"
RESERVED_FILES: Final = 2048
"""File descriptors that clients cannot take: for the WAL, snapshots, other nodes and HTTP."""
DEVICE_SHARE: Final = 0.9
"""The share of connections that devices may use, so that a fleet leaves some for others."""
SILENT_SHARE: Final = 0.5
"""Once this share of the connection limit is in use, new silent connections replace old ones."""
REQUESTS_S, HANDSHAKES_S, DEVICES_S = 0.005, 0.002, 0.002
"""The time that each of these kinds of input may take in one pass of the event loop."""
REST_PASSES: Final = 6
"""The event loop passes that handshakes and devices skip after using up their time.

A pass without work takes some microseconds.
"""
DRAIN_S: Final = 1.0
"""How long unary calls are still served at shutdown."""
GRACE_S: Final = 0.5
"""How long clients get to read their last responses after the drain."""
UNANSWERED_MS: Final = 10_000
"""The kernel ends a connection whose client accepts no bytes for this long."""
SHARE_CHECK_S: Final = 1.0
_SLOTS: Final = 14  # the connections are checked in this many groups
_POLL_S: Final = 0.005
SHARED: Final = "all processes (`shared_port`)"
_bind: Final = partial(bind, adds_ipv6=True)


def check_free(address: str) -> None:
    """Raises PortInUseError if the node cannot listen on the address.

    The port is opened last. This check reports a port in use before the data is loaded.
    """
    for probe in _bind(*split_address("address", address), "gRPC"):
        probe.close()


def reserve_shared(address: str) -> contextlib.ExitStack:
    """Reserves `shared_port` for this host's nodes until the result is closed. Raises PortInUseError.

    Nodes listen only once they are ready, and the kernel would then let another cluster listen beside them.
    A socket that is bound but does not listen gets no connections. Without SO_REUSEADDR it admits only
    sockets of this user with SO_REUSEPORT (socket(7)), so the probe of another cluster fails.
    """
    with contextlib.ExitStack() as held, contextlib.ExitStack() as probing:
        probes = [probing.enter_context(each) for each in _bind(*split_address("address", address), SHARED)]
        for probe in probes:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)  # admits the holder, without a gap
            holder = held.enter_context(socket.socket(probe.family))
            if probe.family == socket.AF_INET6:
                holder.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # for connections of the last run
            holder.bind(probe.getsockname())
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        return held.pop_all()


class Context(Protocol):
    """The parts of a node that the server needs.

    requests/context.py provides them, or process/waiting.py before the node exists.
    """

    @property
    def now(self) -> Callable[[], float]: ...
    @property
    def stages(self) -> Stages: ...
    def caller(self, credentials: Credentials) -> Caller: ...


class Server:
    """Owns the listeners and connections of all client ports."""

    def __init__(self, config: Config, context: Context, tls: NodeCertificates | None) -> None:
        self._config = config
        self._context = context
        self._tls = tls
        self._loop = asyncio.get_running_loop()
        files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._silent_max = min(config.connections_max, SILENT_MAX, files // 16)
        reserved = RESERVED_FILES + self._silent_max * (
            1 + bool(config.direct_port) + bool(config.device_port) + bool(config.shared_port)
        )
        self._connections_max = min(config.connections_max, max(files - reserved, files // 2))
        self._listeners: list[Listener] = []
        self._slots: list[dict[Connection, None]] = [{} for _ in range(_SLOTS)]
        self._next_slot = itertools.cycle(self._slots)
        self._count = 0
        self._opening: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._main: Port | None = None
        self.calls, self.received, self.untaken = (
            Calls(context.stages),
            Received(context.now),
            UnreadResponses(),
        )
        self._has_warned = self._is_draining = False
        self._shared_port: Port | None = None
        self._shared: Listener | None = None
        self._share_timer: asyncio.TimerHandle | None = None
        self.expiring_clients = ExpiringClients()

    def connection_usage(self) -> tuple[int, int]:
        """Returns how many connections count towards the limit, and that limit."""
        return self._count_with_silent(), self._connections_max

    def open(self, methods: Methods, for_devices: Methods, direct: Handler | None, site: Site | None) -> None:
        """Starts listening on the node's client ports. Raises PortInUseError."""
        config, context = self._config, self._context
        host, number = split_address("address", config.address)
        self._main = main = Port(
            now=context.now,
            caller_of=context.caller,
            calls=self.calls,
            pauses=Pauses(self._mark_waiting_input),
            received=self.received,
            untaken=self.untaken,
            methods=methods,
            certificates=self._tls,
            expiring_clients=self.expiring_clients,
            pacer=Pacer(REQUESTS_S),
            handshake_pacer=Pacer(HANDSHAKES_S, REST_PASSES),
            direct=direct if config.direct else None,
            site=site,
        )
        self._listen(_bind(host, number, "gRPC"), main)
        if config.direct and config.direct_port not in (0, number):
            self._listen(_bind(host, config.direct_port, "the direct path (`direct_port`)"), main)
        if config.shared_port:
            self._open_shared(dataclasses.replace(main, direct=None))
        if config.device_port:
            devices = dataclasses.replace(
                main,
                methods=for_devices,
                pacer=Pacer(DEVICES_S, REST_PASSES),
                handshake_pacer=Pacer(HANDSHAKES_S, REST_PASSES),
                direct=None,
                site=None,
                message_bytes_max=limits.DEVICE_MESSAGE_BYTES_MAX,
                window_bytes=64 * limits.KIB,
                ping_after_checks=round(240 / limits.CHECK_S),  # each ping wakes a radio
                close_after_checks=limits.SILENT_CHECKS_MAX,
                limits_streaming=False,  # a fleet may watch over a few connections
                trusts_nodes=False,
            )
            self._listen(
                _bind(host, config.device_port, "devices (`device_port`)"), devices, for_devices=True
            )
        if self._tls is not None and (local := _admin_socket(config.data_dir)):
            port = dataclasses.replace(main, is_local=True, direct=None)
            self._listeners.append(Listener([local], lambda accepted, _: self._serve(accepted, port, None)))

    def _listen(self, sockets: list[socket.socket], port: Port, *, for_devices: bool = False) -> None:
        for each in () if for_devices else sockets:  # connections inherit the option
            operating_system.close_if_unanswered(each, UNANSWERED_MS)
        accept = partial(self._accept, port, for_devices)
        self._listeners.append(Listener(sockets, accept, self._silent_max, self._has_capacity_for_silent))

    def _count_with_silent(self) -> int:
        return self._count + sum(listener.surplus for listener in self._listeners)

    def _has_capacity_for_silent(self) -> bool:
        return self._count_with_silent() < self._connections_max * SILENT_SHARE

    def _accept(self, port: Port, for_devices: bool, accepted: socket.socket, is_tls: bool) -> None:
        tls = self._tls
        takes_plaintext = tls is None or (tls.accepts_plaintext and not for_devices)
        if self._count_with_silent() >= self._connections_max * (DEVICE_SHARE if for_devices else 1):
            if not self._has_warned:
                log.warning("node.connections_max: %d are open, so further ones are closed", self._count)
            self._has_warned = True
            accepted.close()
        elif tls is not None and is_tls:
            self._serve(accepted, port, tls.serving_context())
        elif takes_plaintext and not is_tls:
            self._serve(accepted, port, None)
        else:
            _reject_tls_mismatch(accepted, is_tls)

    def _serve(self, accepted: socket.socket, port: Port, tls: ssl.SSLContext | None) -> None:
        settings, slot = self._config.tls, next(self._next_slot)
        age_s = math.inf if settings is None else settings.connection_age_ms / 1000
        connection = Connection(port, accepted, tls, age_s, partial(self._lost, slot))
        slot[connection] = None
        if self._is_draining or (port is self._shared_port and self._shared is None):
            connection.say_goodbye()
        self._count += 1
        self._opening.add(task := self._loop.create_task(self._open(accepted, connection, slot)))
        task.add_done_callback(self._opening.discard)
        self._timer = self._timer or self._loop.call_later(limits.CHECK_S / _SLOTS, self._check, 0)

    async def _open(
        self, accepted: socket.socket, connection: Connection, slot: dict[Connection, None]
    ) -> None:
        try:
            await self._loop.connect_accepted_socket(lambda: connection, accepted)
        except OSError:
            accepted.close()
            self._lost(slot, connection)

    def _lost(self, slot: dict[Connection, None], connection: Connection) -> None:
        if connection in slot:
            del slot[connection]
            self._count -= 1

    def _mark_waiting_input(self, mark: float) -> None:
        for listener in self._listeners:
            listener.serve_waiting()
        for connection in self._connections():
            connection.mark_waiting_input(mark)

    def _check(self, slot: int) -> None:
        self._timer = None
        if self._count:
            self._timer = self._loop.call_later(limits.CHECK_S / _SLOTS, self._check, (slot + 1) % _SLOTS)
        self._has_warned &= self._count > self._connections_max // 2
        for connection in list(self._slots[slot]):
            connection.check()

    def review(self, ended_proofs: Collection[bytes]) -> None:
        """Rechecks each connection's identity after the members or the revoked keys have changed."""
        in_steps(self._connections(), lambda connection: connection.review(ended_proofs))

    def share_while(self, is_useful: Callable[[], bool]) -> None:
        """Listens on `shared_port`, from now on, only while `is_useful` returns True.

        A node that reaches nobody learns of no changes to the map or the permissions, not even of its own
        removal.
        """
        if self._is_draining or self._shared_port is None or self._config.processes == 1:
            return
        self._share_timer = self._loop.call_later(SHARE_CHECK_S, self.share_while, is_useful)
        if is_useful() == (self._shared is not None):
            return
        if self._shared is None:
            self._open_shared(self._shared_port)
            return
        log.warning("node.shared_port_left: it has no replica, and reaches no other node")
        self._shared.stop_listening()
        self._shared = None
        for connection in self._connections():
            if connection.is_at(self._shared_port):
                connection.say_goodbye()

    def _open_shared(self, port: Port) -> None:
        config = self._config
        host, _ = split_address("address", config.address)
        self._listen(_bind(host, config.shared_port, SHARED, is_shared=config.processes > 1), port)
        self._shared_port, self._shared = port, self._listeners[-1]

    # ---- shutdown ----

    def _connections(self) -> list[Connection]:
        return list(itertools.chain(*self._slots))

    async def drain(self) -> None:
        """Asks all clients to go to other nodes, and waits for the unary calls that they have sent.

        A client that has only just connected is served too. A proxy would not take its call to another node.
        """

        def is_drained() -> bool:
            is_opening = self._opening or any(listener.has_silent for listener in self._listeners)
            return not (is_opening or any(each.is_busy for each in self._connections()))

        self._is_draining = True
        for listener in self._listeners:
            listener.stop_listening()
        await asyncio.gather(*self._opening)
        for connection in self._connections():
            connection.say_goodbye()
        await self._until(is_drained, DRAIN_S)

    async def close(self) -> None:
        """Ends all calls and connections, after giving their last responses time to be sent."""
        if self._share_timer is not None:
            self._share_timer.cancel()
        while self._listeners:
            self._listeners.pop().close()
        await asyncio.gather(*self._opening)
        connections = self._connections()
        if self._tls is not None:
            with contextlib.suppress(OSError):
                (self._config.data_dir / ADMIN_SOCKET).unlink()
        await self._until(lambda: not any(map(_has_calls, connections)), GRACE_S)
        tasks = [each.direct.task for each in connections if each.direct]
        stopped = error(Reason.STOPPED, "the node is shutting down")
        for connection in connections:
            if connection.http1 is not None:
                connection.http1.end_stream(stopped)
            if connection.grpc is not None and self._main is not None:
                connection.grpc.end_streams(self._main.methods.status_of(stopped))
            connection.close()
        await self._until(lambda: not self._count, GRACE_S)
        for connection in self._connections():
            connection.abort()
        await self._until(lambda: not self._count, GRACE_S)
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._timer is not None:
            self._timer.cancel()
        if self._main is not None:
            self._main.pauses.close()

    async def _until(self, is_done: Callable[[], bool], seconds: float) -> None:
        end = self._loop.time() + seconds
        while self._loop.time() < end and not is_done():  # noqa: ASYNC110 - only at a stop
            await asyncio.sleep(_POLL_S)


def _has_calls(connection: Connection) -> bool:
    grpc, http1 = connection.grpc, connection.http1
    return bool(connection.direct or (grpc and grpc.h2.streams) or (http1 and http1.is_busy))


def _reject_tls_mismatch(accepted: socket.socket, is_tls: bool) -> None:
    """Closes a connection that uses TLS on a plaintext port, or the reverse.

    Clients that can display an explanation get one.
    """
    with accepted, contextlib.suppress(OSError):
        first = accepted.recv(64 * limits.KIB)  # closing with unread bytes would reset the connection
        if is_tls:
            accepted.send(b"this port does not use TLS\n")
        elif b" HTTP/1." in first:  # as when an address is typed into a browser
            accepted.send(refusal_of("this port requires TLS: use https://"))


def _admin_socket(folder: Path) -> socket.socket | None:
    """Creates the admin socket, or returns None if that fails.

    Anyone who can connect to it can also read the data next to it.
    """
    listening, mask = socket.socket(socket.AF_UNIX), os.umask(0o077)
    try:
        (folder / ADMIN_SOCKET).unlink(missing_ok=True)
        with operating_system.short_path(folder) as short:
            listening.bind(f"{short}/{ADMIN_SOCKET}")
        listening.listen()
    except OSError:
        log.warning("node.no_admin_socket: cannot create %s; is the disk full?", folder / ADMIN_SOCKET)
        listening.close()
        return None
    finally:
        os.umask(mask)
    listening.setblocking(False)
    return listening
