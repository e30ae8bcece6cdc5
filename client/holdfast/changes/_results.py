"""The result types of `client.changes`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from holdfast.keys import KeyRange
from holdfast.types import EventKind
from holdfast.v1 import changes_pb2, placement_pb2, types_pb2

PAGE_CHANGES_MAX: Final = 4000
Refusals = Mapping[bytes, str]
"""The keys of a page that could not be applied, each with the reason."""

_KINDS: Final = {int(kind): kind for kind in EventKind}
_new = tuple.__new__  # three times as fast as the constructor


class Backlog(NamedTuple):
    """Statistics on the changes queued for a consumer. They may be a few seconds old.

    All fields are None while the statistics are unavailable. That happens when a shard or the placement group
    has no leader, or when the user has no permission to monitor, consume or read the whole namespace.

    Attributes:
        keys: The number of changes that are neither confirmed nor refused.
        bytes: The size of all queued changes, including refused ones.
        refused: The number of changes that were set aside.
        oldest_ms: An upper bound on how long the changes counted in `keys` have waited.
        fullness: How full the fullest shard's queue is, from 0 to 1.
        uncopied_keys: The number of keys, with any prefix, that the initial copy has not reached.
        copying_shards: The number of shards whose initial copy has not finished.
    """

    keys: int | None = 0
    bytes: int | None = 0
    refused: int | None = 0
    oldest_ms: int | None = 0
    fullness: float | None = 0.0
    uncopied_keys: int | None = 0
    copying_shards: int | None = 0

    @property
    def unconfirmed(self) -> int | None:
        """The sum of `keys` and `refused`, or None if they are unknown."""
        return None if self.keys is None or self.refused is None else self.keys + self.refused


class Consumer(NamedTuple):
    """A named reader for which a namespace queues changes. `ChangeQueues.create` describes the settings.

    Attributes:
        id: A unique id. A consumer that is dropped and created again gets a new one.
        incarnation: The cluster's incarnation. It changes after a recovery, which may lose changes.
        backlog: Statistics on the consumer's queue. Only `ChangeQueues.list` fills them in.
    """

    name: str
    id: int = 0
    incarnation: int = 0
    prefix: bytes = b""
    stores: bool = False
    copies: bool = False
    bytes_max: int = 0
    starts_over: bool = False
    copy_number: int = 0
    backlog: Backlog = Backlog()


class Change(NamedTuple):
    """The latest change to a key.

    Attributes:
        kind: One of `PUT`, `DELETED`, `EXPIRED` and `EVICTED`. A storing consumer (`stores=True`) receives
            only the first two.
        key: The key that changed.
        value: The new value of a `PUT`. `EXPIRED` and `EVICTED` changes carry the last value if its write had
            not been confirmed.
        revision: The revision of the change. Only revisions of the same key are comparable.
        ttl_ms: The key's remaining time to live, or 0 if it does not expire.
        refusal: The reason why the change was set aside, if it was.
        copied: Whether the key came from a copy rather than a queued change, and so may be a cached value.
        removed_at: For a storing consumer, the revision of an unconfirmed removal before this `PUT`, or 0. If
            it is set, remove the row first.
        counted_from: For a storing consumer, the starting number of the increments that produced the value.
            The row may hold a different number, so store the value only if the row is missing or matches.
        counted_at: The revision of the first of those increments.
        hides_write: Whether this removal, or the one at `removed_at`, may have replaced a write that was
            never applied.
        inserted_at: For a storing consumer, the revision of a write that required the key to be absent and on
            which the value depends, or 0. If it is set, do not overwrite an existing row.
        bounded: Whether an increment since `counted_at` had a minimum or maximum. If so, do not apply the
            increments to a different number.
        changed_at: For a device document, the revision from which its fields are new, or 0 if all are new.
    """

    kind: EventKind
    key: bytes
    value: bytes | None
    revision: int
    ttl_ms: int = 0
    refusal: str = ""
    copied: bool = False
    removed_at: int = 0
    counted_from: int | None = None
    counted_at: int = 0
    hides_write: bool = False
    inserted_at: int = 0
    bounded: bool = False
    changed_at: int = 0


@dataclass(frozen=True, slots=True)
class ChangePage:
    """All changes that one shard had queued for a range, with at most one change per key.

    Attributes:
        changes: The changes.
        places: The range that the page covers. In an ordered namespace, places are keys; see
            `holdfast.units`.
        is_copy: Whether the page is part of a copy, in which case the range holds no other keys with the
            consumer's prefix.
        next: Pass this as `start` to take the next page. It is empty when the round is complete.
        complete_ms: A Unix time in milliseconds, by the shard's clock. Every change in the range that was
            acknowledged before then is in this page or was handled earlier.
        consumer_id: The id of the consumer.
        incarnation: The cluster's incarnation.
        receipt: The data that `ChangeQueues.confirm` sends. It is empty if there is nothing to confirm.
        start: The place where the search began. Nothing was queued between it and `places`.
        middle: During a copy, a place that roughly halves the rest of the shard. It is empty if little is
            left.
        asked_at: When the page was requested, in seconds on a clock that keeps running while the machine
            sleeps.
        message: The node's response, which can be passed unchanged to `holdfast.v1.Mirrors.Apply`.
    """

    changes: tuple[Change, ...]
    places: KeyRange
    is_copy: bool
    next: bytes
    complete_ms: int
    consumer_id: int
    incarnation: int
    receipt: bytes = field(repr=False)
    start: bytes = b""
    middle: bytes = b""
    asked_at: float = field(default=0.0, repr=False, compare=False)
    message: changes_pb2.ChangesTakeResponse | None = field(default=None, repr=False, compare=False)


class Round(NamedTuple):
    """The progress that `ChangeQueues.follow` reports after each pass through a range.

    Attributes:
        places: The range. A range is divided when its shards split.
        complete_ms: A Unix time in milliseconds. Every change in the range that was acknowledged before then
            has been handled, or replaced by a later change that is still to come.
        all_complete_ms: The corresponding time for the whole namespace, or 0 until every range has completed
            a round.
    """

    places: KeyRange
    complete_ms: int
    all_complete_ms: int


def consumer_of(
    message: types_pb2.Consumer, namespace: placement_pb2.Namespace, incarnation: int
) -> Consumer:
    settings = {name: getattr(message, name) for name in Consumer._fields if hasattr(message, name)}
    return Consumer(**settings, incarnation=incarnation, backlog=backlog_of(message, namespace))


def backlog_of(message: types_pb2.Consumer, namespace: placement_pb2.Namespace) -> Backlog:
    if namespace.uncounted_shards or not message.HasField("figures"):
        return Backlog(*[None] * len(Backlog._fields))
    return Backlog(*(getattr(message.figures, name) for name in Backlog._fields))


def page_of(response: changes_pb2.ChangesTakeResponse, start: bytes, asked_at: float) -> ChangePage:
    changes = [
        _new(
            Change,
            (
                _KINDS[each.kind],
                each.key,
                each.value or (b"" if each.HasField("value") else None),
                each.revision,
                each.ttl_ms,
                each.refusal,
                each.copied,
                each.removed_at,
                each.counted_from if (counted_at := each.counted_at) else None,
                counted_at,
                each.hides_write,
                each.inserted_at,
                each.bounded,
                each.changed_at,
            ),
        )
        for each in response.changes
    ]
    return ChangePage(
        tuple(changes),
        KeyRange(response.places.start, response.places.end),
        response.is_copy,
        response.next,
        response.complete_ms,
        response.consumer_id,
        response.incarnation,
        response.receipt,
        start,
        response.middle,
        asked_at,
        response,
    )
