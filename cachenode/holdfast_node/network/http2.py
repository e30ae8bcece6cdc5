"""The server's side of one HTTP/2 connection. This is the only module that knows ngh2 (decision 9).

It does no I/O: its owner passes in what it has received, and sends what `output` returns. A method for a
stream that has ended does nothing, because the library may know of an end before its event is handled.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

import ngh2

from holdfast_node import limits

NO_ERROR, PROTOCOL_ERROR, REFUSED_STREAM, CANCEL, ENHANCE_YOUR_CALM = 0, 1, 7, 8, 11
PREFACE_START: Final = b"PRI "

Headers = Sequence[tuple[bytes, bytes]]

_CONFIGURATION: Final = ngh2.Configuration(
    auto_window_update=False,
    # Each deadline that passes at a client is a reset. The default would disconnect a busy gateway.
    stream_reset_rate_limit=(2 * limits.STREAMS_MAX, limits.RESETS_A_SECOND_MAX),
    max_inbound_header_list_size=limits.HEADER_BLOCK_BYTES_MAX,
)
_STREAMS, _WINDOW, _HEADER_BYTES = 3, 4, 6  # settings, RFC 9113 section 6.5.2
# Unread bytes of all streams count against this window. It must not run out while streams wait for a reader.
_CONNECTION_WINDOW: Final = 1 << 30
_GOAWAY: Final = struct.Struct(">IBIII")  # length and type, flags, stream, last stream, error


class Stream(Protocol):
    """Receives the events of one stream."""

    def on_data(self, data: bytes, is_last: bool, /) -> None: ...
    def on_close(self) -> None: ...


class BrokenError(Exception):
    """Raised when the connection cannot continue. `farewell` holds the last bytes to send."""

    def __init__(self, why: str, farewell: bytes = b"") -> None:
        super().__init__(why)
        self.farewell = farewell


class Http2:
    """The protocol state of one HTTP/2 connection.

    Attributes:
        streams: The open streams, by id. `accept` adds the streams whose events it wants.
        is_open: Whether the client has sent its preface and settings.
        is_over: Whether nothing more will be sent or received.
        unsolicited: The number of pings and settings frames received since the owner last reset it.
        on_pong: The pending callback of `call_when_read`.
    """

    __slots__ = ("_accept", "_h2", "_last", "is_open", "is_over", "on_pong", "streams", "unsolicited")

    def __init__(self, accept: Callable[[int, Headers, bool], None], window_bytes: int) -> None:
        """Starts the connection.

        `accept` is called with each new stream's id and headers, and whether the request ends with them.
        """
        self._accept = accept
        self._h2: Any = ngh2.Connection(ngh2.Role.SERVER, _CONFIGURATION)
        self._h2.initiate_connection(
            {_STREAMS: limits.STREAMS_MAX, _WINDOW: window_bytes, _HEADER_BYTES: limits.HEADER_BYTES_MAX}
        )
        self._h2.set_local_window_size(_CONNECTION_WINDOW)
        self._last = 0  # the highest stream that was accepted
        self.streams: dict[int, Any] = {}
        self.is_open = self.is_over = False
        self.unsolicited = 0
        self.on_pong: Callable[[], None] | None = None

    def receive(self, data: bytes | memoryview) -> bool:
        """Processes received bytes, and returns whether there is output to send. Raises BrokenError."""
        try:
            self._h2.receive_data(data)
        except ngh2.NGH2Error as error:  # the library sends nothing any more
            is_flood = isinstance(error, ngh2.DenialOfServiceError)
            raise self.broken(str(error), ENHANCE_YOUR_CALM if is_flood else PROTOCOL_ERROR) from None
        self._handle_events()
        return bool(self._h2.want_write)

    @property
    def has_output(self) -> bool:
        return not self.is_over and bool(self._h2.want_write)

    def broken(self, why: str, code: int) -> BrokenError:
        """Returns an error whose last bytes are a GOAWAY frame with this code."""
        text = why.encode()[:200]
        return BrokenError(why, _GOAWAY.pack((8 + len(text)) << 8 | 7, 0, 0, self._last, code) + text)

    def output(self) -> bytes:
        """Returns the whole frames that flow control allows to be sent, or raises BrokenError."""
        try:
            data: bytes = self._h2.data_to_send()
        except ngh2.NGH2Error as error:
            raise BrokenError(str(error)) from None
        self._handle_events()
        return data

    def _handle_events(self) -> None:
        streams = self.streams
        for event in self._h2.events():
            kind = type(event)
            if kind is ngh2.RequestReceived:
                self._last = number = event.stream_id
                self._accept(number, event.headers, event.end_stream)
            elif kind is ngh2.DataReceived:
                if (stream := streams.get(event.stream_id)) is not None:
                    stream.on_data(event.data, event.end_stream)
                else:
                    self.consume(event.stream_id, len(event.data))
            elif kind is ngh2.StreamClosed:
                if (stream := streams.pop(event.stream_id, None)) is not None:
                    stream.on_close()
            else:
                self._handle_rare(kind, event)

    def _handle_rare(self, kind: type, event: Any) -> None:
        if kind is ngh2.PingReceived or kind is ngh2.SettingsReceived:
            self.is_open = True
            self.unsolicited += 1
        elif kind is ngh2.PingAcknowledged and event.opaque_data == b"goodbye." and self.on_pong:
            self.on_pong()
        elif kind is ngh2.TrailersReceived and event.stream_id in self.streams:
            self.streams[event.stream_id].on_data(b"", True)
        elif kind is ngh2.ConnectionClosed:
            self.is_over = True

    # ---- streams ----

    def respond(self, stream: int, headers: Headers, data: bytes, trailers: Headers) -> None:
        """Sends a whole response."""
        h2 = self._h2
        try:
            h2.send_response(stream, headers)
            h2.send_data(stream, data)
            h2.send_trailers(stream, trailers)
        except ngh2.NGH2Error:
            return

    def consume(self, stream: int, size_bytes: int) -> None:
        """Acknowledges received bytes, so that the client may send as many more."""
        try:
            self._h2.acknowledge_received_data(size_bytes, stream)
        except ngh2.NGH2Error, ValueError:  # ValueError: the connection has ended and forgotten the bytes
            return

    def send_headers(self, stream: int, headers: Headers, *, is_last: bool = False) -> None:
        self._try(self._h2.send_response, stream, headers, end_stream=is_last)

    def send_continue(self, stream: int) -> None:
        """Answers `Expect: 100-continue`."""
        self._try(self._h2.send_informational_response, stream, [(b":status", b"100")])

    def send_data(self, stream: int, data: bytes, *, is_last: bool = False) -> None:
        self._try(self._h2.send_data, stream, data, end_stream=is_last)

    def send_trailers(self, stream: int, trailers: Headers) -> None:
        self._try(self._h2.send_trailers, stream, trailers)

    def reset(self, stream: int, code: int) -> None:
        """Ends a stream, and drops what it has not sent."""
        self._try(self._h2.reset_stream, stream, code)

    def queued_bytes(self, stream: int | None = None) -> int:
        """Returns how many bytes of one stream, or of all streams, `output` has yet to return."""
        return int(self._h2.queued_body_size(stream))

    # ---- the connection ----

    def ping(self) -> None:
        self._try(self._h2.ping, b"alive?..")

    def announce_goodbye(self) -> None:
        """Asks the client to open no more streams."""
        self._try(self._h2.send_shutdown_notice)

    def call_when_read(self, callback: Callable[[], None]) -> None:
        """Calls `callback` once the client has read what `output` has returned so far.

        This uses a ping, which overtakes any output that is still queued.
        """
        self.on_pong = callback
        self._try(self._h2.ping, b"goodbye.")

    def say_goodbye(self) -> None:
        """Accepts no more streams. The connection ends when the open ones have ended."""
        self._try(self._h2.send_goaway)

    def release(self) -> None:
        """Drops unsent data, and breaks the reference cycles with the connection's owner."""
        self.is_over = True
        self._accept, self.on_pong = lambda *_: None, None
        self._try(self._h2.terminate_connection)

    @staticmethod
    def _try(function: Callable[..., None], *arguments: object, **named: object) -> None:
        try:
            function(*arguments, **named)
        except ngh2.NGH2Error:
            return
