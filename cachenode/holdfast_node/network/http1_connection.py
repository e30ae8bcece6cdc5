"""A connection to the main port that speaks HTTP/1.1 or 1.0. It serves one request at a time."""

from __future__ import annotations

import asyncio
import logging
import socket
from typing import Final

from holdfast._shared.http.headers import SAFE_HEADERS
from holdfast._shared.http.http1 import BadRequestError, Http1
from holdfast.errors import HoldfastError, Reason, error
from holdfast_raft.platform import operating_system

from holdfast_node import limits
from holdfast_node.network.backlog import HUNG_UP
from holdfast_node.network.http_exchange import HttpExchange, request_of
from holdfast_node.network.pacer import STEP_ITEMS
from holdfast_node.network.port import Port, Socket
from holdfast_node.web.exchange import Headers, Request

log = logging.getLogger(__name__)

IDLE_CHECKS_MAX: Final = 22
"""The number of checks for which a connection may be idle between requests.

Together they last longer than nginx's 60 s, so that the proxy closes first.
"""
KEEPALIVE_IDLE_S, KEEPALIVE_INTERVAL_S = 7, 3
"""TCP keepalive settings. HTTP/1.1 has no ping, so the kernel must detect a client that has vanished."""
HALF_CLOSE_S: Final = 0.05
"""The time after a request within which EOF counts as a half-close.

Such a client still wants the response, whereas a later EOF means that it has hung up.
"""


def refusal_of(message: str) -> bytes:
    """Builds a complete 400 response for a client whose request is not even read."""
    headers = {"connection": "close", "content-type": "text/plain", "content-length": len(message) + 1}
    lines = "".join(f"{name}: {value}\r\n" for name, value in (headers | SAFE_HEADERS).items())
    return f"HTTP/1.1 400 Bad Request\r\n{lines}\r\n{message}\n".encode()


class Http1Exchange(HttpExchange):
    """The current request of an HTTP/1.1 connection."""

    def __init__(self, owner: Http1Connection, request: Request) -> None:
        self._owner = owner
        super().__init__(owner.port, request, owner.socket)

    def _input_mark(self) -> float:
        return self._owner.mark

    def _send_head(self, status: int, headers: Headers) -> None:
        self._owner.framing.send_head(status, headers)

    def _send(self, data: bytes, *, is_last: bool) -> bool:
        self._owner.framing.send_body(data, is_last=is_last)
        self._owner.continue_soon()
        return False  # or a long stream to a fast client would never give others a turn

    def _break(self) -> None:
        self._owner.socket.abort()

    def _ask_for_more(self) -> None:
        self._owner.continue_soon()


class Http1Connection:
    """Reads requests and sends their responses, one at a time.

    Attributes:
        held_bytes: The size of the responses that the client has not read yet.
        mark: The mark of the oldest unread input, as defined in pauses.py.
    """

    def __init__(self, below: Socket, transport: asyncio.Transport, port: Port) -> None:
        self.socket, self.port = below, port
        self.framing = Http1(below.write, limits.HEADER_BYTES_MAX)
        self.held_bytes = 0
        self.mark = 0.0
        self._exchange: Http1Exchange | None = None
        self._transport = transport
        self._idle_checks = self._head_checks = 0
        self._reads = True
        self._may_half_close = True
        self._half_close_timer: asyncio.TimerHandle | None = None
        self._is_lost = self._is_due = self._is_paused = self._has_eof = False
        own = transport.get_extra_info("socket")
        if own.family != socket.AF_UNIX:
            operating_system.keep_alive(own, KEEPALIVE_IDLE_S, KEEPALIVE_INTERVAL_S)

    @property
    def is_busy(self) -> bool:
        """Whether a unary call is open, or on its way."""
        return bool(self.framing.unread) if self._exchange is None else not self._exchange.gives_stream

    @property
    def owes_goodbye(self) -> bool:
        """Whether a recently active client has yet to learn that the connection is closing.

        Only a response can tell it.
        """
        return self.framing.is_leaving and self._exchange is None and not self._idle_checks

    # ---- input ----

    def receive(self, data: bytes | memoryview) -> None:
        """Buffers and parses decrypted input."""
        if self._reads:
            if not self.framing.unread:
                self.mark = self.socket.backlog.mark
            self.framing.unread += data
            self._allow_half_close()
            self._read()

    def _allow_half_close(self) -> None:
        if self._half_close_timer is not None:
            self._half_close_timer.cancel()
        self._may_half_close = True
        self._half_close_timer = asyncio.get_running_loop().call_later(HALF_CLOSE_S, self._end_half_close)

    def _end_half_close(self) -> None:
        """Stops treating the client's EOF as a half-close, unless input is still waiting.

        On a busy node, the EOF may have arrived in time without having been read.
        """
        self._half_close_timer = None
        self._may_half_close = not self._is_lost and self.socket.backlog.has_input()

    def on_eof(self) -> None:
        """Handles the end of the client's input.

        After a half-close, the client still gets its responses, except for streams.
        """
        is_first, self._has_eof = not self._has_eof, True
        exchange = self._exchange
        has_hung_up = is_first and (self.socket.backlog.mark == HUNG_UP or not self._may_half_close)
        if has_hung_up and exchange is not None and exchange.awaits_response:
            self.socket.abort()
            self._end_exchange()  # now, so that it makes no further attempt
        else:
            self.continue_soon()

    def _read(self) -> None:
        try:
            if all(self._read_one() for _ in range(STEP_ITEMS)):  # a body in tiny chunks
                self.continue_soon()
        except BadRequestError as exc:
            self._reject(exc.status, error(Reason.INVALID, str(exc)))
        if self._is_lost:
            return
        exchange, is_ahead = self._exchange, len(self.framing.unread) > limits.HEADER_BYTES_MAX
        if is_ahead and exchange is not None and exchange.gives_stream and exchange.is_complete:
            self._stop_reading()  # a paused socket would not show that the client of the stream has gone
        was_paused, self._is_paused = self._is_paused, is_ahead and self._reads
        if self._is_paused:
            self._transport.pause_reading()
        elif was_paused:
            self._transport.resume_reading()

    def _read_one(self) -> bool:
        """Handles a request head or a part of a body, and returns whether one was available."""
        exchange = self._exchange
        if not self._reads or (exchange is not None and (exchange.is_complete or not exchange.has_capacity)):
            return False
        if exchange is None and (head := self.framing.read_head()):
            self._idle_checks = self._head_checks = 0
            self._exchange = Http1Exchange(self, request_of(*head))
            self._exchange.open()
            return True
        if exchange is not None and (body := self.framing.read_body()):
            exchange.on_data(*body)
            return True
        if self._has_eof:
            self.socket.close()
        return False

    def _stop_reading(self) -> None:
        """Discards all further input. The connection ends after the present response."""
        self._reads, self.framing.is_last = False, True
        self.framing.unread.clear()

    def _reject(self, status: int, exc: HoldfastError) -> None:
        self._stop_reading()
        self._exchange = self._exchange or Http1Exchange(self, Request("GET", "", "", {}))
        self._exchange.refuse(status, exc)

    # ---- output ----

    def continue_soon(self) -> None:
        """Continues the response, or reads the next request, in a later pass of the event loop."""
        if not self._is_due:
            self._is_due = True
            self.port.pacer.defer(self._continue)

    def _continue(self) -> None:
        self._is_due, exchange = False, self._exchange
        if self._is_lost:
            return
        self.port.untaken.hold(self, self.socket.unwritten_bytes() if self.socket.is_full else 0)
        if exchange is not None and not self.socket.is_full:
            exchange.wake_writer()
            if exchange.is_finished:
                self._end_exchange()
                self.framing.start_next()
                if self.framing.is_last:
                    self.socket.close()
        self._read()
        if self._has_eof and self._exchange is not None and self._exchange.gives_stream:
            # Nothing else would show that the client of a quiet stream has gone.
            if self.socket.is_full:
                self.socket.abort()  # after `close`, its output would no longer be counted
            else:
                self.socket.close()

    def _end_exchange(self) -> None:
        exchange, self._exchange = self._exchange, None
        if exchange is not None:
            exchange.on_close()

    # ---- the end ----

    def evict(self) -> None:
        """Closes the connection because the client is not reading its responses."""
        peer = self.socket.credentials.peer
        log.warning("rpc.client_too_slow peer=%s: it has not taken its responses", peer)
        self.socket.abort()

    def check(self) -> None:
        """Enforces the request and idle timeouts.

        This runs every `limits.CHECK_S`, unless the client's input is waiting for the node.
        """
        if self._exchange is not None:
            self._exchange.check_request()
        elif self.framing.unread:
            self._head_checks += 1
            if self._head_checks > limits.REQUEST_CHECKS_MAX:
                self._reject(408, error(Reason.DEADLINE, "the head of the request did not arrive in time"))
        else:
            self._idle_checks += 1
            if self._idle_checks > IDLE_CHECKS_MAX:
                self.socket.close()

    def say_goodbye(self) -> None:
        """Makes the next response the last one.

        A response that has already begun has promised to keep the connection open.
        """
        self.framing.is_leaving = True

    def end_stream(self, exc: HoldfastError) -> None:
        """Ends a streaming response with an error.

        A unary call is left alone, because it may have taken effect, which the error would deny.
        """
        if self._exchange is not None and self._exchange.gives_stream:
            self._exchange.refuse(503, exc)

    def on_lost(self) -> None:
        """Ends the current exchange after the socket has closed."""
        self._is_lost, self._reads = True, False
        self.port.untaken.hold(self, 0)
        self._end_exchange()
