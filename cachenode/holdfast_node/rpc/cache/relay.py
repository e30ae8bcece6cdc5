"""Serves the frames of a stream that the node forwards: all without a session, and those with `forward`.

Each operation is treated like a unary call. It waits for its turn (key_order.py). Then it goes to the
gateway, which finds the leader and retries, or to Devices, which checks a device operation and passes a write
on to the gateway. Other frames pass those of their device operations here that must be forwarded.

Invariants:
- Every operation gets one result, by its deadline. In a session, that is the deadline of its frame. Without
  one, the timeout starts again whenever an operation for which it waits succeeds. So a sender is slowed
  down, and only what waits behind something stuck runs out of time.
- A SESSION read sees the earlier writes of its stream. If its token does not cover them, it is linearizable.
- Without a session, the order of a key holds over the whole stream. In a session it holds within a frame, and
  no write passes one that the client may send again.
- A session's operations keep their bytes, so an attempt here and one at the leader are the same write.
- Operations count as in flight while they wait here, and their results until they have been sent.
- While UNSENT_BYTES_MAX of results wait for the client, no operation starts. A large result of a read that
  arrives then is dropped, and the read starts again later. So a slow client holds up only its own stream.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import groupby
from typing import Any, Final

from holdfast._shared import retry, system
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import namespace_span, position
from holdfast.token import Token
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types
from msgspec.structs import replace

from holdfast_node import limits
from holdfast_node.network.pacer import Pacer
from holdfast_node.quotas.tenants.tenants import Tenant
from holdfast_node.requests import admission, messages, responses
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.request import Request, RequestSpec, Success, for_gets
from holdfast_node.requests.write_run import VERDICTS
from holdfast_node.rpc.cache import frame_operations, ranges
from holdfast_node.rpc.cache.device_operations import DeviceOperations
from holdfast_node.rpc.cache.frame import Frame
from holdfast_node.rpc.cache.frame_operations import Parsed
from holdfast_node.rpc.cache.key_order import Access, KeyOrder, Turn
from holdfast_node.rpc.cache.own_writes import OwnWrites
from holdfast_node.rpc.text import add_text
from holdfast_node.shard.deadlines import Deadlines
from holdfast_node.shard.origin import Origin

log = logging.getLogger(__name__)

METHOD: Final = "holdfast.v1.Cache/Stream"
STEP_OPERATIONS, OPERATION_BYTES = 128, 256
"""After STEP_OPERATIONS operations, other work has its turn.

A large operation counts once more for every OPERATION_BYTES.
"""
SHARED_STEP_OPERATIONS: Final = 16
"""The operations per step while several namespaces are active.

Such a step takes about as long as a chunk of a tenant's queue.
"""
UNCHECKED_RESULT_BYTES: Final = limits.KIB
"""The size above which a read's result must fit the capacity of its stream and of the node."""
UNSENT_BYTES_MAX: Final = 4 * limits.MIB
RESULT_BYTES: Final = 512
"""The memory of an unsent result besides its content."""
ORDERED_KEYS_MAX: Final = 8192
"""The `KeyOrder.size` at which a stream without a session is no longer read."""
KEYS_AN_OPERATION: Final = 8
"""The number of keys in a transaction that count as one more operation in flight."""
PARSED_BYTES_MAX: Final = limits.KIB
"""The size above which a waiting operation is not kept in parsed form."""
AT_DEVICES_MAX: Final = 512
"""The most device operations that a stream runs at once, not counting the writes of a session.

They cost more than those of keys. Further ones wait here, where their timeout starts again with each success.
"""
_READS: Final = (Access.READ, Access.READ_RANGE)


class Relays:
    """The state that the relays of all streams share.

    Attributes:
        pacer_of: Returns the pacer that bounds a tenant's time in one pass of the event loop.
    """

    devices: DeviceOperations  # set before the node serves

    def __init__(self, context: NodeContext, gateway: Gateway, pacer_of: Callable[[Tenant], Pacer]) -> None:
        self.context = context
        self.gateway = gateway
        self.pacer_of = pacer_of
        self.waiting: Deadlines[Operation] = Deadlines(context.now, context.call_at)


class _RelayedFrame:
    """A frame in the relay, with its unread operations and the state that they share."""

    __slots__ = ("frame", "order", "unread", "wants_text")

    def __init__(
        self, frame: Frame, operations: Sequence[bytes], order: KeyOrder[Operation], *, wants_text: bool
    ) -> None:
        self.frame = frame
        self.unread: Iterator[tuple[int, bytes]] = enumerate(operations)
        self.order = order
        self.wants_text = wants_text


class Operation(Call):
    """A relayed stream operation, which the gateway treats as a call. It ends when its result has been sent.

    Attributes:
        parsed: The parsed operation, or None while a large one waits, because in parsed form it could take 35
            times the memory that is counted for it.
        request: The gateway's request, while the gateway has the operation.
        origin: Where the result came from.
        result: The encoded `Result`. It is never empty once the operation has one.
        passed: Encoded answers without results, which carry the tokens of the shards that a range has passed.
        unsent_bytes: The memory used by the result, or 0 if there is no result yet.
        expected_bytes: The size of a result that was dropped.
        weight: How many extra operations its keys count for, until it has a result.
    """

    __slots__ = (
        "data", "expected_bytes", "has_started", "is_for_device", "of", "origin", "parsed", "passed", "relay",
        "request", "result", "sequence", "turn", "unsent_bytes", "weight",
    )  # fmt: skip
    origin: Origin

    def __init__(self, relay: Relay, of: _RelayedFrame, data: bytes, at: int) -> None:
        """Wraps the encoded operation at index `at` of its frame."""
        frame = of.frame
        super().__init__(frame.caller, frame.began, frame.deadline - frame.began)
        self.is_admitted = frame.has_passed_queue
        self.relay = relay
        self.of = of
        self.data = data
        self.sequence = frame.sequence_at(at, 0)
        self.expected_bytes = self.unsent_bytes = self.weight = 0
        self.parsed: Parsed | None = None
        self.turn: Turn[Operation] | None = None
        self.request: Request | None = None
        self.has_started = self.is_for_device = False
        self.result = self.passed = b""

    @property
    def is_abandoned(self) -> bool:
        return self.is_over or self.relay.call.is_abandoned

    @property
    def is_behind(self) -> bool:
        return self.relay.call.is_behind

    def late(self) -> None:
        self.relay.expire(self)


class Relay:
    """Runs a stream's forwarded operations through the gateway or Devices, keeping each key's order."""

    def __init__(self, relays: Relays, call: Call, add_result: Callable[[Operation], None]) -> None:
        """Creates the relay for the stream of `call`.

        `add_result` queues an operation whose result can be sent.
        """
        self.call = call
        self._relays = relays
        self._context = relays.context
        self._add_result = add_result
        self._frames: deque[_RelayedFrame] = deque()  # frames with unread operations
        self._may_start: deque[Operation] = deque()
        self._order = KeyOrder(self._may_start)  # shared by frames without a session
        self._own_writes = OwnWrites()
        self._unsent: dict[Operation, None] = {}
        self._sending: list[Operation] = []
        self._is_step_due = False
        self._ready_bytes = 0
        self._at_devices: set[Operation] = set()
        self._before_devices: deque[Operation] = deque()
        self._capacity_freed_at = -math.inf  # when the client's reading, or Devices, last freed capacity
        self._expected_bytes = 0  # the expected result size of restarted reads

    @property
    def is_full(self) -> bool:
        """Whether the stream must wait before reading its next frame.

        A response is always sent after this becomes False, so the stream can wait for that.
        """
        return self._is_backed_up or self._order.size >= ORDERED_KEYS_MAX

    @property
    def _is_backed_up(self) -> bool:
        return self._ready_bytes + self._expected_bytes >= UNSENT_BYTES_MAX

    # ---- operations in ----

    def start(self, frame: Frame, operations: Sequence[bytes], *, wants_text: bool = False) -> None:
        """Accepts operations of an admitted frame, and orders them after its earlier operations."""
        self._count(frame, len(operations))
        if frame.order is None:
            frame.order = KeyOrder(self._may_start) if frame.session else self._order
        self._frames.append(_RelayedFrame(frame, operations, frame.order, wants_text=wants_text))
        if self._is_step_due:
            return
        if (pacer := self._relays.pacer_of(frame.tenant)).has_time:
            began = system.monotonic()
            self._step()
            pacer.spend(system.monotonic() - began)
        else:
            self._step_soon()

    def _count(self, frame: Frame, operations: int) -> None:
        frame.working += operations
        self._context.hold(frame.tenant, operations, 0)

    def _step(self) -> None:
        self._is_step_due = True
        budget = SHARED_STEP_OPERATIONS if self._context.tenants.is_shared else STEP_OPERATIONS
        while budget > 0:
            if self._may_start and not self._is_backed_up:
                operation = self._may_start.popleft()
                budget -= 1 + len(operation.data) // OPERATION_BYTES
                self._guarded(self._start, operation)
            elif not self._frames:
                break
            elif (unread := next(self._frames[0].unread, None)) is None:
                self._frames.popleft()
            else:
                at, data = unread
                budget -= 1 + len(data) // OPERATION_BYTES
                self._guarded(self._read, Operation(self, self._frames[0], data, at))
        self._is_step_due = False
        self._step_soon()

    def _step_soon(self) -> None:
        if not self._is_step_due and (self._frames or (self._may_start and not self._is_backed_up)):
            self._is_step_due = True
            of = self._may_start[0].of if self._may_start else self._frames[0]
            self._relays.pacer_of(of.frame.tenant).defer(self._step)

    def _guarded(self, action: Callable[[Operation], None], operation: Operation) -> None:
        try:
            action(operation)
        except HoldfastError as exc:
            self._fail(operation, exc.with_traceback(None))
        except Exception:  # no timer would end the operation
            log.exception("relay.failed")
            message = "an operation failed inside the node; its log has the stack: please report it"
            self._fail(operation, error(Reason.INTERNAL, message, outcome=Outcome.UNKNOWN))

    def _read(self, operation: Operation) -> None:
        of, frame = operation.of, operation.of.frame
        self._unsent[operation] = None
        message = frame_operations.parse_operation(operation.data)
        operation.sequence = message.sequence or operation.sequence
        if frame.spans:  # the node's own sampling does not know the position
            spans = frame.spans.pop(operation.sequence, []) or frame.spans.pop(message.sequence, [])
            operation.spans = tuple(spans)
        parsed = operation.parsed = _parsed(message, frame)
        operation.is_for_device = parsed.is_for_device
        if weight := len(parsed.keys) // KEYS_AN_OPERATION:
            if refusal := admission.refusal(self._context, frame.tenant, 0, weight, 0):
                if frame.session:
                    of.order.refuse_all_writes(refusal)
                raise refusal
            operation.weight = weight
            self._count(frame, weight)
        keys = [(frame.namespace, key) for key in parsed.keys]
        operation.turn = of.order.add(operation, parsed.access, keys)
        if operation.turn.blockers:
            self._wait(operation)
        elif self._is_backed_up:
            self._may_start.append(operation)
            self._wait(operation)
        else:  # `_step` has started the earlier operations of its turn
            self._start(operation)

    def _wait(self, operation: Operation) -> None:
        if len(operation.data) > PARSED_BYTES_MAX:
            operation.parsed = None
        self._relays.waiting.add(operation)

    def expire(self, operation: Operation) -> None:
        """Fails a waiting operation at its deadline, unless earlier operations' progress extends it."""
        self._restart_timeout(operation)
        if operation.deadline > self._context.now():
            self._relays.waiting.add(operation)
            return
        if self._is_backed_up:
            cause = "the client to read earlier results"
        elif operation.turn is not None and operation.turn.blockers:
            cause = "earlier ones of its key"
        else:
            cause = "its turn on this node"
        message = f"the deadline has passed while the operation waited for {cause}"
        self._fail(operation, error(Reason.DEADLINE, message))

    def _restart_timeout(self, operation: Operation) -> None:
        """Counts the timeout from the latest progress of earlier operations, or of the whole stream."""
        turn = operation.turn
        if operation.of.frame.session or turn is None:
            return
        moved_at = max(turn.progress.latest(), self._capacity_freed_at)
        if moved_at > operation.began:
            operation.deadline += moved_at - operation.began
            operation.began = operation.waits_since = moved_at

    def _start(self, operation: Operation) -> None:
        """Starts an operation that no longer has to wait for earlier operations on its keys."""
        if operation.result:
            return
        frame, turn = operation.of.frame, operation.turn
        assert turn is not None, "it has been read"
        needs_slot = operation.is_for_device and (not frame.session or turn.access is Access.READ)
        if needs_slot and operation not in self._at_devices:
            if len(self._at_devices) >= AT_DEVICES_MAX:
                self._before_devices.append(operation)
                self._wait(operation)
                return
            self._at_devices.add(operation)
        self._leave_queue(operation)
        self._restart_timeout(operation)
        if self._context.now() >= operation.deadline:
            raise error(Reason.DEADLINE, "the deadline has passed before the operation was started")
        if frame.session and turn.access not in _READS and (refusal := operation.of.order.refusal_of(turn)):
            raise refusal
        if operation.parsed is None:
            operation.parsed = _parsed(frame_operations.parse_operation(operation.data), frame)
        if turn.access in _READS and frame.token:
            operation.parsed = self._seeing_own_writes(operation.parsed, frame)
        self._submit(operation)

    def _seeing_own_writes(self, parsed: Parsed, frame: Frame) -> Parsed:
        """Makes a SESSION read linearizable if its token could let it miss a write of this stream."""
        message, namespace = parsed.operation, frame.namespace
        read: Any = getattr(message, message.WhichOneof("kind") or "")
        if read.level != types.LEVEL_SESSION:
            return parsed
        if parsed.access is Access.READ:
            units = self._context.routing.hashed_by(namespace)
            (key,) = parsed.keys
            start = position(namespace, key if units is None else units.placed(key))
            end = start + b"\0"
        else:
            start, end = namespace_span(namespace)
        token = frame.decoded_token(self._context)
        if not isinstance(token, Token):
            return parsed  # the gateway reports a bad token
        if not frame.is_relayed and self._own_writes.are_covered_by(token, start, end):
            return parsed
        read.level = types.LEVEL_LINEARIZABLE
        return replace(parsed, is_changed=True)

    def _leave_queue(self, operation: Operation) -> None:
        """Stops counting the operation as waiting, because the gateway counts it from here on."""
        if not operation.has_started:
            operation.has_started = True
            self._count(operation.of.frame, -1)
            self._relays.waiting.discard(operation)
            self._expected_bytes += operation.expected_bytes

    def _start_again_later(self, operation: Operation, size_bytes: int) -> None:
        """Requeues a read whose result the stream has no capacity for. The read keeps its turn."""
        self._expected_bytes -= operation.expected_bytes
        operation.has_started, operation.expected_bytes = False, size_bytes
        operation.request, operation.passed = None, b""
        operation.parsed = None  # a scan has changed it on its way
        self._count(operation.of.frame, 1)
        self._may_start.appendleft(operation)
        self._wait(operation)

    def _submit(self, operation: Operation) -> None:
        frame, parsed, turn = operation.of.frame, operation.parsed, operation.turn
        assert parsed is not None, "it has started"
        assert turn is not None, "it has started"
        message, relays = parsed.operation, self._relays
        if parsed.is_for_device:
            relays.devices.start(message, frame, operation, partial(self._handle_device_result, operation))
            return
        done, token = partial(self._handle_result, operation), b""
        if frame.token and types.LEVEL_SESSION in (message.get.level, message.scan.level):
            messages.check_token_size(token := frame.token)
        if parsed.access is Access.READ:
            if message.not_after_ms:
                raise messages.invalid("not_after_ms", "is for writes only")
            request = for_gets(frame.namespace, message.get, token, is_item=True)
            operation.request = relays.gateway.submit(request, operation, done, message.key)
            return
        request = RequestSpec(
            frame.namespace,
            message,
            frame.session,
            token=token,
            answered_below=frame.answered_below if frame.session else 0,
            is_item=True,
            encoded=operation.data if frame.session and not parsed.is_changed else b"",
            run=turn.run,
        )
        # A session knows the map, so its ranges end with their shards, as they do without `forward`.
        if parsed.access is Access.READ_RANGE and not frame.session:
            ranges.ScanWalk(self._context, relays.gateway, request, operation, done).start()
        elif parsed.access is Access.WRITE_RANGE and message.delete.paged and not frame.session:
            ranges.DeleteWalk(self._context, relays.gateway, request, operation, done).start()
        else:
            operation.request = relays.gateway.submit(request, operation, done)

    # ---- results in ----

    def _handle_device_result(
        self, operation: Operation, outcome: pb.Result | HoldfastError, origin: Origin | None
    ) -> None:
        origin = origin or Origin(self._context.node)
        if isinstance(outcome, HoldfastError):
            self._fail(operation, outcome, origin)
        else:
            self._handle_result(operation, Success(origin, outcome))

    def _handle_result(
        self, operation: Operation, outcome: Success | HoldfastError, earlier: Sequence[Origin] = ()
    ) -> None:
        if operation.is_over:  # nothing cancels the walk of a range
            return
        if isinstance(outcome, HoldfastError):
            self._fail(operation, outcome)
            return
        if operation.turn is not None and operation.turn.access not in _READS:
            for origin in (*earlier, outcome.origin):
                self._own_writes.add(origin.token_entry)
        if operation.of.wants_text:
            result = outcome.result
            add_text(
                result, keys_only=operation.parsed is not None and operation.parsed.operation.scan.keys_only
            )
            outcome = Success(outcome.origin, result)
        for origin in earlier:
            operation.passed += responses.answers_field(origin, (), operation.of.frame.tag)
        self._succeed(operation, outcome.origin, outcome.encoded(operation.sequence))

    def _succeed(self, operation: Operation, origin: Origin, result: bytes) -> None:
        """Ends an operation with an encoded result."""
        if len(result) > UNCHECKED_RESULT_BYTES and operation.turn and operation.turn.access in _READS:
            if self._ready_bytes >= UNSENT_BYTES_MAX:
                self._start_again_later(operation, len(result))
                return
            tenant = operation.of.frame.tenant
            if refusal := admission.refusal(self._context, tenant, len(result), 1, 0):
                self._fail(operation, refusal)
                return
        self._record_progress(operation)
        self._finish(operation, origin, result, "")

    def _record_progress(self, operation: Operation) -> None:
        if operation.turn is not None:
            now = self._time_of_progress()
            operation.turn.progress.record(now)
            if operation.is_for_device and self._before_devices:
                self._capacity_freed_at = now

    def _time_of_progress(self) -> float:
        """Expires overdue operations and returns the current time.

        They must expire first, or progress after a pause would revive them.
        """
        self._relays.waiting.expire_now()
        return self._context.now()

    def _fail(self, operation: Operation, exc: HoldfastError, origin: Origin | None = None) -> None:
        """Ends an operation with an error, unless it has ended."""
        if operation.is_over or operation.result:
            return
        if exc.reason in VERDICTS:
            self._record_progress(operation)
        turn, request = operation.turn, operation.request
        if (
            turn
            and turn.access not in _READS
            and operation.of.frame.session
            and retry.is_transient(exc.reason)
        ):
            operation.of.order.refuse_writes(turn, exc.under(Outcome.REFUSED))
        self._context.traffic.failed(exc.reason)
        origin = origin or (request.refused_by if request else None) or Origin(self._context.node)
        result = pb.Result(
            sequence=operation.sequence, error=messages.error_message(exc), revision=exc.revision
        )
        self._finish(operation, origin, result.SerializeToString(), exc.reason.name)

    def _finish(self, operation: Operation, origin: Origin, result: bytes, reason: str) -> None:
        context = self._context
        self._leave_queue(operation)
        operation.origin, operation.result = origin, result
        operation.parsed = operation.request = None
        operation.data = b""
        if operation.weight:
            self._count(operation.of.frame, -operation.weight)
        size_bytes = operation.unsent_bytes = RESULT_BYTES + len(result) + len(operation.passed)
        self._expected_bytes -= operation.expected_bytes
        self._ready_bytes += size_bytes
        context.hold(operation.of.frame.tenant, 0, size_bytes)
        for span in operation.spans:
            assert context.tracer is not None, "it has started the span"
            span.ended, span.error = context.now(), reason
            context.tracer.export(span, METHOD, {"rpc.method": METHOD})
        self._add_result(operation)
        if operation in self._at_devices:
            self._pass_on_slot(operation)
        if operation.turn is not None:
            operation.of.order.end(operation, operation.turn)
            operation.turn = None
            if self._may_start:
                self._step_soon()

    def _pass_on_slot(self, ended: Operation) -> None:
        """Gives the concurrency slot of a finished device operation to the next waiting one."""
        self._at_devices.remove(ended)
        while self._before_devices:
            if not (following := self._before_devices.popleft()).result:
                self._at_devices.add(following)
                self._may_start.append(following)
                return

    # ---- results out ----

    def encode(self, operations: list[Operation]) -> tuple[list[bytes], dict[Frame, int]]:
        """Encodes the operations' results as response fields, and counts the results for each frame."""
        if self._is_backed_up:
            self._capacity_freed_at = self._time_of_progress()
        self._sending = operations
        self._ready_bytes -= sum([operation.unsent_bytes for operation in operations])
        self._step_soon()
        fields = [operation.passed for operation in operations if operation.passed]
        answered: dict[Frame, int] = {}
        for (frame, origin), alike in groupby(operations, lambda each: (each.of.frame, each.origin)):
            results = [operation.result for operation in alike]
            fields.append(responses.answers_field(origin, results, frame.tag))
            answered[frame] = answered.get(frame, 0) + len(results)
        return fields, answered

    def release(self) -> None:
        """Ends the operations of the last response, once it has been sent."""
        sent, self._sending = self._sending, []
        for operation in sent:
            del self._unsent[operation]
            self._end(operation)

    def _end(self, operation: Operation) -> None:
        self._context.hold(operation.of.frame.tenant, 0, -operation.unsent_bytes)
        operation.end()

    def close(self) -> None:
        """Drops all relayed operations after the client has disconnected.

        Writes that have started may take effect.
        """
        for operation in self._unsent:
            self._relays.waiting.discard(operation)
            self._end(operation)
            if operation.request is not None:
                self._relays.gateway.cancel(operation.request)
        for each in (
            self._unsent,
            self._frames,
            self._may_start,
            self._sending,
            self._at_devices,
            self._before_devices,
        ):
            each.clear()


def _parsed(message: pb.Operation, frame: Frame) -> Parsed:
    return frame_operations.parsed(message, has_session=bool(frame.session))
