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
    """A page of a scan. next: the start of the next page, empty after the last. keys_only: values are b''.

    A search for devices adds its tally. The bytes that it has examined count as if they were returned, so
    that a response holds only a few searches. is_count: the search has asked only for the tally.
    """

    items: tuple[Item, ...]
    next: bytes
    device_tally: bytes = b""
    examined_bytes: int = 0
    is_count: bool = False


ANY_NUMBER, SAME_NUMBER, NO_ROW = range(3)
"""A premise: what the writes from `counted_at` on need to find in the database."""


class QueuedChange(NamedTuple):
    """As holdfast.v1.Change. marks: the first six fields of `Marks` in queues/marks.py."""

    kind: int
    key: bytes
    value: bytes | None
    revision: int
    ttl_ms: int = 0
    copied: bool = False
    refusal: str = ""
    marks: tuple[int, int, int, bool, int, int] | None = None


class QueueFigures(NamedTuple):
    """As holdfast.v1.QueueFigures, of one shard or of several."""

    consumer: int
    keys: int = 0
    bytes: int = 0
    refused: int = 0
    oldest_ms: int = 0
    fullness: float = 0.0
    uncopied_keys: int = 0
    copying_shards: int = 0

    def plus(self, other: QueueFigures) -> QueueFigures:
        """The statistics of the shards of both."""
        return QueueFigures(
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
    """As holdfast.v1.ChangePage."""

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
    """As holdfast.v1.ManyResults."""

    revisions: Sequence[int]
    values: Sequence[bytes] = ()
    ttls: Sequence[int] = ()
    errors: Sequence[OpResult] = ()


class OpResult(Struct, frozen=True, gc=False):
    """The result of one operation.

    Attributes:
        error: 0, or the holdfast.errors.Reason. Every error means that nothing has changed, except
            PREVIOUS_NOT_KEPT: then the write took effect when it was sent first.
        revision: as holdfast.v1.Result.revision; with CONDITION_FAILED the key's present revision.
        value: Get: the value. With return_previous: the previous value. None: there is none.
        number: Increment: the sum.
        ttl_ms: Get: remaining time to live, 0 = does not expire.
        deleted: Delete: keys deleted.
        more: paged delete: there may be more keys.
        page: Scan.
        txn: Txn.
        message: explains `error` to a person.
        field: INVALID and failed steps: the field at fault, dotted.
        retry_after_ms: BUSY: when to retry.
        next: with `more`, if known: the start of the next page.
        changes: Take.
        many: GetMany and PutMany.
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
"""About what a result takes in a response besides its value."""


def size_of(result: OpResult) -> int:
    """About how many bytes the result takes in a response."""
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
