"""The state of one operation in the gateway, and of the batch in which it travels."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol

from holdfast._shared.retry import Attempts
from holdfast.errors import HoldfastError
from holdfast.shardmap import Shard as MapEntry
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.op import Op
from holdfast_node.quotas.tenants.queue import CALL_COST, Piece, Work
from holdfast_node.quotas.tenants.rates import Upkeep
from holdfast_node.quotas.tenants.tenants import Tenant
from holdfast_node.requests.call import Call
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.executor import Batch, Reply
from holdfast_node.requests.queued import upkeep_of
from holdfast_node.requests.write_run import WriteRun
from holdfast_node.tracing import slow

BATCH_OPERATIONS_MAX: Final = 256
BATCH_BYTES: Final = limits.MIB


class Asked(NamedTuple):
    """What a unary call, or an operation of a forwarded frame, asks for.

    Attributes:
        operation: without sequence and not_after_ms, unless the caller has sent a request id.
        session: of that request id; empty: there is none.
        token: of a SESSION read, serialized.
        answered_below: of the request id.
        is_row: it is one of many in its call, whose handler counts the memory of the results.
        is_once: it gets one attempt, because its caller has a way of its own to continue.
        encoded: the operation as a session's frame had it. It is sent unchanged, and so is its error.
        run: the writes of its key with which it must stay in order.
    """

    namespace: str
    operation: pb.Operation
    session: bytes = b""
    token: bytes = b""
    answered_below: int = 0
    is_row: bool = False
    is_once: bool = False
    encoded: bytes = b""
    run: WriteRun[Request, RequestBatch] | None = None


class Answered(NamedTuple):
    """A success: the result, and what it shares with the others of its shard and batch."""

    answers: pb.Answers
    result: pb.Result


Part = tuple[int, Call, Callable[[Answered | HoldfastError], None]]
"""Some rows of columns: the number of the row after them, their call, and what receives their outcome."""


class Request:
    """One operation, through all its attempts.

    Attributes:
        data, op, units: the operation as it is sent, as it is decoded, and what it was decoded with.
        is_write: `op.is_write`, kept because each attempt reads it several times.
        tenant: of its namespace. piece: None unless it has been started by the tenant's queue.
        batch: of the present attempt; None between attempts.
        deadline: of the timer, a little after that of the call.
        attempts, tried, hint, moved_to: what its failed attempts have taught.
        refused_in: the answers that had the error of its latest attempt.
    """

    __slots__ = (
        "_expire",
        "asked",
        "attempt_count",
        "attempts",
        "batch",
        "call",
        "data",
        "deadline",
        "done",
        "entry",
        "hint",
        "is_over",
        "is_write",
        "moved_to",
        "op",
        "piece",
        "refused_in",
        "restamps",
        "rows",
        "size_bytes",
        "tenant",
        "tried",
        "units",
    )
    data: bytes
    op: Op
    is_write: bool
    units: Units | None
    entry: MapEntry
    tenant: Tenant
    rows: int
    size_bytes: int
    deadline: float

    def __init__(
        self,
        asked: Asked,
        call: Call,
        done: Callable[[Answered | HoldfastError], None],
        expire: Callable[[Request], None],
    ) -> None:
        self.asked = asked
        self.call = call
        self.done = done
        self._expire = expire
        self.is_over = False
        self.piece: Piece | None = None
        self.batch: RequestBatch | None = None
        self.attempts: Attempts | None = None
        self.tried: tuple[str, ...] = ()  # addresses, in this round
        self.hint = ""  # the address to ask next
        self.moved_to: MapEntry | None = None  # the newer shard that a refusal named
        self.refused_in: pb.Answers | None = None
        self.restamps = self.attempt_count = 0

    @property
    def is_retried(self) -> bool:
        """Whether an attempt has failed before the latest one."""
        return self.attempt_count > 1 or self.call.was_tried

    def left_ms(self, now: float) -> int:
        """Until the deadline of its call."""
        return max(0, int(1000 * (self.call.deadline - now)))

    def timed(self, reason: str, began: float, parts: slow.Parts) -> slow.Timed:
        group, spans = self.entry.group if self.attempt_count else 0, self.call.spans
        kind, level, trace_id = slow.kind_of((self.op,)), self.op.level, spans[0].trace_id if spans else 0
        return slow.Timed(self.asked.namespace, group, kind, self.rows, level, reason, began, parts, trace_id)

    def late(self) -> None:
        self._expire(self)


class QueuedRequest(Work):
    """A request that waits in the queue of its tenant, for its first attempt or its refusal."""

    def __init__(
        self,
        request: Request,
        now: float,
        attempt: Callable[[Request], None],
        refuse: Callable[[Request, HoldfastError], None],
    ) -> None:
        super().__init__(request.rows, request.size_bytes, now, request.call.deadline)
        self._request, self._attempt, self._refuse = request, attempt, refuse
        self.calls, self.unary = request.rows, request.op
        self._has_left = False

    def is_over(self) -> bool:
        return self._has_left or self._request.is_over

    def upkeep(self) -> Upkeep | None:
        return upkeep_of(self._request.asked.operation)

    def take(self, keys_max: float, bytes_max: float) -> Sequence[Op]:  # noqa: ARG002 - it is one operation
        return (self._request.op,)

    def start(self, piece: Piece) -> None:
        self._has_left, self._request.piece = True, piece
        self._attempt(self._request)

    def refuse(self, problem: HoldfastError) -> int:
        self._has_left = True
        self._refuse(self._request, problem)
        return CALL_COST * self.calls


class Sender(Protocol):
    """Receives the outcomes of its batches."""

    def on_answers(
        self, batch: RequestBatch, answers: pb.Answers, *, is_large: bool, reply: Reply | None = None
    ) -> None:
        """Removes the operations with these results from the batch."""

    def on_lost(self, batch: RequestBatch, why: str) -> None:
        """The operations that are left in the batch get no answer."""


class RequestBatch(Batch):
    """Requests of one turn of the event loop that share caller, session and node.

    Attributes:
        requests: those without an answer, by sequence.
        forwarded_for, forwarded_with: the caller, as this node vouches for it.
        is_open: it has not left yet, so further requests can join it.
        is_started: its operations may have taken effect.
    """

    __slots__ = (
        "address", "forwarded_for", "forwarded_with", "is_for_consumers", "is_open", "is_started",
        "requests", "sender", "size_bytes",
    )  # fmt: skip

    def __init__(
        self,
        sender: Sender,
        address: str,
        caller: Caller,
        namespace: str,
        session: bytes,
        reply: Callable[[Reply], None],
        began: float,
    ) -> None:
        super().__init__(caller, namespace, session, reply, began=began)
        self.sender = sender
        self.address = address
        self.forwarded_for = caller.vouched() if address else ""
        self.forwarded_with = caller.evidence() if address else ""
        self.requests: dict[int, Request] = {}
        self.size_bytes = 0
        self.is_open = self.is_started = self.is_for_consumers = False

    def has_room(self) -> bool:
        """Whether a further request can join it."""
        return self.is_open and len(self.requests) < BATCH_OPERATIONS_MAX and self.size_bytes < BATCH_BYTES

    def start(self, now: float) -> list[bytes]:
        """Returns the operations to carry out now. Their latest deadline becomes the batch's."""
        for request in list(self.requests.values()):
            if request.is_write and not request.is_over and request.call.is_given_up(now):
                request.late()
        self.is_started = True
        live = [request for request in self.requests.values() if not request.is_over]
        if len(live) < len(self.requests):
            self.requests = {request.op.sequence: request for request in live}
        self.deadline = max([request.call.deadline for request in live], default=0.0)
        return [request.data for request in live]

    def is_behind(self) -> bool:
        """Whether the cancellation of one of its writes may be waiting in a socket."""
        return any(
            request.is_write and not request.is_over and request.call.is_behind
            for request in self.requests.values()
        )

    def awaits(self, sequence: int) -> bool:
        """Whether it has this operation, and no result for it."""
        return sequence in self.requests

    def is_answered(self) -> bool:
        """Whether it awaits no result."""
        return not self.requests
