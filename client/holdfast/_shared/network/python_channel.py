"""The gRPC channel of the SDK. It is written in Python, and never starts grpcio, whose state is process-wide.

It implements `channel_pool.Channel`. The library `h2` does HTTP/2. The thin layer of gRPC above it follows
`doc/PROTOCOL-HTTP2.md` of the gRPC project. See docs/internals/decisions.md.

Invariant: a call counts as sent from the moment it takes a stream, which is after the node has accepted the
connection. Only the peer can take that back, by REFUSED_STREAM or GOAWAY (RFC 9113, 8.7).

A new connection may lead to another cluster than the last. So a channel can have a `check`, which each
connection must pass before it takes any call but Cache.Stream, whose caller sees the welcome itself.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import math
import os
import socket
import ssl
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from functools import partial
from typing import Any, Final, NamedTuple, cast
from urllib.parse import unquote

from grpc import ChannelConnectivity, StatusCode
from h2 import events
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes

from holdfast._shared import host_port
from holdfast._shared.network import direct, failures
from holdfast._shared.network.api_token import Metadata
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.dialling import Dial, Race
from holdfast._shared.network.endpoints import NAME_SERVER
from holdfast._shared.network.lookups import Lookups, without_localhost
from holdfast._shared.network.transport_error import TransportError
from holdfast._shared.protocol.wire import STREAM

RECONNECT_S: Final = 0.2
"""The longest pause between connection attempts, and so the delay in noticing a node's return."""
IDLE_S: Final = 5.0
"""How long a connection stays open without calls, as after its stream moves to the direct path."""
STREAM_MAX: Final = 1 << 30  # stream ids run out at twice this, so later calls get a new connection
TIMEOUT_MS_MAX: Final = 99_999_999  # the header has eight digits
CALL_WINDOW_BYTES: Final = 4 << 20  # how much received data may wait to be read
CONNECTION_WINDOW_BYTES: Final = 1 << 30  # a call that is not read must not hold up the others
_UNCOMPRESSED: Final = b"\0"  # the flag before each message; the length follows as on the direct path
_DENIALS: Final = {"401": StatusCode.UNAUTHENTICATED, "403": StatusCode.PERMISSION_DENIED}  # by HTTP status
_CODES: Final = {str(code.value[0]).encode(): code for code in StatusCode}

PeerCheck = Callable[[Callable[[Metadata], Any]], Awaitable[None]]
"""A check of a connection's peer, which raises TransportError to reject it.

It receives a function that starts Cache.Stream on the connection.
"""


class Timeouts(NamedTuple):
    """How long a channel waits for its peer.

    Attributes:
        connect_s: The timeout for TCP and TLS at each IP address, and again for HTTP/2.
        ping_s: The timeout for the answer to a ping.
        silence_s: How long the peer may be silent before it is pinged. If this is infinite, TCP sends no
            keepalives either.
    """

    connect_s: float
    ping_s: float
    silence_s: float = 10.0


class _PlainHeaders:
    """Replaces the header encoder of `h2`, which logs every header, including the API token.

    It sends literals that are never indexed (RFC 7541, 6.2.3), which also takes less time than compressing.
    """

    header_table_size = 0

    def encode(self, headers: Iterable[tuple[bytes | str, bytes | str]]) -> bytes:
        block = bytearray(b"\x20")  # the table has the size 0, whatever the peer allows
        for header in headers:
            block.append(0x10)
            for given in header:
                text = given.encode() if isinstance(given, str) else given  # h2 4.1 passes on what it gets
                block.append(min(len(text), 127))
                if (rest := len(text) - 127) >= 0:
                    while rest >= 128:
                        block.append(rest & 127 | 128)
                        rest >>= 7
                    block.append(rest)
                block += text
        return bytes(block)


class _Http2(H2Connection):
    """An HTTP/2 connection that lets calls finish after a GOAWAY, which `h2` itself does not allow."""

    def __init__(self) -> None:
        super().__init__()
        self.encoder = cast("Any", _PlainHeaders())

    def _receive_goaway_frame(self, frame: Any) -> tuple[list[Any], list[events.Event]]:
        event = events.ConnectionTerminated()
        event.last_stream_id = frame.last_stream_id
        return [], [event]


class PythonChannel:
    """A pure-Python gRPC channel to one address, which connects when a call needs it."""

    def __init__(
        self, address: str, credentials: Credentials | None, lookups: Lookups, timeouts: Timeouts
    ) -> None:
        self.may_connect = True
        self.check: PeerCheck | None = None
        self._new_connection = partial(_Connection, address, credentials, lookups, timeouts)
        self._connection: _Connection | None = None
        self._retired: list[_Connection] = []  # replaced connections that are finishing their calls

    def is_stuck(self) -> bool:
        """Returns False, because each connection attempt resolves the name again."""
        return False

    def _open(self) -> _Connection:
        connection = self._new_connection()
        connection.check = self.check
        if not self.may_connect:
            connection._end("the client is closed")
        return connection

    def _current(self) -> _Connection:
        if self._connection is None:
            self._connection = self._open()
        elif asyncio.get_running_loop().time() >= self._connection.replace_at:
            self._retired = [each for each in (*self._retired, self._connection) if not each.failure]
            self._connection = self._open()
        return self._connection

    async def connect(self) -> None:
        """Waits for a connection. Raises TransportError if one attempt fails."""
        connection = self._current()
        await connection.attempt_ended()
        if connection.state is not ChannelConnectivity.READY:
            raise TransportError(
                StatusCode.UNAVAILABLE, connection.failure, cause=connection.cause, was_sent=False
            )

    async def diagnose(self) -> str:
        connection = self._connection
        if connection is not None and connection.was_closed_after_handshake:
            # No TLS error tells why. A stopping or overloaded node closes like this too, but rarely twice.
            connection = self._open()
            try:
                await connection.attempt_ended()
            finally:
                await _close([connection], 0.0)
        return await connection.diagnose() if connection else ""

    def stream(self, method: str, metadata: Metadata, request: bytes | None = None) -> _Call:
        return _Call(self._current(), method, metadata, request)

    async def call(self, method: str, request: bytes, timeout_s: float | None, metadata: Metadata) -> bytes:
        if timeout_s is not None and 1000 * timeout_s <= TIMEOUT_MS_MAX:
            metadata = (("grpc-timeout", f"{max(1, math.ceil(1000 * timeout_s))}m"), *metadata)
        call = self.stream(method, metadata, request)
        try:
            async with asyncio.timeout(timeout_s):
                while (responses := await call.all_responses()) is None:
                    call = self.stream(method, metadata, request)
        except TimeoutError:
            status = StatusCode.DEADLINE_EXCEEDED
            raise TransportError(status, "Deadline Exceeded", was_sent=call.was_sent) from None
        finally:
            call.cancel()
        if len(responses) != 1:
            raise TransportError(StatusCode.INTERNAL, f"expected one response, got {len(responses)}")
        return responses[0]

    async def close(self, grace: float | None = None) -> None:
        self.may_connect = False
        if self._connection is not None:
            await _close([*self._retired, self._connection], grace or 0.0)


async def _close(connections: list[_Connection], grace_s: float) -> None:
    """Closes the connections once their calls have ended, after `grace_s`, or on cancellation.

    It does not start a task for each connection, because a task that is cancelled before its first step never
    runs its `finally` block.
    """
    try:
        if grace_s:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(grace_s):
                    for connection in connections:
                        await connection.calls_ended()
    finally:
        for connection in connections:
            connection._end("the channel is closed")
    await asyncio.wait([task for each in connections for task in (each._dialling, each._checking) if task])


class _Connection(asyncio.Protocol):
    """One connection attempt, and the connection that results from it.

    Attributes:
        calls: All calls that have not ended.
        streams: The calls that have begun, by HTTP/2 stream id.
        waiting: The calls that are waiting for a stream, oldest first.
        check: The check that the peer has yet to pass, or None if the connection accepts all calls.
        failure: Why the connection has ended, or "" if it has not.
        cause: The exception behind the failure, if there is one.
        replace_at: The time from which new calls need another connection.
    """

    def __init__(
        self, address: str, credentials: Credentials | None, lookups: Lookups, timeouts: Timeouts
    ) -> None:
        self.state = ChannelConnectivity.CONNECTING
        self.calls: dict[_Call, None] = {}
        self.streams: dict[int, _Call] = {}
        self.waiting: OrderedDict[_Call, None] = OrderedDict()
        self.check: PeerCheck | None = None
        self._unchecked: dict[_Call, None] = {}  # the calls that wait for the check
        self._checking: asyncio.Task[None] | None = None
        self.failure = ""
        self.cause: BaseException | None = None
        self.replace_at = math.inf
        self.h2 = _Http2()
        self.h2.initiate_connection()
        self.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: CALL_WINDOW_BYTES})
        self.h2.increment_flow_control_window(CONNECTION_WINDOW_BYTES)
        self._address = NAME_SERVER.sub("", address, count=1)
        self._name_server = address.split("/")[2] if address.startswith("dns://") else ""
        self._credentials = None if address.startswith("unix:") else credentials
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._changed = asyncio.Event()
        self._idle_timer: asyncio.TimerHandle | None = None
        self._timeouts = timeouts
        self._heard_at = 0.0
        self._ping_timer: asyncio.TimerHandle | None = None
        self._race = Race(self, self.h2.data_to_send(), timeouts.connect_s)
        self._dialling = self._loop.create_task(self._dial(lookups))

    @property
    def origin(self) -> Metadata:
        """The `:scheme` and `:authority` headers for calls on this connection."""
        authority = "localhost" if self._address.startswith("unix:") else self._address
        if self._credentials and (name := self._credentials.server_name):
            authority = f"[{name}]" if name.count(":") > 1 else name
        return (":scheme", "https" if self._credentials else "http"), (":authority", authority)

    async def _dial(self, lookups: Lookups) -> None:
        try:
            await self._race.run(await self._dials(lookups))
            async with asyncio.timeout(self._timeouts.connect_s):  # the answer may be incomplete
                await self.attempt_ended()
            self._keep_alive()
        except OSError as error:
            self._end(_describe(error), error)
        except NotImplementedError:
            self._end("this system has no Unix sockets: use HOST:PORT")
        except (ValueError, RuntimeError) as error:  # a name that TLS cannot carry; no thread for a lookup
            self._end(str(error), error)

    async def _dials(self, lookups: Lookups) -> list[Dial]:
        if self._address.startswith("unix:"):
            return [partial(self._loop.create_unix_connection, path=self._address.removeprefix("unix:"))]
        host, port = host_port.split(self._address)
        tls = self._credentials
        context, name = (tls.client_context, tls.server_name or host.rstrip(".")) if tls else (None, None)
        return [
            partial(self._loop.create_connection, host=ip, port=int(port), ssl=context, server_hostname=name)
            for ip in without_localhost(await lookups.addresses(host, self._name_server))
        ]

    async def attempt_ended(self) -> None:
        """Waits until the connection is ready or has failed."""
        await self.until(lambda: self.state is not ChannelConnectivity.CONNECTING)

    @property
    def was_closed_after_handshake(self) -> bool:
        """Whether the peer negotiated HTTP/2 over TLS, and then closed without sending any data."""
        was_closed = isinstance(self.cause, ConnectionResetError | BrokenPipeError)
        return was_closed and self._race.alpn == "h2" and self._race.winner is None

    async def diagnose(self) -> str:
        """Returns why TLS prevented this connection, or "" if TLS was not the cause."""
        if self.state is not ChannelConnectivity.TRANSIENT_FAILURE or self._address.startswith("unix:"):
            return ""
        if isinstance(self.cause, ssl.SSLError):
            return failures.explain(self.cause)
        if self._race.accepted is None or isinstance(self.cause, TimeoutError):
            return ""
        if self._credentials is None:
            host = host_port.host(self._address)
            return failures.NEEDS_TLS if await failures.speaks_tls(self._race.accepted, host) else ""
        if self.was_closed_after_handshake:
            return failures.explain_silent_close(self._credentials)
        return "" if self._race.alpn == "h2" else failures.NOT_GRPC

    def _keep_alive(self, pinged_at: float = -math.inf) -> None:
        """Pings a silent peer. Keepalives of TCP are not enough: the kernel of a hung proxy answers them."""
        now = self._loop.time()
        if self.failure or self._timeouts.silence_s == math.inf:
            return
        if self._heard_at < pinged_at:
            self._end("no answer to a ping")
        elif (left_s := self._heard_at + self._timeouts.silence_s - now) > 0:
            self._ping_timer = self._loop.call_later(left_s, self._keep_alive)
        else:
            self.h2.ping(bytes(8))
            self.flush()
            self._ping_timer = self._loop.call_later(self._timeouts.ping_s, self._keep_alive, now)

    def _retire(self, last_stream: int) -> None:
        """Handles a GOAWAY by refusing the calls after `last_stream`, which the peer has not processed.

        The peer finishes the other calls.
        """
        self.replace_at = 0.0
        has_served = bool(last_stream and self.h2.highest_outbound_stream_id)  # or calls could move for ever
        self.waiting.clear()
        for call in list(self.calls):
            if not 0 < call.stream <= last_stream:
                call.refuse("the node has closed the connection", may_move=has_served)
        if not self.calls:
            self._end("the node has closed the connection")

    async def until(self, holds: Callable[[], object]) -> None:
        """Waits for a condition on the connection, its windows or its calls."""
        while not holds():
            self._changed.clear()
            await self._changed.wait()

    def enqueue(self, call: _Call) -> None:
        """Lets the call begin as soon as the peer has passed the check and allows another stream."""
        if self.check is None or call.method == STREAM:
            self.waiting[call] = None
            self.admit()
        else:
            self._unchecked[call] = None
            self._checking = self._checking or self._loop.create_task(self._run_check(self.check))

    async def _run_check(self, check: PeerCheck) -> None:
        try:
            await check(partial(_Call, self, STREAM, request=None))
        except TransportError as error:
            self._checking = None
            self.replace_at = 0.0  # the next connection may lead to another node
            for call in list(self._unchecked):
                call.end(error.unsent())
        else:
            self.trust()

    def trust(self) -> None:
        """Marks the peer as identified, and releases the calls that were waiting for the check."""
        self.check = None
        self.waiting.update(self._unchecked)
        self._unchecked.clear()
        self.admit()

    def admit(self) -> None:
        """Starts as many waiting calls as the peer allows, without waking the others."""
        while (
            self.waiting
            and self.state is ChannelConnectivity.READY
            and len(self.streams) < self.h2.remote_settings.max_concurrent_streams
        ):
            self.waiting.popitem(last=False)[0].begin()

    def flush(self) -> None:
        """Writes the pending HTTP/2 bytes to the socket."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(self.h2.data_to_send())

    def remove(self, call: _Call) -> None:
        """Forgets a call that has ended. A connection without calls is closed after IDLE_S."""
        self.calls.pop(call, None)
        self.waiting.pop(call, None)
        self._unchecked.pop(call, None)
        if self.streams.pop(call.stream, None) and not self.failure:
            with contextlib.suppress(ProtocolError):  # both sides have ended it
                self.h2.reset_stream(call.stream, ErrorCodes.CANCEL)
            self.flush()
            self._loop.call_soon(self.admit)  # deferred, because the next event may be a GOAWAY
        if call.stream > STREAM_MAX:
            self.replace_at = 0.0
        if not (self.calls or self.replace_at):
            self._end("the connection is retired")
        if not (self.calls or self.failure):
            if self._idle_timer is not None:
                self._idle_timer.cancel()
            self._idle_timer = self._loop.call_later(IDLE_S, self._end_if_idle)
        self._changed.set()

    def _end_if_idle(self) -> None:
        if not self.calls:
            self._end("idle")

    async def calls_ended(self) -> None:
        """Waits until the connection has no calls."""
        await self.until(lambda: not self.calls)

    def _end(self, why: str, cause: BaseException | None = None) -> None:
        if self.failure:
            return
        self.failure = why
        self.cause = cause
        if self.state is ChannelConnectivity.READY:
            self.state = ChannelConnectivity.IDLE
            self.replace_at = 0.0
        else:
            self.state = ChannelConnectivity.TRANSIENT_FAILURE
            self.replace_at = self._loop.time() + RECONNECT_S
        for part in (self._dialling, self._checking, self._idle_timer, self._ping_timer):
            if part is not None:
                part.cancel()
        if self._transport is not None:
            self._transport.abort()
        for call in list(self.calls):
            call.fail(why, cause)
        self._changed.set()

    # ---- called by the loop ----

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        if self.failure:
            self._transport.abort()
        elif self._timeouts.silence_s == math.inf:
            with contextlib.suppress(OSError):
                transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 0)

    def data_received(self, data: bytes) -> None:
        self._heard_at = self._loop.time()
        try:
            for event in self.h2.receive_data(data):
                if isinstance(event, events.RemoteSettingsChanged) and not self.failure:
                    self.state = ChannelConnectivity.READY
                elif isinstance(event, events.ConnectionTerminated):
                    self._retire(event.last_stream_id or 0)
                elif call := self.streams.get(getattr(event, "stream_id", 0)):
                    call.receive(event)
        except ProtocolError as error:
            self._end(f"not HTTP/2: {error}", error)
        self.flush()
        self.admit()
        self._changed.set()

    def connection_lost(self, error: Exception | None) -> None:
        self._end(_describe(error) if isinstance(error, OSError) else "Socket closed", error)


def _describe(error: OSError) -> str:
    if isinstance(error, socket.gaierror):
        return f"the lookup failed: {error.strerror}"
    if isinstance(error, TimeoutError):
        return "no connection in time"
    is_of_system = not isinstance(error, ssl.SSLError)
    return os.strerror(error.errno) if error.errno and is_of_system else str(error) or "Socket closed"


class _Call:
    """A unary or streaming gRPC call.

    It begins with its first `write`, or with the `read` that sends `request`.

    Attributes:
        was_sent: Whether the peer may have acted on the call.
    """

    def __init__(
        self, connection: _Connection, method: str, metadata: Metadata, request: bytes | None
    ) -> None:
        self.method = method
        self.stream = 0
        self.was_sent = False
        self._may_move = False
        self._has_left_queue = asyncio.Event()
        self._connection = connection
        self._headers = (
            (":method", "POST"),
            (":path", method),
            *connection.origin,
            ("te", "trailers"),
            ("content-type", "application/grpc"),
            *metadata,
        )
        self._request = request
        self._received_headers: dict[bytes, bytes] = {}
        self._buffer = bytearray()
        self._unacknowledged_bytes = 0
        self._arrived = asyncio.Event()
        self._has_ended = False
        self._error: BaseException | None = None
        connection.calls[self] = None
        if connection.failure:
            self.fail(connection.failure, connection.cause)

    def begin(self) -> None:
        """Allocates a stream for the call. Its headers are sent with the connection's next bytes."""
        self.was_sent = True
        self.stream = self._connection.h2.get_next_available_stream_id()
        self._connection.streams[self.stream] = self
        self._connection.h2.send_headers(self.stream, self._headers)
        self._has_left_queue.set()

    async def write(self, data: bytes, *, is_last: bool = False) -> None:
        """Sends a message, as fast as the node's windows allow."""
        connection, h2 = self._connection, self._connection.h2
        if not self._has_left_queue.is_set():
            connection.enqueue(self)
            await self._has_left_queue.wait()
        rest = memoryview(_UNCOMPRESSED + direct.framed(data))
        while rest:
            await self._until(lambda: h2.local_flow_control_window(self.stream) > 0)
            size = min(h2.local_flow_control_window(self.stream), h2.max_outbound_frame_size)
            h2.send_data(self.stream, bytes(rest[:size]), end_stream=is_last and size >= len(rest))
            connection.flush()
            rest = rest[size:]

    async def _until(self, holds: Callable[[], bool]) -> None:
        await self._connection.until(lambda: self._has_ended or holds())
        if self._has_ended:
            raise self._error or TransportError(StatusCode.UNAVAILABLE, "the node has ended the call")

    async def read(self) -> object:
        """Returns the next message, or EOF."""
        if self._request is not None:
            request, self._request = self._request, None
            await self.write(request, is_last=True)
        while (message := self._pop_message()) is None:
            if self._error is not None:
                raise self._error
            if self._has_ended:
                return direct.EOF
            self._acknowledge()
            self._arrived.clear()
            await self._arrived.wait()
        return message

    def _pop_message(self) -> bytes | None:
        try:
            return direct.pop_message(self._buffer, skip=len(_UNCOMPRESSED))
        except ConnectionError as error:
            raise TransportError(StatusCode.RESOURCE_EXHAUSTED, str(error)) from None

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while isinstance(message := await self.read(), bytes):
            yield message

    async def all_responses(self) -> list[bytes] | None:
        """Returns all responses, or None if the call should be repeated on another connection.

        That happens if the peer retired the connection before processing the call.
        """
        try:
            return [response async for response in self]
        except TransportError:
            if self._may_move:
                return None
            raise

    def _acknowledge(self) -> None:
        """Returns the received bytes to the flow control window, so that the node can send more."""
        if self._unacknowledged_bytes and not self._connection.failure:
            self._connection.h2.acknowledge_received_data(self._unacknowledged_bytes, self.stream)
            self._connection.flush()
        self._unacknowledged_bytes = 0

    def receive(self, event: events.Event) -> None:
        """Handles an HTTP/2 event on this call's stream: headers, data, the end or a reset."""
        if isinstance(event, events.ResponseReceived | events.TrailersReceived):
            self._received_headers.update(event.headers)
        elif isinstance(event, events.DataReceived):
            self._unacknowledged_bytes += event.flow_controlled_length
            if self._received_headers.get(b":status") == b"200":  # not the error page of a proxy
                self._buffer += event.data
                self._arrived.set()
        elif isinstance(event, events.StreamEnded):
            self.end(_status(self._received_headers))
        elif isinstance(event, events.StreamReset) and event.error_code == ErrorCodes.REFUSED_STREAM:
            self.refuse("the node has refused the call")
        elif isinstance(event, events.StreamReset):
            self.fail(f"the node has reset the call: {event.error_code!r}")

    def refuse(self, why: str, *, may_move: bool = False) -> None:
        """Fails a call that the peer claims not to have processed.

        The call counts as unsent, unless the peer has already begun to answer it.
        """
        if not self._received_headers:
            self.was_sent = False
            self._may_move = may_move
        self.fail(why)

    def fail(self, why: str, cause: BaseException | None = None) -> None:
        """Ends the call without a status from the peer."""
        self.end(TransportError(StatusCode.UNAVAILABLE, why, cause=cause, was_sent=self.was_sent))

    def end(self, error: BaseException | None) -> None:
        """Ends the call, unless it has ended. Messages that have arrived can still be read."""
        if not self._has_ended:
            self._has_ended, self._error = True, error
            self._acknowledge()
            self._connection.remove(self)
            self._has_left_queue.set()
            self._arrived.set()

    def cancel(self) -> bool:
        """Ends the call. Reads and writes raise CancelledError."""
        if self._has_ended:
            return False
        self._buffer.clear()
        self.end(asyncio.CancelledError())
        return True


def trust_connection_of(call: object) -> None:
    """Marks a Cache.Stream's connection as verified, because the caller has accepted the node's welcome."""
    if isinstance(call, _Call):
        call._connection.trust()


def _status(headers: dict[bytes, bytes]) -> TransportError | None:
    """Returns the failure that the headers and trailers of a response report, if any."""
    code = _CODES.get(headers.get(b"grpc-status", b""))
    if code is None:
        status = headers.get(b":status", b"").decode(errors="replace")
        details = f"an answer with HTTP status {status} is not a gRPC response"
        return TransportError(_DENIALS.get(status, StatusCode.UNAVAILABLE), details)
    if code is StatusCode.OK:
        return None
    binary = (name for name in headers if name.endswith(b"-bin"))
    trailers = {name.decode(): base64.b64decode(headers[name] + b"==") for name in binary}
    return TransportError(code, unquote(headers.get(b"grpc-message", b"")), trailers=trailers)
