"""One gRPC call on an HTTP/2 stream: headers, message framing, compression, deadline and status.

Invariants:
- A unary request starts when the client has sent all of it.
- The backlog of a pause is read to its end before any of its requests starts, since it may cancel them.
- A stream of requests is read only as far as its handler reads it, plus one window.
- Received bytes count against the node's budget (memory.py) until they are read, or until their handler
  has finished with them.

Source: doc/PROTOCOL-HTTP2.md of grpc/grpc.
"""

from __future__ import annotations

import asyncio
import base64
import math
import struct
import zlib
from collections.abc import Sequence
from functools import partial
from typing import Any, Final, Protocol
from urllib.parse import quote

from holdfast._shared.http.headers import SAFE_HEADERS
from holdfast._shared.network.direct import EOF, TURN_MESSAGES
from holdfast._shared.text import seconds_text
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

from holdfast_node import limits
from holdfast_node.network.http2 import CANCEL, NO_ERROR, Headers, Http2
from holdfast_node.network.pauses import Marks
from holdfast_node.network.port import Port, Socket
from holdfast_node.requests.call import PUSHBACK_KEY, Call, Code, StatusError
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.events import Divisible, Events
from holdfast_node.requests.methods import Method
from holdfast_node.web.exchange import OFF

WRITE_AHEAD_BYTES: Final = 16 * limits.KIB
"""A handler may continue while its stream has less than this to send."""
UNCOUNTED_BYTES: Final = limits.KIB
"""A request up to this size does not count against the memory budget. The call limit bounds their total."""
CANCELLED_S: Final = limits.TIMEOUT_MS_DEFAULT / 1000
"""The longest time for which a cancelled call's request counts against the memory budget.

A quick method keeps the request until it responds, even if the call is cancelled.
"""

_PREFIX: Final = struct.Struct(">BI")  # whether the message is compressed, and its length
_HEAD: Final = ((b":status", b"200"), (b"content-type", b"application/grpc"))
_OK: Final = ((b"grpc-status", b"0"),)
_NOT_GRPC: Final = f"{OFF}\n".encode()
_PLAIN_TEXT: Final = [
    (name.encode(), value.encode()) for name, value in {"content-type": "text/plain", **SAFE_HEADERS}.items()
]
_ACCEPTED: Final = (("grpc-accept-encoding", "identity,deflate,gzip"),)
_WINDOW_BITS: Final = {b"gzip": 16 + zlib.MAX_WBITS, b"deflate": zlib.MAX_WBITS}
_UNIT_S: Final = dict(zip(b"HMSmun", (3600.0, 60.0, 1.0, 1e-3, 1e-6, 1e-9), strict=True))
_PRINTABLE: Final = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")


class Writer(Protocol):
    """A call or HTTP exchange that is waiting to send more of its response."""

    def wake_writer(self) -> None: ...


class Owner(Protocol):
    """The connection that a call belongs to, implemented in grpc_connection.py."""

    h2: Http2
    port: Port
    socket: Socket
    blocked: dict[Writer, None]
    is_uploading: bool
    streaming: int

    def flush_soon(self) -> None: ...


def timeout_of(header: bytes) -> float | None:
    """Parses a grpc-timeout header into seconds.

    Returns None for a malformed header, which grpcio ignores too.
    """
    digits = header[:-1]
    if digits.isdigit() and len(digits) <= 16 and header[-1] in _UNIT_S:
        return int(digits) * _UNIT_S[header[-1]]
    return None


class GrpcCall(Call, Divisible):
    """A gRPC call on one HTTP/2 stream. A streaming call acts as its own `Call.stream`."""

    __slots__ = (
        "_buffer",
        "_has_head",
        "_in_a_row",
        "_is_finished",
        "_marks",
        "_number",
        "_owner",
        "_queued",
        "_readable",
        "_timer",
        "_unconsumed",
        "_writable",
        "encoding",
        "held_bytes",
        "is_complete",
        "method",
        "stalled_checks",
    )

    def __init__(
        self, owner: Owner, number: int, method: Method, caller: Caller, now: float, timeout_s: float | None
    ) -> None:
        Call.__init__(self, caller, now, timeout_s)
        self.paused_s = owner.port.pauses.since(owner.socket.backlog.mark)
        self._owner = owner
        self._number = number
        self.method = method
        self.encoding: bytes | None = None
        self.is_complete = False  # the client has sent everything
        self.held_bytes = 0  # as counted by the budget
        self.stalled_checks = self._queued = 0
        self._buffer: bytearray | None = None
        self._is_finished = self._has_head = False
        self._timer: asyncio.TimerHandle | None = None
        if method.gives_stream:
            owner.streaming += 1
            owner.port.calls.streaming += 1
            self.stream = self
            self._readable: asyncio.Future[None] | None = None
            self._writable: asyncio.Future[None] | None = None
            self._unconsumed = self._in_a_row = 0
        if method.takes_stream:
            self._marks = Marks()

    @property
    def gives_stream(self) -> bool:
        return self.method.gives_stream

    @property
    def is_behind(self) -> bool:
        self._owner.port.pauses.check()
        return self._owner.socket.backlog.is_unread

    def start(self, data: bytes = b"") -> None:
        """Passes the call to its handler."""
        owner = self._owner
        if self._is_finished:
            return
        if owner.socket.backlog.is_unread:
            owner.socket.backlog.hold(partial(self.start, data))
            return
        owner.port.methods.start(self.method, data, self)
        if self.timeout_s is not None and not self.method.is_quick:  # quick methods time out by themselves
            left_s = self.began + min(self.timeout_s, 1e8) - owner.port.now()
            self._timer = asyncio.get_running_loop().call_later(left_s, self._expire)

    def _expire(self) -> None:
        self.finish(StatusError(Code.DEADLINE_EXCEEDED, "the deadline of the call has passed"))
        self.end()

    # ---- requests ----

    def on_data(self, data: bytes, is_last: bool, /) -> None:
        """Handles a chunk of the request."""
        size, h2 = len(data), self._owner.h2
        self.is_complete = is_last
        if self._is_finished:
            h2.consume(self._number, size)
        elif self.method.takes_stream:
            self._unconsumed += size
            self._marks.add(size, self._owner.socket.backlog.mark)
            self._append(data)
            if self._readable is not None and not self._readable.done():
                self._readable.set_result(None)
        else:
            h2.consume(self._number, size)
            is_whole = is_last and self._buffer is None and 5 <= size <= UNCOUNTED_BYTES
            if is_whole and _PREFIX.unpack_from(data) == (0, size - 5):
                self.start(data[5:])  # the hot path
            elif self._append(data):
                self._start_if_complete()

    def _append(self, data: bytes) -> bool:
        """Buffers data, and returns whether the node has memory for it."""
        if self._buffer is None:
            self._buffer = bytearray()
        self._buffer += data
        if data:
            self.stalled_checks = 0
            self._owner.is_uploading |= len(data) > UNCOUNTED_BYTES
        return self._hold(len(self._buffer))

    def _hold(self, size_bytes: int) -> bool:
        counted = size_bytes if size_bytes > UNCOUNTED_BYTES else 0
        if counted == self.held_bytes or self._owner.port.received.hold(self, counted):
            return True
        self.evict()
        return False

    def evict(self) -> None:
        """Refuses the call, because the node has no memory for its request."""
        message = "the node has no memory for more requests: retry, with fewer at a time"
        self.refuse(error(Reason.BUSY, message, retry_after_ms=500))

    def refuse(self, exc: HoldfastError) -> None:
        """Fails the call with an error before it has run.

        If the gRPC client is retrying, the outcome may be unknown, because the refusal proves nothing about
        the earlier attempt.
        """
        outcome = Outcome.UNKNOWN if self.is_repeated and self.method.refusal else Outcome.REFUSED
        self.fail(self._owner.port.methods.status_of(exc.under(outcome)))

    def _start_if_complete(self) -> None:
        assert self._buffer is not None
        try:
            end = self._message_end()
            if end and len(self._buffer) > end:
                raise self._invalid(
                    "the method takes one request, and a second one follows", Code.UNIMPLEMENTED
                )
            if not self.is_complete:
                return
            if not end:
                raise (
                    self._cut_off()
                    if self._buffer
                    else self._invalid("no request was sent", Code.UNIMPLEMENTED)
                )
            data = self._pop_message(end)
        except StatusError as status:
            self.fail(status.with_traceback(None))
            return
        self._buffer = None
        if self._hold(len(data)):
            if not self.method.gives_stream:  # a stream could hold the memory forever
                self._owner.port.received.protect(self)
            self.start(data)

    def _message_end(self) -> int:
        """Returns where the first buffered message ends, or 0 if it is incomplete.

        Raises StatusError if the message is malformed or too large.
        """
        if self._buffer is None or len(self._buffer) < 5:
            return 0
        flag, size = _PREFIX.unpack_from(self._buffer)
        if flag > 1:
            raise self._invalid(f"a message begins with the byte {flag}, so this is not gRPC", Code.INTERNAL)
        if size > self._owner.port.message_bytes_max:
            raise self._too_large(f"{size} bytes")
        return 5 + size if len(self._buffer) >= 5 + size else 0

    def _pop_message(self, end: int) -> bytes:
        """Removes and returns the first buffered message, or raises StatusError."""
        if self._buffer is None:
            raise self._cut_off()  # the call has ended
        is_compressed, data = self._buffer[0], bytes(memoryview(self._buffer)[5:end])
        del self._buffer[:end]
        return self._decompressed(data) if is_compressed and data else data

    def _decompressed(self, data: bytes) -> bytes:
        if self.encoding in (None, b"identity"):
            raise self._invalid("a message is compressed, but grpc-encoding names no method", Code.INTERNAL)
        if self.encoding not in _WINDOW_BITS:
            status = self._invalid(
                f"grpc-encoding {self.encoding!r:.40} is unknown: use gzip", Code.UNIMPLEMENTED
            )
            status.trailers += _ACCEPTED
            raise status
        size_max, inflater = (
            self._owner.port.message_bytes_max,
            zlib.decompressobj(_WINDOW_BITS[self.encoding]),
        )
        try:
            plain = inflater.decompress(data, size_max + 1)
        except zlib.error as exc:
            raise self._invalid(f"a compressed message is damaged: {exc}", Code.INTERNAL) from None
        if len(plain) > size_max:
            raise self._too_large("more after decompression")
        if not inflater.eof or inflater.unused_data:
            raise self._invalid("a compressed message is cut off, or has bytes after its end", Code.INTERNAL)
        return plain

    def _left_s(self) -> float:
        """Returns how many seconds the caller has left.

        Without a timeout, a unary call gets the default deadline, because gRPC's C core enforces the timeout
        of a service config but does not send it.
        """
        if self.timeout_s is not None:
            return self.began + self.timeout_s - self._owner.port.now()
        return math.inf if self.method.gives_stream else self.deadline - self._owner.port.now()

    def _too_large(self, size: str) -> StatusError:
        message = f"a message may have {self._owner.port.message_bytes_max} bytes, this one has {size}"
        return self._invalid(message, Code.RESOURCE_EXHAUSTED)

    def _cut_off(self) -> StatusError:
        return self._invalid("the request ends in the middle of a message", Code.INTERNAL)

    def _invalid(self, message: str, code: Code) -> StatusError:
        return self._owner.port.methods.status_of(error(Reason.INVALID, message), code)

    async def read(self) -> Any:
        """Returns the next request of a stream, or EOF. Raises StatusError for an invalid message."""
        self._in_a_row += 1
        if self._in_a_row > TURN_MESSAGES:
            self._in_a_row = 0
            await asyncio.sleep(0)
        while not (end := self._message_end()):
            if self.is_complete:
                if self._buffer:
                    raise self._cut_off()
                return EOF
            self._send_head()  # some clients, such as Rust's tonic, wait for it before their first request
            # The buffer holds at most a part of the next message. Small messages do not each need a flush.
            if self._buffer or self._unconsumed > self._owner.port.window_bytes // 8:
                self._consume()
            self._in_a_row = 0
            self._readable = asyncio.get_running_loop().create_future()
            await self._readable
        self._readable = None
        await self._owner.socket.backlog.wait()
        self.paused_s = self._owner.port.pauses.since(self._marks.pop(end))
        if self._buffer and self._buffer[0]:  # a few compressed bytes can take a whole pass of the loop
            data = await self._owner.port.pacer.run(partial(self._pop_message, end))
        else:
            data = self._pop_message(end)
        self._hold(len(self._buffer or b""))
        self._owner.port.received.renew(self)
        return data

    def _consume(self) -> None:
        if self._unconsumed:
            self._owner.h2.consume(self._number, self._unconsumed)
            self._unconsumed = 0
            self._owner.flush_soon()

    # ---- responses ----

    async def send(self, response: Any) -> None:
        await self.write(response.SerializeToString())  # `stream` is gone when the call has ended

    async def write(self, data: bytes, /) -> None:
        """Sends one response of a stream, and waits until most of it has left the buffer."""
        if self._queue(_PREFIX.pack(0, len(data)) + data):
            h2 = self._owner.h2
            if h2.queued_bytes(self._number) > WRITE_AHEAD_BYTES or h2.is_over:
                await self._block()

    def write_now(self, data: bytes, /) -> bool:
        return not self._owner.h2.queued_bytes(self._number) and self._queue(
            _PREFIX.pack(0, len(data)) + data
        )

    async def framed(self, rest: bytes, events: Sequence[Events]) -> list[bytes]:
        parts = [rest, *map(Events.as_field, events)]
        return [_PREFIX.pack(0, sum(map(len, parts))), *parts]

    async def write_chunk(self, data: bytes, /, *, is_last: bool) -> None:  # noqa: ARG002 - an interface
        if self._queue(data):
            await self._block()  # even for a small chunk, because the socket may be full

    def _queue(self, data: bytes) -> bool:
        """Queues data for sending. Returns False if the call has ended."""
        if self._is_finished:
            return False
        owner = self._owner
        self._send_head()
        owner.h2.send_data(self._number, data)
        owner.h2.unsolicited = 0
        owner.flush_soon()
        return True

    def _send_head(self) -> None:
        if not (self._has_head or self._is_finished):
            self._has_head = True
            self._owner.h2.send_headers(self._number, _HEAD)
            self._owner.flush_soon()

    def _block(self) -> asyncio.Future[None]:
        self._owner.blocked[self] = None
        self._writable = asyncio.get_running_loop().create_future()
        return self._writable

    def wake_writer(self) -> None:
        """Resumes the blocked handler if enough of its output has been sent."""
        if self._owner.h2.queued_bytes(self._number) <= WRITE_AHEAD_BYTES:
            self._owner.blocked.pop(self, None)
            if self._writable is not None and not self._writable.done():
                self._writable.set_result(None)

    def finish(self, outcome: bytes | StatusError | None) -> None:
        """Sends the response of a unary call, or an error status.

        An `outcome` of None ends a stream successfully. This method is idempotent.
        """
        if self.held_bytes:
            self._drop_input()
        if self._is_finished:
            return
        self._is_finished = True
        owner = self._owner
        if type(outcome) is bytes:
            owner.h2.respond(self._number, _HEAD, _PREFIX.pack(0, len(outcome)) + outcome, _OK)
        else:
            trailers = _trailers(outcome, self._left_s()) if isinstance(outcome, StatusError) else _OK
            if self._has_head:
                owner.h2.send_trailers(self._number, trailers)
            else:  # "trailers only": a gRPC client may retry such a call by itself
                owner.h2.send_headers(self._number, (*_HEAD, *trailers), is_last=True)
            self._drop_input()
        owner.h2.unsolicited = 0
        owner.flush_soon()

    def refuse_http(self, verb: bytes) -> None:
        """Answers a request that is not gRPC."""
        self._is_finished = True
        status = b"415" if verb == b"POST" else b"405"
        head = ((b":status", status), (b"allow", b"POST"), *_PLAIN_TEXT)
        if verb == b"HEAD":
            self._owner.h2.send_headers(self._number, head, is_last=True)
        else:
            self._owner.h2.respond(self._number, head, _NOT_GRPC, ((b"grpc-status", b"%d" % Code.INTERNAL),))
        self._owner.flush_soon()

    def fail(self, status: StatusError) -> None:
        """Ends the call with an error status, and cancels its handler."""
        self.finish(status)
        self.end()

    def break_off(self, status: StatusError) -> None:
        self.fail(status)

    def _drop_input(self) -> None:
        self._buffer = None
        if self.held_bytes:
            self._owner.port.received.hold(self, 0)
        if self.method.takes_stream:
            self._consume()

    # ---- the end ----

    def check(self, *, is_full: bool, is_held_up: bool) -> None:
        """Ends the call if the client has stalled in mid-request or does not read the response.

        Args:
            is_full: Whether the socket accepts no more output.
            is_held_up: Whether the client may be unable to send the request.
        """
        if self._is_finished:
            before, self._queued = self._queued, self._owner.h2.queued_bytes(self._number)
            self.stalled_checks = self.stalled_checks + 1 if self._queued == before else 0
            is_sent = not (self._queued or is_full or self.is_complete)  # only the request is still open
            if self.stalled_checks > (1 if is_sent else limits.RESPONSE_CHECKS_MAX):
                self._owner.h2.reset(self._number, NO_ERROR if is_sent else CANCEL)
                self._owner.flush_soon()
        elif not self.is_complete and (not self.method.takes_stream or (self._buffer and self._readable)):
            self.stalled_checks += not is_held_up
            if self.stalled_checks > limits.REQUEST_CHECKS_MAX:
                seconds = limits.REQUEST_CHECKS_MAX * limits.CHECK_S
                message = f"the rest of the request has not arrived for {seconds_text(seconds)}"
                self.refuse(error(Reason.DEADLINE, message))

    def on_close(self) -> None:
        """Cleans up after the response has been sent or the client has cancelled the call."""
        self._is_finished = True
        self._owner.port.calls.open -= 1
        if self._timer is not None:
            self._timer.cancel()
        if self.method.gives_stream:
            self._owner.streaming -= 1
            self._owner.port.calls.streaming -= 1
            self._owner.blocked.pop(self, None)
            self._drop_input()
            del self.stream  # breaks a reference cycle
        elif self.held_bytes and self.method.is_quick and self._buffer is None:  # it is being served
            self._timer = asyncio.get_running_loop().call_later(CANCELLED_S, self._drop_input)
        elif self.held_bytes:
            self._drop_input()
        self.end()


def _trailers(status: StatusError, left_s: float) -> Headers:
    trailers = dict(status.trailers)
    if PUSHBACK_KEY in trailers and int(trailers[PUSHBACK_KEY]) > 1000 * left_s:
        trailers[PUSHBACK_KEY] = "-1"  # the caller would wait for its deadline, and not learn the cause
    return (
        (b"grpc-status", b"%d" % status.code),
        (b"grpc-message", quote(status.message, _PRINTABLE, errors="replace").strip().encode()),
        *(
            (
                name.encode(),
                value.encode() if isinstance(value, str) else base64.b64encode(value).rstrip(b"="),
            )
            for name, value in trailers.items()
        ),
    )
