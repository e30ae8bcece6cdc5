"""A frame that waits in the queue of its tenant, and is decoded and started in pieces.

Invariants:
- Its operations start in their order. After a refusal only deletes and renewals start, and a delete only if
  no refused operation may name its key.
- A piece is in progress until its answers have been sent.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final, Protocol

from google.protobuf.message import DecodeError as WireError
from holdfast.errors import HoldfastError
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.cache.encoding.bounds import DecodeError
from holdfast_node.cache.encoding.operations import decode_each, decode_operations
from holdfast_node.cache.op import Op
from holdfast_node.requests import rows
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.queued import keys_of, upkeep_of
from holdfast_node.rpc.cache.frame import Frame
from holdfast_node.tenants.queue import PIECE_COST, Piece, Queue, Work
from holdfast_node.tenants.rates import Upkeep

COLUMNS_PIECES_MAX: Final = 4
"""Columns that are larger than this many pieces of a low limit are divided."""
_COLUMNS: Final = ("get_many", "put_many")
_DAMAGED: Final = pb.Operation()


class Owner(Protocol):
    """The stream of a frame."""

    def run_ops(self, frame: Frame, data: list[bytes], ops: list[Op | DecodeError]) -> None: ...
    def refuse_ops(self, frame: Frame, sequences: list[int], size_bytes: int, why: HoldfastError) -> None: ...
    def has_left_queue(self, work: QueuedFrame) -> None: ...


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
        self._data = deque(operations)  # those that have not started
        self._next: pb.Operation | None = None  # the first of them, parsed
        self._refused: list[bytes] = []
        self._taken: tuple[list[bytes], list[Op | DecodeError]] = [], []
        self._pieces: deque[tuple[Piece, int]] = deque()  # each with the number of operations after it

    def is_over(self) -> bool:
        return not self._data

    def _peek(self) -> pb.Operation:
        if self._next is None:
            try:
                self._next = pb.Operation.FromString(self._data[0])
            except WireError:
                self._next = _DAMAGED
        return self._next

    def _pop(self) -> bytes:
        self._next = None
        return self._data.popleft()

    def upkeep(self) -> Upkeep | None:
        operation = self._peek()
        kind = upkeep_of(operation)
        if kind is Upkeep.DELETE and any(operation.key in data for data in self._refused):
            return None
        return kind

    def take(self, keys_max: float, bytes_max: float) -> Sequence[Op]:
        if self.queue.rates.buckets:
            self._divide_columns(keys_max, bytes_max)
        data: list[bytes] = []
        parsed: list[pb.Operation] = []
        while self._data:
            keys_max -= keys_of(self._peek())
            bytes_max -= len(self._data[0])
            if data and (keys_max < 0 or bytes_max < 0):
                break
            parsed.append(self._peek())
            data.append(self._pop())
        units = self._context.routing.hashed_by(self._frame.namespace)
        is_damaged = any(operation is _DAMAGED for operation in parsed)
        ops = decode_each(data, units) if is_damaged else decode_operations(parsed, data, units)
        self._taken = data, ops
        return [op for op in ops if isinstance(op, Op)]

    def _divide_columns(self, keys_max: float, bytes_max: float) -> None:
        """They could use up many seconds of the limit at once."""
        operation, data = self._peek(), self._data[0]
        kind, keys = operation.WhichOneof("kind"), keys_of(operation)
        keys_max, bytes_max = COLUMNS_PIECES_MAX * keys_max, COLUMNS_PIECES_MAX * bytes_max
        if kind not in _COLUMNS or keys == 1 or (keys <= keys_max and len(data) <= bytes_max):
            return
        if not isinstance(decode_each((data,))[0], Op):
            return
        self._pop()
        if kind == "get_many":  # its client asks again for the rows that the answer lacks
            del operation.get_many.keys[max(1, int(min(keys, keys_max))) :]
            self._data.appendleft(operation.SerializeToString())
        else:
            self._data.extendleft(reversed(rows.rows_of(data)))
            self._frame.left += keys - 1

    def start(self, piece: Piece) -> None:
        (data, ops), self._taken = self._taken, ([], [])
        self._pieces.append((piece, len(self._data)))
        self._owner.run_ops(self._frame, data, ops)
        if not self._data:
            self._owner.has_left_queue(self)

    def refuse(self, problem: HoldfastError) -> int:
        sequences: list[int] = []
        size_bytes = further_rows = 0
        while self._data and len(sequences) < PIECE_COST and not (sequences and upkeep_of(self._peek())):
            operation = self._peek()
            sequences.append(operation.sequence)
            if not operation.key and operation.WhichOneof("kind") in _COLUMNS:
                further_rows += max(0, keys_of(operation) - 1)
            self._refused.append(data := self._pop())
            size_bytes += len(data)
        if self.queue is self._frame.tenant.queue:  # the answer counts columns as one operation
            self._context.count_refusal(self._frame.namespace, problem, further_rows)
        self._owner.refuse_ops(self._frame, sequences, size_bytes, problem)
        if not self._data:
            self._owner.has_left_queue(self)
        return len(sequences)

    def answered(self) -> None:
        """Ends the pieces whose answers have been sent, judging by their number."""
        while self._pieces and self._frame.left <= self._pieces[0][1]:
            self.queue.end(self._pieces.popleft()[0])

    def abandon(self) -> None:
        """The client has gone."""
        self._data.clear()
        while self._pieces:
            self.queue.end(self._pieces.popleft()[0])
