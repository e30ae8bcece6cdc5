"""A plain HTTP request: its limits, its body and the headers of its response.

`HttpExchange` implements the `Exchange` of web/exchange.py, except for the framing. HTTP/2 framing is in this
module too, and HTTP/1.1 framing is in http1_connection.py.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Iterable
from email.utils import formatdate
from typing import Final

from holdfast._shared import system
from holdfast._shared.http.headers import with_defaults
from holdfast._shared.text import seconds_text
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

from holdfast_node import limits
from holdfast_node.network.backlog import HUNG_UP
from holdfast_node.network.grpc_call import UNCOUNTED_BYTES, WRITE_AHEAD_BYTES, Owner
from holdfast_node.network.http2 import CANCEL, NO_ERROR
from holdfast_node.network.pauses import Marks
from holdfast_node.network.port import Port, Socket
from holdfast_node.requests.call import Metadata
from holdfast_node.web.exchange import Headers, Request, Response

log = logging.getLogger(__name__)

FIELD_BYTES: Final = 100
"""The approximate memory overhead of a header, beyond its text."""
UNCOUNTED_HEAD_BYTES: Final = 4 * limits.KIB
"""A request head up to this size does not count against the memory budget.

The call limit bounds their total.
"""


def request_of(method: bytes, target: bytes, fields: Iterable[tuple[bytes, bytes]]) -> Request:
    """Builds a `Request` from a parsed head. The names in `fields` must be in lower case."""
    values: dict[str, list[str]] = {}
    for name, value in fields:
        values.setdefault(name.decode("latin-1"), []).append(value.decode("latin-1").strip(" \t"))
    headers = {name: ", ".join(each) for name, each in values.items()}
    if ":authority" in headers:
        headers["host"] = headers[":authority"]
    headers = {name: value for name, value in headers.items() if not name.startswith(":")}
    path, _, query = target.decode("latin-1").partition("?")
    return Request(method.decode("latin-1"), path, query, headers)


def _announced_bytes(request: Request) -> int:
    """Returns the request's Content-Length, or 0 if it has none.

    The parsers accept only digits, but the HTTP/2 parser allows more leading zeros than `int` does.
    """
    return int(request.headers.get("content-length", "").lstrip("0") or 0)


def _no_memory() -> HoldfastError:
    message = "the node has no memory for more requests: retry, with fewer at a time"
    return error(Reason.BUSY, message, retry_after_ms=500)


class HttpExchange:
    """One HTTP request and its response, independent of the HTTP version.

    The connection calls `open` and `on_data` in any order, and then `on_close`.
    """

    def __init__(self, port: Port, request: Request, socket: Socket) -> None:
        assert port.site is not None, "only then does a port make exchanges"
        self.request, self.body, self.began = request, b"", port.now()
        self.paused_s = port.pauses.since(self._input_mark())
        self.metadata = Metadata.of(request.headers, self.began, socket.may_have_old_requests)
        credentials = socket.credentials
        if (authorization := request.headers.get("authorization")) is not None:
            credentials = credentials._replace(authorization=authorization[: limits.AUTHORIZATION_BYTES_MAX])
        self.caller = port.caller_of(credentials)
        self.interrupt: Callable[[HoldfastError], None] | None = None
        self.takes_stream, self.gives_stream = port.site.streams(request)
        self.held_bytes = self.stalled_checks = 0
        self.is_complete = self.is_finished = self.has_head = False
        self._port, self._site, self._backlog = port, port.site, socket.backlog
        self._is_shut_out = credentials.holder.is_blocked
        self._awaits_body = False  # it has passed the checks, and is served when its body is complete
        self._is_served = False
        self._buffer = bytearray()
        self._marks = Marks()
        self._wanted_bytes = 0  # how many bytes `read` is waiting for
        self._counted_head_bytes = self._upload_checks = 0
        self._at_end: list[Callable[[], object]] | None = []
        self._readable, self._writable = asyncio.Event(), asyncio.Event()
        port.calls.open += 1
        port.calls.streaming += self.gives_stream

    def _input_mark(self) -> float:
        """Returns the node's total pause time when the current input arrived (see pauses.py)."""
        raise NotImplementedError

    def open(self) -> None:
        """Checks the request's head, and then refuses the request or serves it, now or after its body."""
        if self.is_finished:
            return
        request = self.request
        size = sum(map(len, (request.path, request.query, *request.headers, *request.headers.values())))
        if (memory := size + FIELD_BYTES * len(request.headers)) > UNCOUNTED_HEAD_BYTES:
            self._counted_head_bytes = memory
        if refusal := self._objection(size):
            self.refuse(*refusal)
        elif self._fits(_announced_bytes(request)) and self._hold():
            self._awaits_body = not self.takes_stream
            if self.takes_stream or self.is_complete:
                self._serve()

    def _objection(self, head_bytes: int) -> tuple[int, HoldfastError] | None:
        calls, head_bytes_max = self._port.calls, limits.HEADER_BYTES_MAX
        streams_max = limits.NODE_STREAMING_CALLS_MAX * calls.share
        if head_bytes > head_bytes_max:
            message = f"the head of a request may have {head_bytes_max} bytes, this one has {head_bytes}"
            return 431, error(Reason.INVALID, message)
        if refusal := self._site.objection(self.request, self.caller):
            return refusal
        if self._is_shut_out:
            return 401, self.caller.refused_certificate({"act": self.request.path})
        if calls.open > limits.NODE_CALLS_MAX or (self.gives_stream and calls.streaming > streams_max):
            return 429, error(Reason.BUSY, "the node has too many calls: retry", retry_after_ms=500)
        return None

    def _fits(self, size: int) -> bool:
        """Refuses a body that is too large, and returns whether the exchange is still open.

        A stream may have any size, because its reader checks each message.
        """
        size_max = self._port.message_bytes_max
        if size > size_max and not self.takes_stream:
            self.refuse(413, error(Reason.INVALID, f"a request may have {size_max} bytes, not {size}"))
        return not self.is_finished

    @property
    def has_capacity(self) -> bool:
        """Whether the client may send more. A stream is buffered one window ahead of its reader."""
        return not self.takes_stream or len(self._buffer) < max(self._wanted_bytes, self._port.window_bytes)

    def on_data(self, data: bytes, is_last: bool, /) -> None:
        """Handles a chunk of the body."""
        self.is_complete = is_last
        if self.is_finished:
            return
        self.stalled_checks = 0
        self._buffer += data
        self._marks.add(len(data), self._input_mark())
        self._readable.set()
        if self._fits(len(self._buffer)) and self._hold() and is_last and self._awaits_body:
            self._serve()

    def _hold(self) -> bool:
        size = len(self._buffer) if len(self._buffer) > UNCOUNTED_BYTES else 0
        if not self._port.received.hold(self, size + self._counted_head_bytes):
            self.evict()
        return not self.is_finished

    def hold(self, size_bytes: int) -> None:
        before = self.held_bytes
        if size_bytes > max(before, UNCOUNTED_BYTES) and not self.is_finished:
            if not self._port.received.hold(self, size_bytes):
                self._port.received.hold(self, before)
                raise _no_memory()
            self._protect()

    def _protect(self) -> None:
        if not self.gives_stream:  # a stream could hold the memory forever
            self._port.received.protect(self)

    def evict(self) -> None:
        """Refuses the request because the node has no memory for it."""
        self.refuse(429, _no_memory())

    @property
    def awaits_response(self) -> bool:
        """Whether the node is serving a non-streaming request, and has not begun to respond."""
        return self._is_served and not (self.takes_stream or self.has_head)

    @property
    def is_behind(self) -> bool:
        self._port.pauses.check()
        return self._backlog.is_unread

    def _serve(self) -> None:
        if self.is_finished:
            return
        if self._backlog.is_unread:
            self._backlog.hold(self._serve)
            return
        self._is_served = True
        if "connect-timeout-ms" not in self.request.headers:
            self.began = self._port.now()
            if self._buffer and not self.takes_stream:
                self._count_pauses(len(self._buffer))
        if self._backlog.mark == HUNG_UP:
            self.paused_s = math.inf
        if not self.takes_stream:
            self.body, self._buffer = bytes(self._buffer), bytearray()
            self._protect()
        try:
            self._site.serve(self)
        except Exception:
            log.exception("http.failed method=%s", self.request.method)
            message = "the request failed inside the node; its log has the stack: please report it"
            self.refuse(500, error(Reason.INTERNAL, message, outcome=Outcome.UNKNOWN))

    async def read(self, size_bytes: int) -> bytes:
        self._wanted_bytes = size_bytes
        while len(self._buffer) < size_bytes and not (self.is_complete or self.is_finished):
            self._ask_for_more()
            self._readable.clear()
            await self._readable.wait()
        await self._backlog.wait()
        data, self._wanted_bytes = bytes(self._buffer[:size_bytes]), 0
        del self._buffer[:size_bytes]
        if data:
            self._count_pauses(len(data))
        self._hold()
        self._port.received.renew(self)
        return data

    def _count_pauses(self, taken_bytes: int) -> None:
        self.paused_s = self._port.pauses.since(self._marks.pop(taken_bytes))

    def _ask_for_more(self) -> None:
        """Lets the client continue if `has_capacity` has held it back."""
        raise NotImplementedError

    async def paced[T](self, work: Callable[[], T]) -> T:
        return await self._port.pacer.run(work)

    # ---- the response ----

    def refuse(self, status: int, exc: HoldfastError) -> None:
        if self.is_finished:
            return
        if self.interrupt is not None:
            self.interrupt(exc)
        if not self.has_head:
            self.respond(self._site.refusal(self.request, status, exc))
        self.finish()

    def respond(self, response: Response) -> None:
        length = () if response.status in (204, 304) else (("content-length", str(len(response.body))),)
        self._begin(response.status, (*response.headers, *length))
        self.finish(response.body)

    def begin(self, status: int, headers: Headers) -> None:
        self._begin(status, (*headers, ("x-accel-buffering", "no")))  # or nginx would collect the stream

    def _begin(self, status: int, headers: Headers) -> None:
        if not (self.has_head or self.is_finished):
            self._send_head(status, with_defaults(status, headers))
            self.has_head = True

    async def write(self, data: bytes, /) -> None:
        if not self.is_finished and self.request.method != "HEAD":
            self._writable.clear()
            if not self._send(data, is_last=False):
                await self._writable.wait()

    def finish(self, last: bytes = b"") -> None:
        if not self.is_finished:
            self._drop()
            self._send(b"" if self.request.method == "HEAD" else last, is_last=True)

    def abort(self) -> None:
        if not self.is_finished:
            self._drop()
            self._break()

    def _break(self) -> None:
        raise NotImplementedError

    def _send_head(self, status: int, headers: Headers) -> None:
        raise NotImplementedError

    def _send(self, data: bytes, *, is_last: bool) -> bool:
        """Sends a chunk of the body, and returns whether more may follow now.

        If not, `wake_writer` is called later.
        """
        raise NotImplementedError

    def wake_writer(self) -> None:
        """Resumes the writer, because the client can accept more output."""
        self._writable.set()

    # ---- the end ----

    def check_request(self) -> None:
        """Refuses a request whose client has stopped in the middle of it, or takes too long for it."""
        if self.is_complete or self.is_finished:
            return
        if not self.takes_stream or 0 < len(self._buffer) < self._wanted_bytes:
            self.stalled_checks += 1
        self._upload_checks += not self.takes_stream
        if self.stalled_checks > limits.REQUEST_CHECKS_MAX:
            seconds = limits.REQUEST_CHECKS_MAX * limits.CHECK_S
            self.refuse(
                408,
                error(
                    Reason.DEADLINE, f"the rest of the request has not arrived for {seconds_text(seconds)}"
                ),
            )
        elif self._upload_checks > limits.UPLOAD_CHECKS_MAX:
            seconds = limits.UPLOAD_CHECKS_MAX * limits.CHECK_S
            self.refuse(
                408, error(Reason.DEADLINE, f"the body of a request may take {seconds_text(seconds)}")
            )

    def _drop(self) -> None:
        """Frees the memory of the request. The response may wait for its client much longer."""
        self.is_finished, self.interrupt, self.stalled_checks = True, None, 0
        self.request = Request(self.request.method[:16], "", "", {})
        self.body, self._buffer, self._counted_head_bytes = b"", bytearray(), 0
        self._port.received.hold(self, 0)
        self._readable.set()
        self._writable.set()

    def on_end(self, act: Callable[[], object]) -> None:
        if self._at_end is None:
            act()
        else:
            self._at_end.append(act)

    def on_close(self) -> None:
        """Cleans up after the response has been sent or the client has gone.

        The connection calls this once.
        """
        self._drop()
        self._port.calls.open -= 1
        self._port.calls.streaming -= self.gives_stream
        callbacks, self._at_end = self._at_end or [], None
        for callback in callbacks:
            callback()


class Http2Exchange(HttpExchange):
    """An exchange on a stream of HTTP/2."""

    def __init__(self, owner: Owner, number: int, request: Request) -> None:
        self._owner, self._number = owner, number
        self._queued = self._unconsumed = 0
        super().__init__(owner.port, request, owner.socket)

    def _input_mark(self) -> float:
        return self._owner.socket.backlog.mark

    def open(self) -> None:
        super().open()
        if self.request.headers.get("expect", "").lower() == "100-continue" and not self.is_complete:
            self._owner.h2.send_continue(self._number)
            self._owner.flush_soon()

    def on_data(self, data: bytes, is_last: bool, /) -> None:
        self._unconsumed += len(data)
        self._owner.is_uploading |= len(data) > UNCOUNTED_BYTES
        super().on_data(data, is_last)
        self._ask_for_more()

    def _ask_for_more(self) -> None:
        if self._unconsumed and self.has_capacity:
            self._owner.h2.consume(self._number, self._unconsumed)
            self._unconsumed = 0
            self._owner.flush_soon()

    def _drop(self) -> None:
        super()._drop()
        self._ask_for_more()  # the window of the connection must get these bytes back

    def _send_head(self, status: int, headers: Headers) -> None:
        fields = ((":status", str(status)), *headers, ("date", formatdate(system.wall(), usegmt=True)))
        self._owner.h2.send_headers(self._number, [(name.encode(), value.encode()) for name, value in fields])
        self._owner.flush_soon()

    def _send(self, data: bytes, *, is_last: bool) -> bool:
        owner = self._owner
        owner.h2.send_data(self._number, data, is_last=is_last)
        owner.h2.unsolicited = 0
        owner.flush_soon()
        is_ahead = len(data) > UNCOUNTED_BYTES or owner.h2.queued_bytes(self._number) > WRITE_AHEAD_BYTES
        if is_last or not (is_ahead or owner.h2.is_over):
            return True
        owner.blocked[self] = None
        return False

    def _break(self) -> None:
        self._owner.h2.reset(self._number, CANCEL)
        self._owner.flush_soon()

    def wake_writer(self) -> None:
        if self._owner.h2.queued_bytes(self._number) <= WRITE_AHEAD_BYTES:
            self._owner.blocked.pop(self, None)
            super().wake_writer()

    def check(self, *, is_full: bool, is_held_up: bool) -> None:
        """Ends the exchange if its client has stalled, in the same way as `GrpcCall.check`."""
        if self.is_finished:
            before, self._queued = self._queued, self._owner.h2.queued_bytes(self._number)
            self.stalled_checks = self.stalled_checks + 1 if self._queued == before else 0
            is_sent = not (self._queued or is_full or self.is_complete)
            if self.stalled_checks > (1 if is_sent else limits.RESPONSE_CHECKS_MAX):
                self._owner.h2.reset(self._number, NO_ERROR if is_sent else CANCEL)
                self._owner.flush_soon()
        elif not is_held_up:
            self.check_request()

    def on_close(self) -> None:
        self._owner.blocked.pop(self, None)
        super().on_close()
