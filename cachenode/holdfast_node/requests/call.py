"""Defines `Call`, the interface that handlers use for a call from any port."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import IntEnum
from typing import Any, Final, Protocol

from holdfast._shared.logged_errors import ExplainedError
from holdfast.errors import HoldfastError, Reason, error
from msgspec import Struct

from holdfast_node import limits
from holdfast_node.requests.caller import Caller, Clearance
from holdfast_node.tracing.spans import Span

# A call is answered this long before its deadline, so that the caller learns the reason and the outcome.
MARGIN_S: Final = 0.05
MARGIN_SHARE: Final = 0.1
_SHORT_S: Final = MARGIN_S / MARGIN_SHARE
_DEFAULT_S, _MAX_S = limits.TIMEOUT_MS_DEFAULT / 1000, limits.TIMEOUT_MS_MAX / 1000

IDEMPOTENCY_KEY: Final = "idempotency-key"
NAMESPACE_KEY: Final = "holdfast-namespace"
PUSHBACK_KEY: Final = "grpc-retry-pushback-ms"
"""The trailer that tells a retry policy how long to wait. A negative value forbids the retry."""

Trailers = tuple[tuple[str, str | bytes], ...]


class Code(IntEnum):
    """The status codes of gRPC."""

    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


class StatusError(ExplainedError):
    """Ends a call with a gRPC status other than OK.

    `reason` comes from the underlying HoldfastError, or is 0.
    """

    def __init__(self, code: Code, message: str, trailers: Trailers = (), reason: int = 0) -> None:
        super().__init__(message, logged=code.name)
        self.code = code
        self.message = message
        self.trailers = trailers
        self.reason = reason


class Stream(Protocol):
    """The messages of a streaming call, as bytes."""

    async def read(self) -> Any:
        """Returns the next request, or EOF."""

    async def write(self, data: bytes, /) -> None:
        """Sends a response, waiting until the client can accept it."""


class Metadata(Struct, frozen=True):
    """The two headers that change what a request means. Each is unvalidated, or None if it was not sent.

    Attributes:
        arrived: When the headers were read, in monotonic seconds.
        may_be_old: Returns whether the request may have waited through a pause of this node.
    """

    idempotency_key: str | None
    namespace: str | None
    arrived: float
    may_be_old: Callable[[], bool]

    @classmethod
    def of(
        cls, headers: Mapping[str, str], arrived: float, may_be_old: Callable[[], bool]
    ) -> Metadata | None:
        """Extracts the idempotency key and namespace headers, or returns None if neither was sent."""
        values = headers.get(IDEMPOTENCY_KEY), headers.get(NAMESPACE_KEY)
        return None if values == (None, None) else cls(*values, arrived, may_be_old)


class Call:
    """The caller, deadline and options of one call.

    A port builds it, and calls `end` when the last response has been sent or the client has gone.

    Attributes:
        timeout_s: The timeout that the client set, or None.
        deadline: When a unary call must have its response, in monotonic seconds.
        paused_s: How long the request, or the stream's latest request, waited through pauses of the node.
        is_admitted: Whether it continues an admitted call, so that limits charge it but do not refuse it.
        is_forwarded: Whether another node forwarded it, in which case it is not forwarded again.
        is_repeated: Whether the gRPC client has sent it before. The outcome of that attempt is unknown.
        needs_majority: Whether it has the header `holdfast-majority`, so that a node outside the majority
            refuses it.
        stream: The messages of a streaming method.
        waits_since: The same as `began`, or earlier for a step of a call that has already waited.
        traceparent: The unvalidated `traceparent` header.
        tracestate: The unvalidated `tracestate` header.
        spans: The spans of the traced calls that it serves. Most calls have none.
        is_over: Whether `end` has been called.
        clearance: The record of how its service authorized the caller, or None if it has not.
    """

    __slots__ = (
        "_at_end",
        "began",
        "caller",
        "clearance",
        "deadline",
        "is_admitted",
        "is_forwarded",
        "is_over",
        "is_repeated",
        "metadata",
        "needs_majority",
        "paused_s",
        "spans",
        "stream",
        "timeout_s",
        "traceparent",
        "tracestate",
        "waits_since",
    )
    stream: Stream

    def __init__(self, caller: Caller, now: float, timeout_s: float | None = None) -> None:
        self.caller = caller
        self.began = self.waits_since = now
        self.timeout_s = timeout_s
        allowed_s = _DEFAULT_S if timeout_s is None else timeout_s
        if allowed_s > _MAX_S:  # noqa: PLR1730 - min() costs more, and this is a hot path
            allowed_s = _MAX_S
        self.deadline = now + allowed_s - (MARGIN_S if allowed_s > _SHORT_S else MARGIN_SHARE * allowed_s)
        self.is_forwarded = self.is_repeated = self.is_over = self.needs_majority = False
        self.is_admitted = False
        self.paused_s = 0.0
        self.traceparent = self.tracestate = b""
        self.metadata: Metadata | None = None
        self.clearance: Clearance | None = None
        self.spans: tuple[Span, ...] = ()
        self._at_end: tuple[Callable[[], object], ...] = ()

    @property
    def idempotency_key(self) -> str:
        """The call's idempotency key, or '' if it has none."""
        return (self.metadata and self.metadata.idempotency_key) or ""

    @property
    def is_abandoned(self) -> bool:
        """Whether nobody waits for its answer any more."""
        return self.is_over

    def is_given_up(self, now: float) -> bool:
        """Returns whether the caller has gone or the deadline has passed. No write attempt may start then."""
        return self.is_abandoned or now >= self.deadline

    @property
    def is_behind(self) -> bool:
        """Whether its connection has unread input from a pause of the node, which may cancel the call."""
        return False

    def deduct_pauses(self) -> None:
        """Subtracts `paused_s` from a unary call's timeout. Raises STOPPED if no time is left."""
        if self.paused_s >= self.deadline - self.began:
            raise too_old()
        self.deadline -= self.paused_s
        if self.timeout_s is not None:
            self.timeout_s -= self.paused_s

    def finish(self, outcome: bytes | StatusError | None) -> None:
        """Sends the response of a unary call, or an error status. None ends a stream successfully."""
        raise NotImplementedError("only the calls of a gRPC port have a status")

    async def send(self, response: Any) -> None:
        """Sends one response of a stream."""
        await self.stream.write(response.SerializeToString())

    def on_end(self, callback: Callable[[], object]) -> None:
        """Calls `callback` when the last response has left or the client has gone, which may be now."""
        if self.is_over:
            callback()
        else:
            self._at_end += (callback,)

    def end(self) -> None:
        """Marks the call as over and runs its `on_end` callbacks. Calling it again has no effect."""
        callbacks, self._at_end, self.is_over = self._at_end, (), True
        for callback in callbacks:
            callback()


class Step(Call):
    """One of several operations with which a service carries out a call.

    Ending it releases the memory of its response.
    """

    __slots__ = ("_whole",)

    def __init__(self, whole: Call, caller: Caller, now: float) -> None:
        super().__init__(caller, now)
        self._whole = whole
        self.deadline, self.spans = whole.deadline, whole.spans

    @property
    def is_abandoned(self) -> bool:
        return self.is_over or self._whole.is_abandoned

    @property
    def is_behind(self) -> bool:
        return self._whole.is_behind


def too_old() -> HoldfastError:
    """Returns the error for a request that its caller may have abandoned while the node was paused."""
    message = "the node was paused and cannot tell how old this request is: retry it, at any node"
    return error(Reason.STOPPED, message, retry_after_ms=1000)
