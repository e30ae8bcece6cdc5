"""One HTTP request and its response, the same over HTTP/1.1 and HTTP/2.

`network/` parses requests, keeps the limits and frames responses. The modules of this folder answer them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from holdfast.errors import HoldfastError

from holdfast_node.requests.call import Metadata
from holdfast_node.requests.caller import Caller

OFF: Final = (
    "this port serves gRPC; the console, JSON and Connect (for gRPC-Web clients) need the main port and"
    ' web.mode "on", or "auto" with access control enabled, and health and metrics are on the HTTP port'
)

Headers = Sequence[tuple[str, str]]
"""The headers of a response, with lower-case names and printable ASCII values.

The port adds length, date, framing, and the defaults of holdfast/_shared/http/headers.py.
"""


class Request(NamedTuple):
    """The head of a request. Its bytes are decoded as Latin-1, so `.encode("latin-1")` restores them.

    Attributes:
        method: The HTTP method. HEAD is answered like GET, and the port drops the body.
        path, query: The path and the query (without "?") as they were sent, still percent-encoded.
        headers: The headers by lower-case name, with repeated ones joined by ", ". In HTTP/2, `host` holds
            the authority.
    """

    method: str
    path: str
    query: str
    headers: Mapping[str, str]


class Response(NamedTuple):
    """A complete, non-streaming HTTP response."""

    status: int
    headers: Headers = ()
    body: bytes = b""


class Exchange(Protocol):
    """An HTTP request, and the methods that answer it.

    Answer it with `respond`, or with `begin`, `write` and `finish`, now or later; no task is needed. Once the
    response has ended or the client has gone, these methods do nothing, and the request is forgotten.

    Attributes:
        body: The whole body, without chunk framing but still in its Content-Encoding. It is empty for a
            stream.
        caller: The caller, as identified by the Authorization header and the connection.
        began: When the timeout starts, in monotonic seconds. This is the arrival of the head if the request
            names a timeout, and otherwise the arrival of the body, so that a slow upload does not use up the
            default.
        paused_s: How long the request, or the latest part of a stream, has waited through pauses of the node.
        gives_stream: Whether the response is a stream, unless the request is refused.
        interrupt: A callback that the handler of a stream sets. The port calls it instead of cutting the
            stream off, when the node shuts down or refuses the rest of the request. It must end the response
            before it returns.
    """

    request: Request
    body: bytes
    caller: Caller
    metadata: Metadata | None
    began: float
    paused_s: float
    gives_stream: bool
    interrupt: Callable[[HoldfastError], None] | None

    @property
    def is_behind(self) -> bool:
        """Whether the connection may still have unread input from a pause, as in `Call.is_behind`."""

    async def read(self, size_bytes: int) -> bytes:
        """Reads exactly `size_bytes` of a streamed request, or less at its end.

        The caller must check the size first.
        """

    def hold(self, size_bytes: int) -> None:
        """Reserves at least `size_bytes` of memory for the request, such as its decompressed size.

        Raises BUSY.
        """

    async def paced[T](self, work: Callable[[], T]) -> T:
        """Runs slow work once the event loop has time for it, and returns its result or raises its error."""

    def respond(self, response: Response) -> None:
        """Sends a whole response."""

    def refuse(self, status: int, exc: HoldfastError) -> None:
        """Ends the exchange with this error: by `interrupt` if it is set, else by a response."""

    def begin(self, status: int, headers: Headers) -> None:
        """Sends the head of a response that is a stream."""

    async def write(self, data: bytes, /) -> None:
        """Sends a chunk of a streamed response, and waits while the client cannot accept more."""

    def finish(self, last: bytes = b"") -> None:
        """Ends the response with these bytes."""

    def abort(self) -> None:
        """Drops the unsent output, and ends the response so that the client sees it as broken."""

    def on_end(self, act: Callable[[], object]) -> None:
        """Calls `act` once the response is sent or the client has gone, immediately if that is so now."""
