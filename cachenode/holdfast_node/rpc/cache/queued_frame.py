"""A frame that waits in the queue of its tenant, and is decoded and started in pieces.

Invariants:
- Its operations start in their order. After a refusal by the queue only deletes and renewals start.
- A write is refused if an earlier write to one of its keys has failed, here or in its shard. Otherwise the
  retry of that one would undo it.
- Operations beyond FRAME_OPERATIONS_MAX rows are refused.
- A piece is in progress until its answers have been sent.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from google.protobuf.message import DecodeError as WireError
from holdfast._shared import retry
from holdfast.errors import HoldfastError
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.encoding.operations import decode_each, decode_operations
from holdfast_node.cache.op import Op, row_count
from holdfast_node.quotas.tenants.queue import KEY_COST_BYTES, PIECE_COST, Piece, Queue, Work
from holdfast_node.quotas.tenants.rates import Upkeep
from holdfast_node.quotas.tenants.tenants import Tenant
from holdfast_node.requests import executor, messages
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Batch, Reply
from holdfast_node.requests.field_count import parse
from holdfast_node.requests.queued import keys_of, upkeep_of
from holdfast_node.rpc import convert
from holdfast_node.v1 import frame_pb2 as private

COLUMNS_PIECES_MAX: Final = 4
"""Columns that are larger than this many pieces of a low limit are divided."""
REFUSAL_COST: Final = 32
"""Of one answer with errors, as a queue counts costs."""
PARSED_BYTES_MAX: Final = limits.KIB
"""A larger operation is not kept parsed while its frame waits."""
_COLUMNS: Final = ("get_many", "put_many")
_DAMAGED: Final = pb.Operation()


class Frame(Batch):
    """A frame with unanswered operations.

    Attributes:
        position: how many operations its stream has had before it.
        left: operations whose results have not been sent.
        working: operations that have no result yet, each row of columns counted as one.
        pays_for_bytes: its answers count against a limit of its tenant.
        access_table, started_at, ready_at: of its gets on the short path: the permissions by which they were
            checked, when they started, and when the latest had their proof.
    """

    __slots__ = (
        "access_table", "left", "pays_for_bytes", "position", "ready_at", "size_bytes", "started_at",
        "tenant", "working",
    )  # fmt: skip
    started_at: float
    ready_at: float

    def __init__(
        self,
        raw: private.RawStreamRequest,
        tenant: Tenant,
        caller: Caller,
        session: bytes,
        reply: Callable[[Reply], None],
        now: float,
        position: int,
    ) -> None:
        super().__init__(
            caller,
            raw.namespace or DEFAULT_NAMESPACE,
            session and (raw.session or session),
            reply,
            began=now,
            deadline=now + (raw.timeout_ms or limits.TIMEOUT_MS_DEFAULT) / 1000,
            token=raw.token,
            answered_below=raw.answered_below,
            tag=raw.tag,
        )
        self.tenant = tenant
        self.position = position
        self.size_bytes = self.left = self.working = 0
        self.pays_for_bytes = False
        self.access_table: object = None

    def sequence_at(self, at: int, given: int) -> int:
        """The sequence for the result of its operation with this index. Only a session must give one."""
        return given if given or self.session else self.position + at + 1


def note_reply(context: NodeContext, reply: Reply, now: float) -> None:
    """Once all of a reply to a frame is encoded: ends its spans, and lists it if it was slow."""
    if reply.at < len(reply.ops):
        return
    frame, trace_id = reply.batch, 0
    if frame.spans and context.tracer is not None:
        for at, op in enumerate(reply.ops):
            for span in frame.spans.pop(op.sequence, ()):
                context.tracer.end(span, reply.timed(now, at))
                trace_id = span.trace_id
    if context.slow.admits(frame.namespace, frame.began, now):
        context.slow.add(reply.timed(now)._replace(trace_id=trace_id))


class Owner(Protocol):
    """The stream of a frame."""

    def run_ops(self, frame: Frame, data: list[bytes], ops: list[Op | DecodeError]) -> None: ...
    def refuse_ops(self, frame: Frame, sequences: list[int], size_bytes: int, why: HoldfastError) -> None: ...
    def has_left_queue(self, work: QueuedFrame) -> None: ...


class _FailedWrites:
    """The writes of a frame that its client may send again. A range counts as all keys."""

    def __init__(self) -> None:
        self.latest: HoldfastError | None = None
        self._by_key: dict[bytes, HoldfastError] = {}
        self._has_range = False

    def add(self, op: Op, problem: HoldfastError) -> None:
        if op.kind and not op.level:  # no kind: it was refused without being decoded
            self.latest = problem.under(Outcome.REFUSED)
            self._by_key.update(dict.fromkeys(op.keys(), self.latest))
            self._has_range |= op.range is not None

    def before(self, op: Op) -> HoldfastError | None:
        """The failure of a write that this operation must not overtake."""
        if op.level:
            return None
        found = next((self._by_key[key] for key in op.keys() if key in self._by_key), None)  # noqa: SIM118
        return found or (self.latest if self._has_range or op.range is not None else None)


class QueuedFrame(Work):
    """See the module docstring."""

    def __init__(
        self, context: NodeContext, owner: Owner, queue: Queue, frame: Frame, operations: Sequence[bytes]
    ) -> None:
        super().__init__(len(operations), frame.size_bytes, frame.began, frame.deadline)
        self.queue = queue
        self._context = context
        self._owner = owner
        self._frame = frame
        # Operations are copied out of the frame one by one: all at once can take several ms.
        self._operations = operations
        self._left = len(operations)  # those that have not started
        self._front: deque[bytes] = deque()  # the first of them, as far as they have been copied
        self._next: pb.Operation | None = None  # the very first, parsed
        self._rows = 0  # of those that have started
        self._refused: list[bytes] = []  # by the queue; decoded only if another operation starts after them
        self._failed = _FailedWrites()
        self._taken: tuple[list[bytes], list[Op | DecodeError]] = [], []
        self._pieces: deque[tuple[Piece, int]] = deque()  # each with the number of operations after it

    def is_over(self) -> bool:
        return not self._left

    def _peek(self) -> pb.Operation:
        if self._next is None:
            if not self._front:
                self._front.append(self._operations[-self._left])
            try:
                self._next = parse(pb.Operation, self._front[0])
            except WireError:
                self._next = _DAMAGED
        return self._next

    def _unpeek(self) -> None:
        """Before the frame waits. Parsed, an operation can take 35 times the memory that it counts for."""
        if self._next is not None and len(self._front[0]) > PARSED_BYTES_MAX:
            self._next = None

    def _pop(self) -> bytes:
        """Call `_peek` first."""
        self._next = None
        self._left -= 1
        return self._front.popleft()

    def _put_back(self, data: list[bytes]) -> None:
        self._front.extendleft(reversed(data))
        self._left += len(data)

    def upkeep(self) -> Upkeep | None:
        upkeep = upkeep_of(self._peek())
        self._unpeek()
        return upkeep

    def take(self, keys_max: float, bytes_max: float) -> Sequence[Op]:
        if self.queue.rates.buckets:
            self._divide_columns(keys_max, bytes_max)
        bytes_max = min(bytes_max, limits.UNCOUNTED_FIELDS_BYTES)  # they are all parsed at the same time
        data: list[bytes] = []
        parsed: list[pb.Operation] = []
        while self._left:
            keys_max -= keys_of(operation := self._peek())
            bytes_max -= len(self._front[0])
            if data and (keys_max < 0 or bytes_max < 0):
                break
            parsed.append(operation)
            data.append(self._pop())
        self._unpeek()
        units = self._context.routing.hashed_by(self._frame.namespace)
        is_damaged = any(operation is _DAMAGED for operation in parsed)
        ops = decode_each(data, units) if is_damaged else decode_operations(parsed, data, units)
        valid = [op for op in ops if isinstance(op, Op)]
        self._taken = data, ops
        self._rows += row_count(valid) + len(ops) - len(valid)
        return valid

    def _divide_columns(self, keys_max: float, bytes_max: float) -> None:
        """They could use up many seconds of the limit at once."""
        operation, data = self._peek(), self._front[0]
        kind, keys = operation.WhichOneof("kind"), keys_of(operation)
        keys_max, bytes_max = COLUMNS_PIECES_MAX * keys_max, COLUMNS_PIECES_MAX * bytes_max
        if kind not in _COLUMNS or keys == 1 or (keys <= keys_max and len(data) <= bytes_max):
            return
        if not isinstance(decode_each((data,))[0], Op):
            return
        self._pop()
        if kind == "get_many":  # its client asks again for the rows that the answer lacks
            del operation.get_many.keys[max(1, int(min(keys, keys_max))) :]
            self._put_back([operation.SerializeToString()])
        else:
            self._put_back(executor.rows_of(data))
            self._frame.left += keys - 1

    def start(self, piece: Piece) -> None:
        (data, ops), self._taken = self._taken, ([], [])
        self._pieces.append((piece, self._left))
        if self._rows > limits.FRAME_OPERATIONS_MAX:
            self._frame.refuse_sequences(messages.sequences_of(data), convert.too_many_operations(self._rows))
        else:
            if self._refused or self._failed.latest:
                data, ops = self._refuse_overtaking(data, ops)
            self._owner.run_ops(self._frame, data, ops)
        self._leave_if_over()

    def _refuse_overtaking(
        self, data: list[bytes], ops: list[Op | DecodeError]
    ) -> tuple[list[bytes], list[Op | DecodeError]]:
        """Refuses the writes that follow a failed one. Returns the other operations."""
        refused, self._refused = self._refused, []
        for op in decode_each(refused, self._context.routing.hashed_by(self._frame.namespace)):
            if isinstance(op, Op) and self.refusal is not None:
                self._failed.add(op, self.refusal)
        others = []
        for at, op in enumerate(ops):
            if isinstance(op, Op) and (problem := self._failed.before(op)):
                self._failed.add(op, problem)
                self._frame.refuse_sequences((op.sequence,), problem)
            else:
                others.append(at)
        return [data[at] for at in others], [ops[at] for at in others]

    def note(self, reply: Reply) -> None:
        """Learns which writes have failed, if operations are still to start."""
        outcome = reply.outcome
        if self._left and isinstance(outcome, HoldfastError | list):
            outcomes = outcome if isinstance(outcome, list) else [outcome] * len(reply.ops)
            for op, found in zip(reply.ops, outcomes, strict=True):
                if isinstance(found, HoldfastError) and retry.may_pass(found.reason):
                    self._failed.add(op, found)

    def refuse(self, problem: HoldfastError) -> int:
        sequences: list[int] = []
        size_bytes = further_rows = cost = 0
        while self._left and cost < PIECE_COST and not (sequences and self.upkeep()):
            operation = self._peek()
            sequences.append(operation.sequence)
            if not operation.key and operation.WhichOneof("kind") in _COLUMNS:
                further_rows += max(0, keys_of(operation) - 1)
            self._refused.append(data := self._pop())
            size_bytes += len(data)
            cost = len(sequences) + size_bytes // (4 * KEY_COST_BYTES)  # its bytes are only copied
        if self.queue is self._frame.tenant.queue:  # the answer counts columns as one operation
            self._context.count_refusal(self._frame.namespace, problem, further_rows)
        self._owner.refuse_ops(self._frame, sequences, size_bytes, problem)
        self._leave_if_over()
        return REFUSAL_COST + cost

    def _leave_if_over(self) -> None:
        if not self._left:
            self._operations, self._refused = (), []
            self._owner.has_left_queue(self)

    def answered(self) -> None:
        """Ends the pieces whose answers have been sent, judging by their number."""
        while self._pieces and self._frame.left <= self._pieces[0][1]:
            self.queue.end(self._pieces.popleft()[0])

    def abandon(self) -> None:
        """The client has gone."""
        self._operations, self._left = (), 0
        while self._pieces:
            self.queue.end(self._pieces.popleft()[0])
