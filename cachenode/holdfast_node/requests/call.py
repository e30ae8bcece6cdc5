"""One call as its handler sees it, whichever port it came through."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Protocol

from holdfast_node import limits
from holdfast_node.requests.caller import Caller

# A call is answered this long before its deadline, so that the caller learns the reason and the outcome.
MARGIN_S: Final = 0.05
MARGIN_SHARE: Final = 0.1

Trailers = tuple[tuple[str, str | bytes], ...]


class StatusError(Exception):
    """Ends a call with a gRPC status other than OK. reason: of the HoldfastError behind it, or 0."""

    def __init__(self, code: int, message: str, trailers: Trailers = (), reason: int = 0) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.trailers = trailers
        self.reason = reason


class Stream(Protocol):
    """The messages of a streaming call, as bytes."""

    async def read(self) -> Any:
        """The next request, or EOF."""

    async def write(self, data: bytes, /) -> None:
        """Sends a response. Waits while the client has no room for it."""


class Call:
    """A port builds it, and calls `end` once. If the client goes away, the port cancels the handler.

    Attributes:
        timeout_s: as the client has set it; None: it has set none.
        deadline: when a unary call must have its answer, in monotonic seconds.
        is_forwarded: another node has forwarded it, so it is not forwarded again.
        is_repeated: the gRPC client has sent it before. The outcome of that attempt is unknown.
        stream: of a streaming method.
        on_start: tells the port that the call has left the node's queue.
    """

    __slots__ = (
        "_at_end",
        "began",
        "caller",
        "deadline",
        "is_forwarded",
        "is_repeated",
        "on_start",
        "stream",
        "timeout_s",
    )
    stream: Stream

    def __init__(
        self,
        caller: Caller,
        now: float,
        timeout_s: float | None = None,
        *,
        is_forwarded: bool = False,
        is_repeated: bool = False,
        on_start: Callable[[], object] = lambda: None,
    ) -> None:
        self.caller = caller
        self.began = now
        self.timeout_s = timeout_s
        allowed_s = limits.TIMEOUT_MS_DEFAULT / 1000 if timeout_s is None else timeout_s
        allowed_s = min(allowed_s, limits.TIMEOUT_MS_MAX / 1000)
        self.deadline = now + allowed_s - min(MARGIN_S, MARGIN_SHARE * allowed_s)
        self.is_forwarded = is_forwarded
        self.is_repeated = is_repeated
        self.on_start = on_start
        self._at_end: tuple[Callable[[], object], ...] | None = ()

    async def send(self, response: Any) -> None:
        """Sends one response of a stream."""
        await self.stream.write(response.SerializeToString())

    def on_end(self, act: Callable[[], object]) -> None:
        """Calls `act` when the last response has left or the client has gone, which may be now."""
        if self._at_end is None:
            act()
        else:
            self._at_end += (act,)

    def end(self) -> None:
        """The call is over."""
        acts, self._at_end = self._at_end, None
        for act in acts or ():
            act()
