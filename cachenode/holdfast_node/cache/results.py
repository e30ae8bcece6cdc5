"""The results of the state machine: one small record for each operation.

Invariants:
- A result contains no index, node or sequence. The shard adds them.
- Results are immutable and shared: the session table keeps the same one that was returned.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from holdfast.keys import KeyRange
from holdfast.types import Item
from msgspec import Struct


class Page(NamedTuple):
    """A page of a scan. With `keys_only`, its values are b''.

    Attributes:
        next: The start of the next page, or empty after the last page.
        device_tally: The tally of a device search.
        examined_bytes: The bytes that a search has examined. They count as if they were returned, so that a
            response holds only a few searches.
        is_count: Whether the search requested only the tally.
    """

    items: tuple[Item, ...]
    next: bytes
    device_tally: bytes = b""
    examined_bytes: int = 0
    is_count: bool = False


ANY_NUMBER, SAME_NUMBER, NO_ROW = range(3)
"""The values of `Marks.premise`: what a queued write assumes about its database row."""


class QueuedChange(NamedTuple):
    """A change in a queue, like holdfast.v1.Change.

    `marks` holds the first six fields of `Marks` in queues/marks.py.
    """

    kind: int
    key: bytes
    value: bytes | None
    revision: int
    ttl_ms: int = 0
    copied: bool = False
    refusal: str = ""
    marks: tuple[int, int, int, bool, int, int] | None = None


class QueueStats(NamedTuple):
    """The stats of a consumer's queue in one or more shards, like holdfast.v1.QueueFigures."""

    consumer: int
    keys: int = 0
    bytes: int = 0
    refused: int = 0
    oldest_ms: int = 0
    fullness: float = 0.0
    uncopied_keys: int = 0
    copying_shards: int = 0

    def plus(self, other: QueueStats) -> QueueStats:
        """Returns the combined stats of both sets of shards."""
        return QueueStats(
            self.consumer,
            self.keys + other.keys,
            self.bytes + other.bytes,
            self.refused + other.refused,
            max(self.oldest_ms, other.oldest_ms),
            max(self.fullness, other.fullness),
            self.uncopied_keys + other.uncopied_keys,
            self.copying_shards + other.copying_shards,
        )


class ChangePage(NamedTuple):
    """The page of changes that a Take returns, like holdfast.v1.ChangePage."""

    changes: tuple[QueuedChange, ...]
    span: KeyRange
    revision: int
    is_copy: bool
    middle: bytes = b""


class TxnOutcome(NamedTuple):
    """Whether the compares held, and one result for each step that was executed."""

    succeeded: bool
    results: tuple[OpResult, ...]


class ManyResults(NamedTuple):
    """The results of a GetMany or PutMany as columns, like holdfast.v1.ManyResults."""

    revisions: Sequence[int]
    values: Sequence[bytes] = ()
    ttls: Sequence[int] = ()
    errors: Sequence[OpResult] = ()


class OpResult(Struct, frozen=True, gc=False):
    """The result of one operation.

    Attributes:
        error: The holdfast.errors.Reason, or 0 on success. Every error means that nothing has changed, except
            PREVIOUS_NOT_KEPT, which means that the write took effect when it was first sent.
        revision: The same as holdfast.v1.Result.revision. With CONDITION_FAILED, it is the key's current
            revision.
        value: The value of a Get, or the previous value with return_previous, or None if there is none.
        number: The sum of an Increment.
        ttl_ms: The remaining TTL that a Get found, or 0 if the key does not expire.
        deleted: The number of keys that a Delete removed, or of changes that a Confirm handled.
        more: Whether a paged delete may have more keys to remove.
        page: The page of a Scan.
        txn: The outcome of a Txn.
        message: A human-readable explanation of `error`.
        field: The dotted path of the field at fault, for INVALID and for failed steps.
        retry_after_ms: How long to wait before retrying, or 0 if the error suggests no delay.
        next: The start of the next page, if `more` is set and the start is known.
        changes: The page of a Take.
        many: The results of a GetMany or PutMany.
    """

    error: int = 0
    revision: int = 0
    value: bytes | None = None
    number: int = 0
    ttl_ms: int = 0
    deleted: int = 0
    more: bool = False
    page: Page | None = None
    txn: TxnOutcome | None = None
    message: str = ""
    field: str = ""
    retry_after_ms: int = 0
    next: bytes = b""
    changes: ChangePage | None = None
    many: ManyResults | None = None


RESULT_BYTES: Final = 24
"""The approximate size of a result in a response, excluding its value."""


def size_of(result: OpResult) -> int:
    """Returns the approximate size of the result in a response."""
    size = RESULT_BYTES + len(result.value or b"") + len(result.message)
    if (page := result.page) is not None:
        items = sum([RESULT_BYTES + len(item.key) + len(item.value) for item in page.items])
        size += max(page.examined_bytes, items)
    elif (many := result.many) is not None:
        size += (
            RESULT_BYTES * len(many.revisions) + sum(map(len, many.values)) + sum(map(size_of, many.errors))
        )
    elif result.txn is not None:
        size += sum(map(size_of, result.txn.results))
    elif result.changes is not None:
        for change in result.changes.changes:
            size += RESULT_BYTES + len(change.key) + len(change.value or b"") + len(change.refusal)
    return size
