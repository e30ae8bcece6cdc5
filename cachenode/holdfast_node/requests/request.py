"""The state of one operation in the gateway, and of the batch in which it travels."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, Protocol

from holdfast._shared.retry import Attempts
from holdfast.errors import HoldfastError
from holdfast.shardmap import Shard as MapEntry
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb
from msgspec import Struct
from msgspec.structs import replace

from holdfast_node import limits
from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.encoding.operations import decode, get_of
from holdfast_node.cache.encoding.plain import get_template
from holdfast_node.cache.op import GET, QUEUE_KINDS, Op
from holdfast_node.cache.results import OpResult
from holdfast_node.quotas.tenants.queue import Chunk
from holdfast_node.quotas.tenants.tenants import Tenant
from holdfast_node.requests import messages, responses
from holdfast_node.requests.batch import Batch, Reply
from holdfast_node.requests.call import Call
from holdfast_node.requests.write_run import WriteRun
from holdfast_node.shard.origin import Origin
from holdfast_node.tracing import slow

BATCH_OPERATIONS_MAX: Final = 256
BATCH_BYTES: Final = limits.MIB
_CACHED_BYTES_MAX: Final = 512
_NOT_YET: Any = None
"""The default of a field that is always set before it is read."""


class RequestSpec(Struct, eq=False):
    """The operation and options that a unary call, or an operation of a forwarded frame, requests.

    Attributes:
        operation: The operation. It lacks sequence and not_after_ms, unless the caller sent a request ID.
        session: The session of the request ID, or empty if there is none.
        token: The serialized token of a SESSION read.
        answered_below: The request ID's mark of answered writes.
        is_item: Whether this is one of many items in a call, whose handler counts the memory of the results.
        encoded: The operation's bytes from a session's frame. They are sent unchanged, and so is the error.
        run: The writes of the same key with which this write must stay in order.
        template: The decoded options from `for_gets`, or the error in them.
        prepare: Changes `operation` before an attempt, and returns whether it has. It is told whether an
            earlier attempt may have taken effect.
    """

    namespace: str
    operation: pb.Operation
    session: bytes = b""
    token: bytes = b""
    answered_below: int = 0
    is_item: bool = False
    encoded: bytes = b""
    run: WriteRun[Request, RequestBatch] | None = None
    template: Op | DecodeError | None = None
    prepare: Callable[[bool], bool] | None = None


def for_gets(namespace: str, get: pb.Get, token: bytes = b"", *, is_item: bool = False) -> RequestSpec:
    """Returns a `RequestSpec` that all gets with these options can share, because it has no key."""
    options = get.SerializeToString()
    if len(options) + len(namespace) > _CACHED_BYTES_MAX:
        spec = _for_gets(namespace, options, is_item)
    else:
        spec = _for_frequent_gets(namespace, options, is_item)
    return replace(spec, token=token) if token else spec


def _for_gets(namespace: str, options: bytes, is_item: bool) -> RequestSpec:
    get = pb.Get.FromString(options)
    try:
        template: Op | DecodeError = get_template(get)
    except DecodeError as error:  # the gateway reports it, after it has checked the caller
        template = error.with_traceback(None)
    return RequestSpec(namespace, pb.Operation(get=get), is_item=is_item, template=template)


_for_frequent_gets = lru_cache(maxsize=256)(_for_gets)


class Success(Struct):
    """A successful result with its origin.

    `raw` is an OpResult only for one of the VALUE_KINDS that this node has served itself.
    """

    origin: Origin
    raw: pb.Result | OpResult

    @property
    def result(self) -> pb.Result:
        """The result as a message. Its sequence has no meaning."""
        return pb.Result.FromString(self.encoded(0)) if isinstance(self.raw, OpResult) else self.raw

    def encoded(self, sequence: int) -> bytes:
        """Encodes the result with this sequence number."""
        if isinstance(self.raw, OpResult):
            return responses.result(sequence, GET, self.raw)
        self.raw.sequence = sequence
        return self.raw.SerializeToString()


Done = Callable[[Success | HoldfastError], None]


class Cohort:
    """Similar requests that arrived in one pass of the event loop.

    Attributes:
        key: What the requests have in common. Requests with equal keys may share a batch.
        requests: The requests that have not ended.
        tenant: Their tenant, which is set once they are admitted.
        deadline: When their timer fires, a little after the earliest call's deadline.
    """

    __slots__ = ("_expire", "deadline", "key", "requests", "tenant")
    deadline: float

    def __init__(self, key: tuple[object, ...], expire: Callable[[Cohort], None]) -> None:
        self.key = key
        self.requests: dict[Request, None] = {}
        self.tenant: Tenant | None = None
        self._expire = expire

    def late(self) -> None:
        self._expire(self)


class Request(Struct, eq=False):
    """The state of one operation across all its attempts.

    `attempts`, `tried`, `hint` and `moved_to` record what its failed attempts have revealed.

    Attributes:
        key: The key of a get whose `spec` is shared, and therefore has no key.
        data: The operation as it is sent. It is empty for such a get, which is encoded only for another node.
        op: The decoded operation.
        units: The units with which the operation was decoded.
        chunk: The chunk in which the tenant's queue started it, if it did.
        entry: The shard of the current attempt.
        batch: The batch of the current attempt, or None between attempts.
        refused_by: The replica that refused the latest attempt.
    """

    spec: RequestSpec
    call: Call
    done: Done
    key: bytes = b""
    data: bytes = b""
    op: Op = _NOT_YET
    units: Units | None = None
    size_bytes: int = 0
    is_write: bool = False
    is_over: bool = False
    cohort: Cohort = _NOT_YET
    chunk: Chunk | None = None
    entry: MapEntry = _NOT_YET
    batch: RequestBatch | None = None
    attempts: Attempts | None = None
    tried: tuple[str, ...] = ()  # The addresses tried in this round.
    hint: str = ""  # the address to ask next
    moved_to: MapEntry | None = None  # the newer shard that a refusal named
    refused_by: Origin | None = None
    restamps: int = 0
    attempt_count: int = 0

    def decode(self, sequence: int, units: Units | None) -> None:
        """Decodes the operation into `data`, `op` and `units`. Raises HoldfastError if it is invalid."""
        spec, self.units = self.spec, units
        if (template := spec.template) is not None:
            if not isinstance(template, Op):
                raise messages.refusal_of(template)
            try:
                self.op = get_of(sequence, self.key, template, units)
            except DecodeError as error:
                raise messages.refusal_of(error) from None
            return
        if not spec.encoded:
            spec.operation.sequence = sequence
            if not spec.operation.key:
                messages.set_default_places(spec.operation, units)
        self.data = spec.encoded or spec.operation.SerializeToString()
        if len(self.data) > limits.OPERATION_BYTES_MAX:
            raise messages.too_large(spec.operation)
        op = decode(self.data, units)
        if not isinstance(op, Op):
            raise messages.refusal_of(op)
        self.op, self.is_write = op, not op.level

    def encoded(self) -> bytes:
        """Returns the operation's bytes, to be sent to another node."""
        if self.data:
            return self.data
        return pb.Operation(
            sequence=self.op.sequence, key=self.key, get=self.spec.operation.get
        ).SerializeToString()

    @property
    def is_retried(self) -> bool:
        """Whether an attempt has failed before the latest one."""
        return self.attempt_count > 1

    def left_ms(self, now: float) -> int:
        """Returns the milliseconds that are left until the call's deadline."""
        return max(0, int(1000 * (self.call.deadline - now)))

    def timed(self, reason: str, began: float, parts: slow.Parts) -> slow.Timed:
        group, spans = self.entry.group if self.attempt_count else 0, self.call.spans
        kind, level, trace_id = slow.kind_of((self.op,)), self.op.level, spans[0].trace_id if spans else 0
        return slow.Timed(self.spec.namespace, group, kind, 1, level, reason, began, parts, trace_id)


class Sender(Protocol):
    """The interface through which the gateway learns the outcomes of the batches that it sends."""

    def expire(self, request: Request) -> None:
        """Ends a request whose deadline has passed."""

    def on_answers(self, batch: RequestBatch, answers: pb.Answers, *, is_large: bool) -> None:
        """Handles another node's results, and removes their operations from the batch."""

    def on_lost(self, batch: RequestBatch, why: str) -> None:
        """Handles the loss of a batch, whose remaining operations will get no response."""


class RequestBatch(Batch):
    """Requests from one pass of the event loop that share their caller, session and target node.

    Attributes:
        requests: The unanswered requests, by sequence number.
        forwarded_for: The caller's identity, as this node vouches for it.
        forwarded_with: The evidence on which this node has checked the caller.
        has_writes: Whether the requests are writes. Otherwise they are all reads.
        is_open: Whether the batch has not been sent yet, so that further requests can join it.
        is_started: Whether its operations may have taken effect.
    """

    __slots__ = (
        "address", "forwarded_for", "forwarded_with", "has_writes", "is_for_consumers", "is_open",
        "is_started", "requests", "sender", "size_bytes",
    )  # fmt: skip

    def __init__(
        self, sender: Sender, address: str, first: Request, session: bytes, reply: Callable[[Reply], None],
        began: float,
    ) -> None:  # fmt: skip
        caller, spec = first.call.caller, first.spec
        super().__init__(caller, spec.namespace, session, reply, began=began, token=spec.token)
        self.sender = sender
        self.address = address
        self.units = first.units
        self.forwarded_for = caller.vouched() if address else ""
        self.forwarded_with = caller.evidence() if address else ""
        self.requests: dict[int, Request] = {}
        self.size_bytes = 0
        self.has_writes = first.is_write
        self.is_for_consumers = first.op.kind in QUEUE_KINDS
        self.is_open, self.is_started = True, False

    def has_capacity(self) -> bool:
        """Returns whether another request can join the batch."""
        return self.is_open and len(self.requests) < BATCH_OPERATIONS_MAX and self.size_bytes < BATCH_BYTES

    def start(self, now: float) -> list[Request]:
        """Returns the requests to carry out now. Their latest deadline becomes the batch's."""
        for request in list(self.requests.values()) if self.has_writes else ():
            if not request.is_over and request.call.is_given_up(now):
                self.sender.expire(request)
        self.is_started = True
        live = [request for request in self.requests.values() if not request.is_over]
        if len(live) < len(self.requests):
            self.requests = {request.op.sequence: request for request in live}
        self.deadline = max([request.call.deadline for request in live], default=0.0)
        return live

    def is_given_up(self, sequence: int) -> bool:
        request = self.requests.get(sequence)
        return request is None or request.is_over or request.call.is_abandoned or request.call.is_behind

    def is_behind(self) -> bool:
        """Returns whether a write's connection has unread input from a pause, which may cancel it."""
        return self.has_writes and any(
            not request.is_over and request.call.is_behind for request in self.requests.values()
        )
