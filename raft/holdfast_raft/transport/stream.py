"""One TCP connection between two nodes, divided into frames. It is one lane of a link.

    once, by the dialling node:  24 bytes for the protocol, its version and the lane
    then, each way:              length (4 bytes, big endian) and an envelope of that length

With TLS, all of this is inside the TLS session. The accepting side recognises TLS by the first byte.

An envelope of length 0 is a keepalive. The first envelope of each side is its hello; read it with
`first_envelope`. Nothing after it is read from the socket before `deliver_to`, so early messages wait in the
kernel.

Invariant: complete envelopes are delivered in order, none twice, and none after `close`.

`link.py` interprets the envelopes, and `handshake_rules.py` decides who may connect.
"""

from __future__ import annotations

import asyncio
import random
import socket
import ssl
import struct
from collections.abc import Awaitable, Callable, Sequence
from functools import cached_property
from typing import Final, cast

from holdfast_raft.platform import operating_system
from holdfast_raft.transport.handshake_codec import WireError
from holdfast_raft.transport.tls import HANDSHAKE_BYTE, Certificate, PeerTls, TlsSession

ENVELOPE_BYTES_MAX: Final = 16 << 20
"""Limit for an envelope. A larger length is refused before the envelope is read."""

HELLO_BYTES_MAX: Final = 4096
"""Limit for the first envelope, which can come from anybody."""

PREAMBLES: Final = {
    "control": b"holdfast peer 1 control\n",
    "bulk": b"holdfast peer 1 bulk   \n",
}
_LANES: Final = {preamble: lane for lane, preamble in PREAMBLES.items()}
_PREAMBLE_BYTES: Final = 24
_LENGTH: Final = struct.Struct(">I")
_HEADER_BYTES: Final = _LENGTH.size
TURN_BYTES: Final = 256 << 10
"""The limit on the input from one connection in one pass of the loop.

libuv reads as long as there is input, so a snapshot would delay the heartbeats on other connections.
"""

SMALL_INPUT_BYTES: Final = 8 << 10
"""The size below which a read has emptied the socket, and so does not count towards TURN_BYTES."""

LINGER_BYTES: Final = 64 << 10
"""If more unsent bytes than this remain at the end of a connection, they are dropped."""

UNANSWERED_MS: Final = 4000
"""The kernel ends a connection if sent bytes are not acknowledged within this time."""

_PLAINTEXT_REFUSED: Final = (
    "the connection is plaintext, but the accepting node requires TLS: give the dialling node a certificate"
    ' and tls.mode "prefer" or "require"'
)
_TLS_REFUSED: Final = (
    "the connection uses TLS, but the accepting node has no certificate: give it one, or set tls.mode"
    ' "allow" on the dialling node until all nodes have one'
)


class PeerStream(asyncio.Protocol):
    """A TCP connection to a peer that carries length-prefixed envelopes.

    Attributes:
        lane: "control" or "bulk". An accepted stream learns it with the first envelope.
        lost: A future that resolves when the connection ends, to the error or to None if the peer closed it.
    """

    def __init__(
        self,
        lane: str = "",
        accepted: Callable[[PeerStream], None] | None = None,
        tls: PeerTls | None = None,
        host: str = "",
    ) -> None:
        """Creates an outgoing stream from `lane` and `host`, or an incoming one that calls `accepted`."""
        self._tls = tls
        self._host = host
        self._session: TlsSession | None = None
        self._awaits_first_byte = accepted is not None
        loop = self._loop = asyncio.get_running_loop()
        self.lane = lane
        self.lost: asyncio.Future[Exception | None] = loop.create_future()
        self._accepted = accepted
        self._preamble_missing = accepted is not None
        self._first_envelope: asyncio.Future[bytes] = loop.create_future()
        self._on_envelope: Callable[[bytes], None] | None = None
        self._buffer = bytearray()
        self._input_bytes = 0  # in this pass of the loop
        self._is_paused = False  # reading is paused until the next pass
        self._ignores_input = False
        self._is_closed = False
        self._transport: asyncio.Transport

    def __repr__(self) -> str:
        return f"<PeerStream {self.lane or '?'} from {self.peer}>"

    @property
    def peer(self) -> str:
        """The host at the other end."""
        name = self._transport.get_extra_info("peername")
        return str(name[0]) if name else "?"

    @cached_property
    def certificate(self) -> Certificate | None:
        """The other side's verified certificate after its first envelope, or None for plaintext."""
        chain = self._session and self._session.chain
        return self._tls.read(chain) if self._tls and chain else None

    @property
    def unsent_bytes(self) -> int:
        """The bytes that the kernel has not accepted yet, or 0 if the connection is closing."""
        return 0 if self._transport.is_closing() else self._transport.get_write_buffer_size()

    # ---- for the owner ----

    async def first_envelope(self) -> bytes:
        """Waits for the first envelope. Raises WireError, or OSError if the connection ends before it."""
        return await asyncio.shield(self._first_envelope)

    def deliver_to(self, on_envelope: Callable[[bytes], None]) -> None:
        """Delivers all further envelopes to `on_envelope`, including empty ones.

        `on_envelope` may raise WireError.
        """
        if self._is_closed:
            return
        self._on_envelope = on_envelope
        self._transport.resume_reading()
        if self._buffer:
            self._read_frames()

    def write(self, envelope: bytes) -> None:
        """Sends an envelope. Does nothing if the connection is closing."""
        if not self._transport.is_closing():  # otherwise the owner learns of the end through `lost`
            (self._session or self._transport).write(_LENGTH.pack(len(envelope)) + envelope)

    @property
    def is_closed_by_peer(self) -> bool:
        """Whether the peer has closed the connection. Works even while nothing is read from it."""
        if self._is_closed or self._transport.is_closing():
            return True
        return operating_system.is_closed_by_peer(self._transport.get_extra_info("socket"))

    def close(self, last: bytes = b"") -> None:
        """Sends one last envelope and closes the connection.

        If the peer does not accept its input, everything unsent is dropped.
        """
        if self._is_closed:
            return
        self._is_closed = self._ignores_input = True
        if self._transport.is_closing() or self.unsent_bytes > LINGER_BYTES:
            self._transport.abort()
            return
        if last:
            self.write(last)
        self._transport.close()

    # ---- called by the loop ----

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        _tune(transport.get_extra_info("socket"))
        if self._accepted is not None:
            self._accepted(self)
            return
        context = self._tls.dialling_context() if self._tls is not None else None
        if context is not None:
            self._session = TlsSession(context, self._transport.write, self._host)
            self._session.receive(b"", self._buffer)  # starts the handshake
        if not self._transport.is_closing():
            (self._session or self._transport).write(PREAMBLES[self.lane])

    def _choose_protocol(self, data: bytes) -> None:
        self._awaits_first_byte = False
        if not data.startswith(HANDSHAKE_BYTE):
            if self._tls is not None and not self._tls.accepts_plaintext:
                self._fail(WireError(_PLAINTEXT_REFUSED))
        elif self._tls is None:
            self._fail(WireError(_TLS_REFUSED))
        else:
            self._session = TlsSession(self._tls.accepting_context(), self._transport.write)

    def data_received(self, data: bytes) -> None:
        if self._awaits_first_byte:
            self._choose_protocol(data)
        if self._ignores_input:
            return
        if self._session is None:
            self._buffer += data
        else:
            try:
                self._session.receive(data, self._buffer)
            except ssl.SSLError as error:
                assert self._tls is not None, "it has made the session"
                self._fail(WireError(self._tls.explain(error)))
                return
        self._read_frames()
        if len(data) < SMALL_INPUT_BYTES:
            return
        if not self._input_bytes:
            self._loop.call_soon(self._next_pass)
        self._input_bytes += len(data)
        if self._input_bytes > TURN_BYTES and self._on_envelope is not None and not self._ignores_input:
            self._is_paused = True
            self._transport.pause_reading()

    def _next_pass(self) -> None:
        self._input_bytes = 0
        if self._is_paused:
            self._is_paused = False
            if not self._transport.is_closing():
                self._transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_closed = self._ignores_input = True
        self._buffer.clear()
        if not self._first_envelope.done():
            self._fail_first_envelope(exc or ConnectionError("the connection ended before the first message"))
        if not self.lost.done():
            self.lost.set_result(exc)

    def _read_frames(self) -> None:
        buffer, at = self._buffer, 0
        try:
            if (
                self._on_envelope is not None
                and int.from_bytes(buffer[:_HEADER_BYTES]) == len(buffer) - _HEADER_BYTES
            ):
                at = len(buffer)  # the usual case: exactly one envelope
                self._on_envelope(bytes(memoryview(buffer)[_HEADER_BYTES:]))
                return
            if self._preamble_missing:
                if not self._read_preamble():
                    return
                at = _PREAMBLE_BYTES
            while not self._ignores_input and len(buffer) - at >= _HEADER_BYTES:
                (length,) = _LENGTH.unpack_from(buffer, at)
                end = at + _HEADER_BYTES + length
                if length > HELLO_BYTES_MAX:
                    self._check(length)
                if len(buffer) < end:
                    break
                envelope = bytes(memoryview(buffer)[at + _HEADER_BYTES : end])
                at = end
                if self._on_envelope is not None:
                    self._on_envelope(envelope)
                else:
                    self._transport.pause_reading()
                    self._first_envelope.set_result(envelope)
                    break
        except WireError as error:
            self._fail(error)
        finally:
            del buffer[:at]

    def _fail(self, error: WireError) -> None:
        """Stops reading and reports the error. The owner closes the stream."""
        self._ignores_input = True
        if not self._first_envelope.done():
            self._fail_first_envelope(error)
        if not self.lost.done():
            self.lost.set_result(error)

    def _read_preamble(self) -> bool:
        """Reads the first 24 bytes. Returns False if some are missing, and raises WireError if wrong."""
        received = bytes(self._buffer[:_PREAMBLE_BYTES])
        if not any(preamble.startswith(received) for preamble in _LANES):
            raise WireError(f"not a holdfast peer: the connection began with {received!r}")
        if len(received) < _PREAMBLE_BYTES:
            return False
        self.lane = _LANES[received]
        self._preamble_missing = False
        return True

    def _check(self, length: int) -> None:
        bound, what = (
            (ENVELOPE_BYTES_MAX, "an envelope")
            if self._on_envelope is not None
            else (HELLO_BYTES_MAX, "a hello")
        )
        if length > bound:
            raise WireError(f"{what} of {length} bytes")

    def _fail_first_envelope(self, error: Exception) -> None:
        self._first_envelope.set_exception(error)
        # Marks the exception as retrieved, because there may be no waiting caller.
        self._first_envelope.exception()


Resolver = Callable[[str], Awaitable[Sequence[str]]]
"""Returns the IP addresses of a host, at least one. Raises socket.gaierror."""


async def unresolved(host: str) -> Sequence[str]:
    """Returns the host unchanged, so that the event loop resolves it within the connect timeout."""
    return (host,)


def _split(address: str) -> tuple[str, int]:
    """Splits HOST:PORT or [IPV6]:PORT. The SDK has such a function too, but Raft does not import the SDK."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


async def locate(address: str, resolve: Resolver) -> list[str]:
    """Resolves HOST:PORT to IP addresses, shuffled so that a silent one does not spoil every attempt."""
    host, _ = _split(address)
    ips = await resolve(host)
    return random.sample(ips, len(ips))


async def dial(address: str, ips: Sequence[str], lane: str, tls: PeerTls | None) -> PeerStream:
    """Connects to HOST:PORT, at the first of the host's IP addresses that accepts. Raises OSError."""
    host, port = _split(address)
    try:
        _, stream = await asyncio.get_running_loop().create_connection(
            lambda: PeerStream(lane, tls=tls, host=host.rstrip(".")), ips[0], port
        )
    except OSError:
        if not ips[1:]:
            raise
        return await dial(address, ips[1:], lane, tls)
    return stream


def _tune(peer: socket.socket) -> None:
    """Configures a peer socket to send small messages without delay and to detect a dead host."""
    operating_system.send_without_delay(peer)
    operating_system.close_if_unanswered(peer, UNANSWERED_MS)
