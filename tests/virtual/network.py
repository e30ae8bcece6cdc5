"""TCP in memory, between the processes of a virtual world. Like a kernel, it also serves paused ones.

Model:
- Each write is a segment. Segments arrive in order, after a delay that the seed and their link decide.
  If the link's bandwidth is limited, a segment leaves when the one before has arrived.
- A segment that meets a cut link, or a machine without power, is retransmitted with backoff. Its sender gives
  up after its TCP_USER_TIMEOUT, and the other end is not told.
- A segment for a closed socket is answered with a reset. So is the closing of a socket with unread input.
- Keepalives find an end that has vanished, after the times in the socket's options.
- The kernels hold KERNEL_BYTES that the receiver has not read. The rest counts as the writer's own buffer.

Addresses 127.0.1.N are a management network: they reach the sockets of 127.0.0.N, and no fault affects them.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import os
import socket
from collections import deque
from dataclasses import dataclass
from functools import partial

from holdfast_chaos.cluster.links import Link, Links
from holdfast_raft.simulation.world import World

DELAY_S = (0.00005, 0.0005)
RETRANSMIT_S = (0.2, 1.6)
"""The first pause, and the longest."""
KERNEL_BYTES = 1 << 20
RECEIVE_BUFFER_BYTES = 128 << 10
"""Of those, what the receiver's kernel can see. The end of the input may wait behind the rest."""
READ_BYTES = 256 << 10
HIGH_WATER_BYTES = 64 << 10
PUBLIC, MANAGEMENT = "127.0.0.", "127.0.1."
_END, _RESET = "end", "reset"
Address = tuple[str, int]


def _error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


class Network:
    """An in-memory TCP network between the processes of a virtual world.

    Attributes:
        links: by which a test cuts and delays.
        parties: the process behind each port that a node may open.
        unpowered: the parties whose machine is off.
    """

    def __init__(self, world: World) -> None:
        self.world = world
        self.rng = world.rng_of("network")
        self.links = Links()
        self.parties: dict[Address, int] = {}
        self.unpowered: set[int] = set()
        self.listening: dict[Address, ListeningSocket] = {}
        self.sockets: dict[_Socket, None] = {}  # the open ones
        self._ports = itertools.cycle(range(32_768, 61_000))
        # Real descriptors, for the few calls that ask the kernel about a connection.
        self._quiet, self._quiet_peer = socket.socketpair()
        self._hung_up, other = socket.socketpair()
        other.close()

    def close(self) -> None:
        for each in (self._quiet, self._quiet_peer, self._hung_up):
            each.close()

    def descriptor(self, of: _Socket, *, is_hung_up: bool = False) -> _Descriptor:
        descriptor = _Descriptor((self._hung_up if is_hung_up else self._quiet).fileno())
        descriptor.socket = of
        return descriptor

    def listen(self, address: Address, **_) -> ListeningSocket:
        """As `socket.create_server`, for the running process."""
        if address in self.listening:
            raise _error(errno.EADDRINUSE)
        listening = self.listening[address] = ListeningSocket(self, asyncio.get_running_loop(), address)
        self.parties[address] = listening.loop.party
        return listening

    async def connect(self, loop, address: Address) -> Connection:
        """Returns when the other kernel has accepted. Raises ConnectionRefusedError."""
        host, port = address
        target = host.replace(MANAGEMENT, PUBLIC), port
        party = self.parties.get(target, loop.party)
        if host.startswith(MANAGEMENT):
            there, back = Link(loop.party, party), Link(party, loop.party)
        else:
            there, back = self.links(loop.party, party), self.links(party, loop.party)
        pause_s = 1.0
        while there.is_cut or back.is_cut or party in self.unpowered:
            there.held += 1
            await asyncio.sleep(pause_s)
            pause_s *= 2
        await asyncio.sleep(self.delay_s(there, 0) + self.delay_s(back, 0))
        listening = self.listening.get(target)
        if listening is None or listening.loop.party != party:  # or its port has opened only meanwhile
            raise _error(errno.ECONNREFUSED)
        own_address = "127.0.0.1", next(self._ports)
        near = Connection(self, loop, own_address, there)
        far = Connection(self, listening.loop, target, back)
        near.peer, far.peer = far, near
        far.options |= listening.options
        listening.add(far)
        return near

    def delay_s(self, link: Link, size: int) -> float:
        return self.rng.uniform(*DELAY_S) + link.late_s(size, self.rng)

    def close_all(self, loop, *, silently: bool) -> None:
        """Closes the sockets of a process that has ended. silently: the peers are not told."""
        for each in [each for each in self.sockets if each.loop is loop]:
            each.close(silently=silently)

    def reset(self, party: int) -> int:
        """Resets all connections of a party, as a firewall that restarts. Returns their number."""
        found = [each for each in self.sockets if isinstance(each, Connection) and each.loop.party == party]
        for connection in found:
            connection.fail(errno.ECONNRESET)
            connection.peer.fail(errno.ECONNRESET)
        return len(found)


class _Descriptor(int):
    """A real file descriptor that also leads the event loop to its virtual socket."""

    socket: _Socket


class _Socket:
    """Calls its reader once in each pass of the loop, for as long as it is readable."""

    family = socket.AF_INET

    def __init__(self, network: Network, loop, address: Address) -> None:
        self.network = network
        self.loop = loop
        self.address = address
        self.options: dict[tuple[int, int], int] = {}
        self.is_closed = False
        self._reader = None
        self._is_reader_due = False
        network.sockets[self] = None

    def __enter__(self):
        return self

    def __exit__(self, *_) -> None:
        self.close()

    def setblocking(self, flag: bool) -> None:
        assert not flag

    def setsockopt(self, level: int, name: int, value: int) -> None:
        self.options[level, name] = value

    def getsockname(self) -> Address:
        return self.address

    def fileno(self) -> int:
        return self.network.descriptor(self)

    def set_reader(self, reader) -> None:
        self._reader = None if self.is_closed else reader  # a killed process still unwinds its tasks
        self._wake_reader()

    def _wake_reader(self) -> None:
        if self._reader is not None and not self._is_reader_due and self._is_readable():
            self._is_reader_due = True
            self.loop.call_soon(self._call_reader)

    def _call_reader(self) -> None:
        self._is_reader_due = False
        if self._reader is not None and self._is_readable():
            self._reader()
            self._wake_reader()

    def _is_readable(self) -> bool:
        raise NotImplementedError

    def close(self, *, silently: bool = False) -> None:
        self.is_closed = True
        self._reader = None
        self.network.sockets.pop(self, None)


class ListeningSocket(_Socket):
    """A listening socket, which also serves as the `asyncio.Server` around it."""

    def __init__(self, network: Network, loop, address: Address) -> None:
        super().__init__(network, loop, address)
        self.sockets = [self]
        self._backlog: deque[Connection] = deque()

    def add(self, connection: Connection) -> None:
        self._backlog.append(connection)
        self._wake_reader()

    def accept(self) -> tuple[Connection, Address]:
        if not self._backlog:
            raise BlockingIOError
        connection = self._backlog.popleft()
        return connection, connection.peer.address

    def _is_readable(self) -> bool:
        return bool(self._backlog)

    def close(self, *, silently: bool = False) -> None:
        if not self.is_closed:
            super().close()
            del self.network.listening[self.address]
            while self._backlog:
                self._backlog.popleft().close(silently=silently)


@dataclass
class _Segment:
    content: bytes | str  # data, _END or _RESET
    sent_at: float
    arrives_at: float


class Connection(_Socket):
    """One end of a connection. link: the direction in which it sends."""

    peer: Connection

    def __init__(self, network: Network, loop, address: Address, link: Link) -> None:
        super().__init__(network, loop, address)
        self.unread_bytes = 0  # sent from here, and not read by the peer yet
        self.transport: _Transport | None = None
        self._link = link
        self._on_the_way: deque[_Segment] = deque()
        self._input = bytearray()
        self._has_ended = False
        self._failure = 0  # an errno

    def fileno(self) -> int:
        has_ended = self._has_ended and len(self._input) <= RECEIVE_BUFFER_BYTES
        return self.network.descriptor(self, is_hung_up=has_ended or bool(self._failure))

    def attach(self, protocol) -> asyncio.Transport:
        self.transport = _Transport(self, protocol)
        return self.transport

    # ---- receiving ----

    def _is_readable(self) -> bool:
        return bool(self._input or self._has_ended or self._failure)

    def waiting_bytes(self) -> int:
        """The unread input that fits into the receive buffer."""
        return min(len(self._input), RECEIVE_BUFFER_BYTES)

    def recv(self, size: int, flags: int = 0) -> bytes:
        if not self._input:
            if self._failure:
                raise _error(self._failure)
            if not self._has_ended:
                raise BlockingIOError
        data = bytes(self._input[:size])
        if not flags & socket.MSG_PEEK:
            del self._input[:size]
            self.peer.unread_bytes -= len(data)
            if self.peer.transport is not None:
                self.peer.transport.drained()
        return data

    def _receive(self, content: bytes | str) -> None:
        if content is _RESET:
            self.fail(errno.ECONNRESET)
        elif self.is_closed or self._failure:
            if content is not _END:
                self._transmit(_RESET)
        elif content is _END:
            self._has_ended = True
        else:
            self._input += content
        self._wake_reader()

    def fail(self, number: int) -> None:
        """The kernel gives up the connection."""
        if not (self.is_closed or self._failure):
            self._failure = number
            self._on_the_way.clear()
            self._wake_reader()

    # ---- sending ----

    def send(self, data) -> int:
        if not (self.is_closed or self._failure):
            self.unread_bytes += len(data)
            self._transmit(bytes(data))
        return len(data)

    def _transmit(self, content: bytes | str) -> None:
        world = self.network.world
        arrives_at = world.now + self.network.delay_s(self._link, len(content))
        if (bytes_per_s := self._link.bytes_per_s) and self._on_the_way:
            # Segments share the bandwidth, but their latencies overlap.
            arrives_at = max(arrives_at, self._on_the_way[-1].arrives_at + len(content) / bytes_per_s)
        self._on_the_way.append(_Segment(content, world.now, arrives_at))
        if len(self._on_the_way) == 1:
            world.at(arrives_at, self._deliver)

    def _deliver(self, pause_s: float = RETRANSMIT_S[0]) -> None:
        world, segments, link = self.network.world, self._on_the_way, self._link
        if segments and (link.is_cut or link.target in self.network.unpowered):
            link.held += len(segments[0].content)
            patience_ms = self.options.get((socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT))
            if patience_ms and world.now - segments[0].sent_at > patience_ms / 1000:
                self.fail(errno.ETIMEDOUT)
                self._vanish()
            else:
                world.at(world.now + pause_s, partial(self._deliver, min(2 * pause_s, RETRANSMIT_S[1])))
            return
        while segments and segments[0].arrives_at <= world.now:
            content = segments.popleft().content
            link.passed += len(content)
            self.peer._receive(content)
        if segments:
            world.at(segments[0].arrives_at, self._deliver)

    def close(self, *, silently: bool = False) -> None:
        if self.is_closed:
            return
        super().close()
        if silently:
            self._vanish()
        elif not self._failure:
            self._transmit(_RESET if self._input else _END)

    def _vanish(self) -> None:
        """Sends nothing more. The peer finds out when it sends, or by its keepalives."""
        self._on_the_way.clear()
        options, world = self.peer.options, self.network.world
        if options.get((socket.SOL_SOCKET, socket.SO_KEEPALIVE)):
            idle_s = options.get((socket.IPPROTO_TCP, socket.TCP_KEEPIDLE), 7200)
            interval_s = options.get((socket.IPPROTO_TCP, socket.TCP_KEEPINTVL), 75)
            count = options.get((socket.IPPROTO_TCP, socket.TCP_KEEPCNT), 9)
            world.at(world.now + idle_s + count * interval_s, partial(self.peer.fail, errno.ETIMEDOUT))


class _Transport(asyncio.Transport):
    """Connects a protocol to a connection, in the order of calls that asyncio documents."""

    def __init__(self, connection: Connection, protocol) -> None:
        names = {"socket": connection, "sockname": connection.address, "peername": connection.peer.address}
        super().__init__(names)
        self._connection = connection
        self._protocol = protocol
        self._loop = connection.loop
        self._is_closing = False
        self._is_paused = False
        self._has_eof = False
        self._is_full = False
        self._loop.call_soon(protocol.connection_made, self)
        self._loop.call_soon(self._update_reader)

    def _update_reader(self) -> None:
        is_reading = not (self._is_closing or self._is_paused or self._has_eof)
        self._connection.set_reader(self._read if is_reading else None)

    def _read(self) -> None:
        protocol = self._protocol
        buffer = protocol.get_buffer(-1) if isinstance(protocol, asyncio.BufferedProtocol) else None
        try:
            data = self._connection.recv(READ_BYTES if buffer is None else len(buffer))
        except OSError as error:
            self._end(error)
            return
        if not data:
            self._has_eof = True
            self._update_reader()
            if not protocol.eof_received():
                self.close()
        elif buffer is None:
            protocol.data_received(data)
        else:
            buffer[: len(data)] = data
            protocol.buffer_updated(len(data))

    def pause_reading(self) -> None:
        self._is_paused = True
        self._update_reader()

    def resume_reading(self) -> None:
        self._is_paused = False
        self._update_reader()

    def write(self, data) -> None:
        if self._is_closing or not data:
            return
        if self._connection._failure:
            self._end(_error(self._connection._failure))
            return
        self._connection.send(data)
        if not self._is_full and self.get_write_buffer_size() > HIGH_WATER_BYTES:
            self._is_full = True
            self._protocol.pause_writing()

    def drained(self) -> None:
        """The peer has read something."""
        if self._is_full and not self.get_write_buffer_size():
            self._loop.call_soon(self._resume_writing)

    def _resume_writing(self) -> None:
        if self._is_full and not self._is_closing:
            self._is_full = False
            self._protocol.resume_writing()

    def get_write_buffer_size(self) -> int:
        return max(0, self._connection.unread_bytes - KERNEL_BYTES)

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        if not self._is_closing:
            self._connection._transmit(_END)

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        self._end(None)

    abort = close

    def _end(self, error: OSError | None) -> None:
        if not self._is_closing:
            self._is_closing = True
            self._connection.close()
            self._loop.call_soon(self._protocol.connection_lost, error)
