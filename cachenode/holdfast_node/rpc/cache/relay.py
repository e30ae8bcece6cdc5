"""Serves the frames of a stream that the node forwards: all without a session, and those with `forward`.

Each operation is treated like a unary call. It waits for its turn (key_order.py). Then a get takes the short
path (call_gets.py), and everything else the gateway, which finds the leader and retries.

Invariants:
- Every operation gets one result, by the deadline of its frame.
- Without a session, the order of a key holds over the whole stream. In a session it holds within a frame, and
  no write passes one that the client may send again.
- A session's operations keep their bytes, so an attempt here and one at the leader are the same write.
- Operations count as in flight while they wait here, and their results until they have been sent.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache, partial
from itertools import groupby
from typing import Final

from holdfast._shared import retry
from holdfast._shared.varints import varint
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Level, Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types

from holdfast_node import limits
from holdfast_node.network.pacer import Pacer
from holdfast_node.quotas.tenants.tenants import Tenant
from holdfast_node.requests import admission, messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.request import Answered, Asked, Request
from holdfast_node.rpc.cache import frame_operations, ranges, short_answers
from holdfast_node.rpc.cache.call_gets import Asking, CallGets, Get, Origin
from holdfast_node.rpc.cache.frame_operations import Parsed
from holdfast_node.rpc.cache.key_order import Access, KeyOrder, Turn
from holdfast_node.rpc.cache.queued_frame import PARSED_BYTES_MAX, Frame
from holdfast_node.rpc.cache.unary_gets import asking_of
from holdfast_node.rpc.text import add_text
from holdfast_node.shard.deadlines import Deadlines
from holdfast_node.shard.gets import Found

log = logging.getLogger(__name__)

METHOD: Final = "holdfast.v1.Cache/Stream"
STEP_OPERATIONS: Final = 128
"""After this many, other work has its turn."""
UNCHECKED_RESULT_BYTES: Final = limits.KIB
"""A read with a larger result is refused if the node has no room for it."""
_READS: Final = (Access.READ, Access.READ_RANGE)


class Relays:
    """What the streams of a node share. pacer_of: bounds the time that they take in a pass of the loop."""

    def __init__(self, context: NodeContext, gateway: Gateway, pacer_of: Callable[[Tenant], Pacer]) -> None:
        self.context = context
        self.gateway = gateway
        self.pacer_of = pacer_of
        self.gets = _RelayedGets(context, gateway, lambda _: b"")
        self.waiting: Deadlines[_Operation] = Deadlines(context.now, context.call_at)


class _RelayedFrame:
    """A frame, and what its operations share. askings: by the encoded field `get`."""

    __slots__ = ("askings", "frame", "order", "unread", "wants_text")

    def __init__(
        self, frame: Frame, operations: Sequence[bytes], order: KeyOrder[_Operation], *, wants_text: bool
    ) -> None:
        self.frame = frame
        self.unread: Iterator[tuple[int, bytes]] = enumerate(operations)
        self.order = order
        self.wants_text = wants_text
        self.askings: dict[bytes, Asking | None] = {}


class _Operation(Call):
    """One operation, as the call that the gateway expects. It ends when its result has been sent.

    Attributes:
        parsed: None while a large one waits: parsed, it could take 35 times the memory that it counts for.
        request: while the gateway has it.
        origin, result: the encoded fields of its `Answers` apart from the results, and its `Result`, which
            is never empty.
    """

    __slots__ = (
        "data", "has_started", "of", "origin", "parsed", "relay", "request", "result", "sequence", "turn",
    )  # fmt: skip
    origin: bytes

    def __init__(self, relay: Relay, of: _RelayedFrame, data: bytes) -> None:
        frame = of.frame
        super().__init__(frame.caller, frame.began, frame.deadline - frame.began)
        self.relay = relay
        self.of = of
        self.data = data
        self.sequence = 0
        self.parsed: Parsed | None = None
        self.turn: Turn[_Operation] | None = None
        self.request: Request | None = None
        self.has_started = False
        self.result = b""

    def late(self) -> None:
        message = "the deadline has passed while the operation waited for earlier ones of its key"
        self.relay.fail(self, error(Reason.DEADLINE, message))


class Relay:
    """The forwarded frames of one stream. ready: the operations whose results can be sent."""

    def __init__(self, relays: Relays, wake: Callable[[], None]) -> None:
        """wake: called when results are ready."""
        self.ready: deque[_Operation] = deque()
        self._relays = relays
        self._context = relays.context
        self._wake = wake
        self._frames: deque[_RelayedFrame] = deque()  # those with unread operations
        self._may_start: deque[_Operation] = deque()
        self._order = KeyOrder(self._may_start)  # of the frames without a session
        self._unsent: dict[_Operation, None] = {}
        self._sending: list[_Operation] = []
        self._is_step_due = False
        # The results of one shard and batch come in a row, and share their origin.
        self._last_answers: pb.Answers | None = None
        self._last_origin = b""

    # ---- operations in ----

    def start(self, frame: Frame, operations: Sequence[bytes], *, wants_text: bool) -> None:
        """Takes an admitted frame."""
        frame.working += len(operations)
        self._context.hold(frame.tenant, len(operations), 0)
        order = KeyOrder(self._may_start) if frame.session else self._order
        self._frames.append(_RelayedFrame(frame, operations, order, wants_text=wants_text))
        if not self._is_step_due:
            self._step()

    def _step(self) -> None:
        self._is_step_due = True
        for _ in range(STEP_OPERATIONS):
            if self._may_start:
                self._guarded(self._start, self._may_start.popleft())
            elif not self._frames:
                break
            elif (unread := next(self._frames[0].unread, None)) is None:
                self._frames.popleft()
            else:
                at, data = unread
                self._guarded(partial(self._read, at=at), _Operation(self, self._frames[0], data))
        self._is_step_due = False
        self._step_soon()

    def _step_soon(self) -> None:
        if not self._is_step_due and (self._may_start or self._frames):
            self._is_step_due = True
            of = self._may_start[0].of if self._may_start else self._frames[0]
            self._relays.pacer_of(of.frame.tenant).defer(self._step)

    def _guarded(self, act: Callable[[_Operation], None], operation: _Operation) -> None:
        try:
            act(operation)
        except HoldfastError as problem:
            self.fail(operation, problem.with_traceback(None))
        except Exception:  # no timer would end the operation
            log.exception("relay.failed")
            message = "an operation failed inside the node; its log has the stack: please report it"
            self.fail(operation, error(Reason.INTERNAL, message, outcome=Outcome.UNKNOWN))

    def _read(self, operation: _Operation, at: int) -> None:
        """at: its position in its frame."""
        of, frame = operation.of, operation.of.frame
        self._unsent[operation] = None
        operation.sequence = frame.sequence_at(at, 0)
        message = frame_operations.message_of(operation.data)
        operation.sequence = frame.sequence_at(at, message.sequence)
        if frame.spans:
            operation.spans = tuple(frame.spans.pop(message.sequence, ()))
        parsed = operation.parsed = frame_operations.parsed(message, has_session=bool(frame.session))
        keys = [(frame.namespace, key) for key in parsed.keys]
        operation.turn = of.order.add(operation, parsed.access, keys)
        if not operation.turn.blockers:  # `_step` has started the earlier operations of its turn
            self._start(operation)
            return
        if len(operation.data) > PARSED_BYTES_MAX:
            operation.parsed = None
        self._relays.waiting.add(operation)

    def _start(self, operation: _Operation) -> None:
        """Its turn has begun."""
        if operation.result:
            return
        self._leave_queue(operation)
        frame, turn = operation.of.frame, operation.turn
        assert turn is not None, "it has been read"
        if self._context.now() >= operation.deadline:
            raise error(Reason.DEADLINE, "the deadline has passed before the operation was started")
        if turn.refusal is not None and turn.access not in _READS:
            raise turn.refusal
        if operation.parsed is None:
            message = frame_operations.message_of(operation.data)
            operation.parsed = frame_operations.parsed(message, has_session=bool(frame.session))
        message = operation.parsed.operation
        if turn.access is Access.READ and (asking := self._asking_of(operation.of, message)) is not None:
            self._relays.gets.add(asking, Get(message.key, operation, None))
        else:
            self.submit(operation)

    def _leave_queue(self, operation: _Operation) -> None:
        """From here on its path counts it."""
        if not operation.has_started:
            operation.has_started = True
            operation.of.frame.working -= 1
            self._context.hold(operation.of.frame.tenant, -1, 0)
            self._relays.waiting.discard(operation)

    def _asking_of(self, of: _RelayedFrame, message: pb.Operation) -> Asking | None:
        """What a get asks for. None: it takes the general path, which has an error for it."""
        frame = of.frame
        if message.not_after_ms or not 0 < len(message.key) <= limits.KEY_BYTES_MAX:
            return None
        get = message.get.SerializeToString()
        if not frame.token or message.get.level != Level.SESSION:
            return _asking_without_token(frame.namespace, get)
        if get not in of.askings:
            of.askings[get] = asking_of(Asked(frame.namespace, message, token=frame.token), self._context)
        return of.askings[get]

    def submit(self, operation: _Operation) -> None:
        """Starts an operation on the general path."""
        if not operation.is_over:
            self._guarded(self._submit, operation)

    def _submit(self, operation: _Operation) -> None:
        frame, parsed, turn = operation.of.frame, operation.parsed, operation.turn
        assert parsed is not None, "it has started"
        assert turn is not None, "it has started"
        message, relays = parsed.operation, self._relays
        is_session_read = Level.SESSION in (message.get.level, message.scan.level)
        asked = Asked(
            frame.namespace,
            message,
            frame.session,
            token=frame.token if is_session_read else b"",
            answered_below=frame.answered_below if frame.session else 0,
            encoded=operation.data if frame.session and not parsed.had_text else b"",
            run=turn.run,
        )
        # A session knows the map, so its ranges end with their shards, as they do without `forward`.
        if parsed.access is Access.READ_RANGE and not frame.session:
            ranges.ScanWalk(
                self._context, relays.gateway, asked, operation, partial(self._take, operation)
            ).start()
        elif parsed.access is Access.WRITE_RANGE and message.delete.paged and not frame.session:
            ranges.DeleteWalk(
                self._context, relays.gateway, asked, operation, partial(self._take, operation)
            ).start()
        else:
            operation.request = relays.gateway.submit(asked, operation, partial(self._take, operation))

    # ---- results in ----

    def _take(self, operation: _Operation, found: Answered | HoldfastError, _: object = None) -> None:
        if isinstance(found, HoldfastError):
            self.fail(operation, found)
            return
        result = found.result
        result.sequence = operation.sequence
        if operation.of.wants_text:
            add_text(
                result, keys_only=operation.parsed is not None and operation.parsed.operation.scan.keys_only
            )
        self.succeed(operation, self.origin_of(found.answers), result.SerializeToString())

    def origin_of(self, answers: pb.Answers) -> bytes:
        """What the answers say about their shard, encoded."""
        if answers is not self._last_answers:
            fields = {field.name: value for field, value in answers.ListFields()}
            for name in ("results", "tag", "hot_keys"):
                fields.pop(name, None)
            self._last_answers, self._last_origin = answers, pb.Answers(**fields).SerializeToString()
        return self._last_origin

    def succeed(self, operation: _Operation, origin: bytes, result: bytes) -> None:
        """Ends an operation with an encoded result."""
        if len(result) > UNCHECKED_RESULT_BYTES and operation.turn and operation.turn.access in _READS:
            tenant = operation.of.frame.tenant
            if refusal := admission.refusal(self._context, tenant, len(result), 1, 0):
                self.fail(operation, refusal)
                return
        self._finish(operation, origin, result, "")

    def fail(self, operation: _Operation, problem: HoldfastError) -> None:
        """Ends an operation with an error, unless it has ended."""
        if operation.is_over or operation.result:
            return
        turn, answers = operation.turn, operation.request and operation.request.refused_in
        if (
            turn
            and turn.access not in _READS
            and operation.of.frame.session
            and retry.may_pass(problem.reason)
        ):
            turn.refuse_writes(problem.under(Outcome.REFUSED))
        self._context.traffic.failed(problem.reason)
        origin = self.origin_of(answers or pb.Answers(node=self._context.node))
        result = pb.Result(
            sequence=operation.sequence, error=messages.error_message(problem), revision=problem.revision
        )
        self._finish(operation, origin, result.SerializeToString(), problem.reason.name)

    def _finish(self, operation: _Operation, origin: bytes, result: bytes, reason: str) -> None:
        if operation.is_over:
            return
        context = self._context
        self._leave_queue(operation)
        operation.origin, operation.result = origin, result
        operation.parsed = operation.request = None
        context.hold(operation.of.frame.tenant, 0, len(result))
        for span in operation.spans:
            assert context.tracer is not None, "it has started the span"
            span.ended, span.error = context.now(), reason
            context.tracer.export(span, METHOD, {"rpc.method": METHOD})
        if not self.ready:
            self._wake()
        self.ready.append(operation)
        if operation.turn is not None:
            operation.of.order.end(operation.turn)
            operation.turn = None
            self._step_soon()

    # ---- results out ----

    def take(self) -> tuple[bytes, dict[Frame, int]]:
        """The next response, and how many operations of each frame it answers. Call `release` after it."""
        room, sending = limits.RESPONSE_FREE_BYTES, self._sending
        while self.ready and (len(self.ready[0].result) <= room or not sending):
            sending.append(self.ready.popleft())
            room -= len(sending[-1].result)
        fields: list[bytes] = []
        answered: dict[Frame, int] = {}
        for (frame, origin), operations in groupby(sending, lambda each: (each.of.frame, each.origin)):
            results = [operation.result for operation in operations]
            fields.append(short_answers.relayed_field(origin, results, frame.tag))
            answered[frame] = answered.get(frame, 0) + len(results)
        return b"".join(fields), answered

    def release(self) -> None:
        """The last response has been sent."""
        sent, self._sending = self._sending, []
        self._last_answers = None  # it has values
        for operation in sent:
            del self._unsent[operation]
            self._end(operation)

    def _end(self, operation: _Operation) -> None:
        self._context.hold(operation.of.frame.tenant, 0, -len(operation.result))
        operation.end()

    def close(self) -> None:
        """Drops everything after the client has disconnected. Writes that have started may take effect."""
        for operation in self._unsent:
            self._relays.waiting.discard(operation)
            self._end(operation)
            if operation.request is not None:
                self._relays.gateway.cancel(operation.request)
        for each in (self._unsent, self._frames, self._may_start, self.ready, self._sending):
            each.clear()


@lru_cache(maxsize=256)
def _asking_without_token(namespace: str, get: bytes) -> Asking | None:
    operation = pb.Operation(get=pb.Get.FromString(get))
    if operation.get.level == types.LEVEL_SESSION:  # nothing tells what the caller has seen
        operation.get.level = types.LEVEL_LINEARIZABLE
    return asking_of(Asked(namespace, operation), None)


class _RelayedGets(CallGets):
    """The short path for the gets of all relays. The call of a `Get` is its operation."""

    def _answer(self, _: Asking, rows: list[Get], found: Iterable[Found], __: bytes, origin: Origin) -> None:
        context = self._context
        encoded_origin = b""
        for get, value in zip(rows, found, strict=True):
            operation = _operation_of(get)
            if isinstance(origin, pb.Answers):
                encoded_origin = operation.relay.origin_of(origin)
            elif not encoded_origin:
                encoded_origin = short_answers.origin_of(context, origin)
            result = short_answers.result(b"\x08" + varint(operation.sequence), value)
            if operation.of.wants_text:
                result = _with_text(result)
            if len(result) > limits.UNARY_FREE_BYTES:
                context.unsent.hold(operation, len(result), context.now())
                operation.on_end(partial(context.unsent.release, operation))
            operation.relay.succeed(operation, encoded_origin, result)

    def _pass_on(self, get: Get) -> None:
        operation = _operation_of(get)
        operation.relay.submit(operation)

    def _fail(self, get: Get, problem: HoldfastError) -> None:
        operation = _operation_of(get)
        operation.relay.fail(operation, problem)


def _operation_of(get: Get) -> _Operation:
    assert isinstance(get.call, _Operation), "only a relay adds gets"
    return get.call


def _with_text(result: bytes) -> bytes:
    parsed = pb.Result.FromString(result)
    add_text(parsed)
    return parsed.SerializeToString()
