"""Operations that wait in their tenant's queue, which starts or refuses them in order and in chunks."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, Protocol, TypeVar

from holdfast.errors import HoldfastError
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.op import DELETE, TOUCH, Op
from holdfast_node.quotas.tenants.queue import CALL_COST, CHUNK_COST, KEY_COST_BYTES, Chunk, Work
from holdfast_node.quotas.tenants.rates import Upkeep

UPKEEP_COMPARES_MAX: Final = 4
REFUSAL_COST: Final = 32
"""The cost that a queue charges for one stream response with errors."""
_UPKEEP: Final = {DELETE: Upkeep.DELETE, TOUCH: Upkeep.RENEWAL}

Item = TypeVar("Item")


class Source(Protocol[Item]):
    """The interface to a source of queued operations: a frame, or calls that arrived together.

    The items of a frame are encoded operations.
    """

    def is_wanted(self, item: Item, /) -> bool:
        """Returns whether somebody still waits for the item's result."""

    def decode(self, item: Item, /) -> tuple[Op | DecodeError, int]:
        """Returns the item's operation and its size in bytes."""

    def divide(self, item: Item, keys_max: float, bytes_max: float, /) -> Sequence[Item]:
        """Splits an item that is too large for a chunk into smaller ones. Returns nothing if it fits."""

    def start_chunk(self, items: list[Item], ops: list[Op | DecodeError], chunk: Chunk, /) -> None:
        """Starts a chunk of queued operations, and ends the chunk once all have their results."""

    def refuse_chunk(self, items: list[Item], ops: list[Op | DecodeError], refusal: HoldfastError, /) -> None:
        """Answers the items with the refusal."""


class QueuedBatch[Item](Work):
    """The queued items of one source.

    They are decoded only when their turn comes, because decoding may multiply their memory.

    Attributes:
        left: The number of items that have neither started nor been refused.
    """

    def __init__(
        self, source: Source[Item], items: Sequence[Item], size_bytes: int, now: float, deadline: float
    ) -> None:
        super().__init__(len(items), size_bytes, now, deadline)
        self.left = len(items)
        self._source = source
        self._items = items
        self._taken: tuple[list[Item], list[Op | DecodeError]] = [], []

    def drop(self) -> None:
        """Forgets the items. Any that are still waiting get no response."""
        self._items, self.left = (), 0

    def is_over(self) -> bool:
        while self.left and not self._source.is_wanted(self._items[-self.left]):
            self.left -= 1
        return not self.left

    def upkeep(self) -> Upkeep | None:
        op, _ = self._source.decode(self._items[-self.left])
        return upkeep_of(op)

    def take(self, keys_max: float, bytes_max: float) -> Sequence[Op]:
        if parts := self._source.divide(self._items[-self.left], keys_max, bytes_max):
            self._items = [*parts, *self._items[len(self._items) - self.left + 1 :]]
            self.left = len(self._items)
        if self.unary is not None:
            keys_max = min(keys_max, CHUNK_COST // CALL_COST)
        items, ops = self._taken
        while self.left:
            item = self._items[-self.left]
            if not self._source.is_wanted(item):
                self.left -= 1
                continue
            op, size_bytes = self._source.decode(item)
            keys_max -= 1 if not isinstance(op, Op) or op.key else _keys_of(op)
            bytes_max -= size_bytes
            if items and (keys_max < 0 or bytes_max < 0):
                break
            self.left -= 1
            items.append(item)
            ops.append(op)
        self.calls = 1 if self.unary is None else len(items)
        return [op for op in ops if isinstance(op, Op)]

    def start(self, chunk: Chunk) -> None:
        (items, ops), self._taken = self._taken, ([], [])
        self._source.start_chunk(items, ops, chunk)

    def refuse(self, exc: HoldfastError) -> int:
        """Refuses the next items, and returns the cost of doing so.

        Unary calls are refused one at a time, so that each gets its own retry time.
        """
        items: list[Item] = []
        ops: list[Op | DecodeError] = []
        cost = 0.0
        while self.left and cost < (CHUNK_COST if self.unary is None else 1):
            item = self._items[-self.left]
            op, size_bytes = self._source.decode(item)
            if items and upkeep_of(op):
                break
            self.left -= 1
            items.append(item)
            ops.append(op)
            key_count = len(op.many.keys) if isinstance(op, Op) and op.many else 1
            cost += key_count + size_bytes / (4 * KEY_COST_BYTES)  # its bytes are only copied
        self._source.refuse_chunk(items, ops, exc)
        return REFUSAL_COST + int(cost) if self.unary is None else CALL_COST


def upkeep_of(op: Op | DecodeError) -> Upkeep | None:
    """Classifies an operation as a delete or a renewal, with which locks are released and kept.

    A small transaction qualifies too. It may have one touch, or any number of deletes, which cost no more
    than a range delete. Returns None for any other operation.
    """
    if not isinstance(op, Op):
        return None
    if (txn := op.txn) is not None:
        is_simple = txn.then and not txn.otherwise and len(txn.compares) <= UPKEEP_COMPARES_MAX
        if is_simple and (len(txn.then) == 1 or all(step.kind == DELETE for step in txn.then)):
            op = txn.then[0]
    return _UPKEEP.get(op.kind)


def _keys_of(op: Op) -> int:
    """Estimates how many keys a multi-key or range operation touches."""
    if op.many is not None:
        return len(op.many.keys)
    if op.txn is not None:
        return len(op.txn.then) + len(op.txn.otherwise)
    return op.limit or limits.DELETE_KEYS_MAX


def returned_bytes(results: Iterable[pb.Result]) -> int:
    """Returns the total size of the values, pages and transaction results, and of stored documents."""
    size = 0
    for result in results:
        if result.HasField("many"):
            size += sum(map(len, result.many.values))
        elif result.HasField("page"):
            size += result.page.ByteSize()
        elif result.HasField("changes"):
            size += result.changes.ByteSize()
        elif result.HasField("get_device"):
            size += result.get_device.ByteSize() + result.number
        elif (
            result.HasField("update_device")
            or result.HasField("sync_device")
            or result.HasField("import_device")
        ):
            size += result.ByteSize() + result.number
        elif result.HasField("txn"):
            size += returned_bytes(result.txn.results)
        else:
            size += len(result.value)
    return size
