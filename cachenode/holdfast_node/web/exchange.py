"""One HTTP request and its response, the same over HTTP/1.1 and HTTP/2.

`network/` parses requests, keeps the limits and frames responses. The modules of this folder answer them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol, TypeVar

from holdfast.errors import HoldfastError

from holdfast_node.requests.call import Metadata
from holdfast_node.requests.caller import Caller

_T = TypeVar("_T")

OFF: Final = (
    "this port serves gRPC; the console, JSON and Connect (for gRPC-Web clients) need the main port and"
    ' web.mode "on", or "auto" with access control enabled, and health and metrics are on the HTTP port'
)

Headers = Sequence[tuple[str, str]]
"""Of a response: lower-case names, and values of printable ASCII.

The port adds length, date, framing, and the defaults of holdfast/_shared/http/headers.py.
"""


class Request(NamedTuple):
    """The head of a request. Its bytes are decoded as Latin-1, so `.encode("latin-1")` restores them.

    Attributes:
        method: such as GET. HEAD is answered as GET; the port drops the body.
        path, query: as they were sent, with their percent signs; the query without "?".
        headers: by lower-case names; repeated ones are joined by ", ". `host` is also HTTP/2's authority.
    """

    method: str
    path: str
    query: str
    headers: Mapping[str, str]


class Response(NamedTuple):
    """A whole response."""

    status: int
    headers: Headers = ()
    body: bytes = b""


class Exchange(Protocol):
    """Answer it with `respond`, or with `begin`, `write` and `finish`, now or later. It needs no task.

    After the response has ended or the client has gone, these do nothing, and the request is forgotten.

    Attributes:
        body: all of it, without chunks but still with its Content-Encoding; empty if it is a stream.
        caller: from the header Authorization and the connection.
        began: from when its time counts, in monotonic seconds: the arrival of its head if it names a
            timeout, else that of its body, so that a slow upload does not use up the default.
        paused_s: how long the request, or the latest part of a stream, has waited through pauses of the node.
        gives_stream: its response is a stream, unless it is refused.
        interrupt: set it for a stream. The port calls it instead of cutting the stream off, when the node
            shuts down or refuses the rest of the request. It must end the response before it returns.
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
        """See `Call.is_behind`."""

    async def read(self, size_bytes: int) -> bytes:
        """Exactly this much of a request that is a stream; less only at its end. Check the size first."""

    def hold(self, size_bytes: int) -> None:
        """Counts at least this much memory for the request, such as its decompressed size. Raises BUSY."""

    async def paced(self, work: Callable[[], _T]) -> _T:
        """Does long work on the request in a pass of the event loop that has time. Raises what it raises."""

    def respond(self, response: Response) -> None:
        """Sends a whole response."""

    def refuse(self, status: int, problem: HoldfastError) -> None:
        """Ends the exchange with this error: by `interrupt` if it is set, else by a response."""

    def begin(self, status: int, headers: Headers) -> None:
        """Sends the head of a response that is a stream."""

    async def write(self, data: bytes, /) -> None:
        """Sends a part of it. Waits while the client has no room."""

    def finish(self, last: bytes = b"") -> None:
        """Ends it with these bytes."""

    def abort(self) -> None:
        """Ends it so that the client sees a broken response, and drops what has not been sent."""

    def on_end(self, act: Callable[[], object]) -> None:
        """Calls `act` when the response has left or the client has gone, which may be now."""
