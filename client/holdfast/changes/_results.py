"""What the methods of `client.changes` return."""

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
_new = tuple.__new__  # a third of the time of the constructor


class Backlog(NamedTuple):
    """What waits for a consumer. The statistics are up to a few seconds old.

    All are None while they are not known: a shard or the placement group has no leader, or the user may
    neither monitor, nor consume, nor read all keys of the namespace.

    Attributes:
        keys: changes that are neither confirmed nor refused.
        bytes: the size of these and of the refused ones.
        refused: changes that are set aside.
        oldest_ms: no change of `keys` has waited longer.
        fullness: of the fullest shard's queue, from 0 to 1.
        uncopied_keys: keys of the namespace, of any prefix, that the first copy has not reached.
        copying_shards: shards whose first copy has not ended.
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
        """The changes of `keys` and `refused` together."""
        return None if self.keys is None or self.refused is None else self.keys + self.refused


class Consumer(NamedTuple):
    """A reader for which a namespace keeps its changes. The settings are those of `ChangeQueues.create`.

    Attributes:
        id: never reused. A consumer that is dropped and created again has another.
        incarnation: of the cluster. It changes with a recovery, which may lose changes.
        backlog: only from `ChangeQueues.list`.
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
    """The latest change of a key.

    Attributes:
        kind: PUT, DELETED, EXPIRED or EVICTED. A consumer that stores gets only the first two.
        value: of a PUT. EXPIRED and EVICTED have it if the last write had not been confirmed.
        revision: compare only those of one key.
        ttl_ms: the time that the key had left; 0: it does not expire.
        refusal: the reason, for a change that was set aside.
        copied: a copy has found the key, and no change of it is queued. So it may be a cached value.
        removed_at: for a consumer that stores: the revision of an unconfirmed removal before this PUT. Remove
            the row first. 0: there is none.
        counted_from: for a consumer that stores: the value comes from increments that began at this number,
            which the row need not have. Store it only if there is no row, or the row has that number.
        counted_at: the revision of the first of these increments.
        hides_write: the removal, or that of `removed_at`, may have replaced a write that was not applied.
        inserted_at: for a consumer that stores: the revision of a write that required the key to be absent,
            on which the value rests. Do not overwrite an existing row. 0: there is none.
        bounded: an increment since `counted_at` had a bound, so do not add them to another number.
        changed_at: of a device document: only its fields from this revision on are new. 0: all are.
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
    """All changes that one shard had queued for a range. No key is in it twice.

    Attributes:
        places: the range. In an ordered namespace places are keys; see `holdfast.units`.
        is_copy: it is part of a copy, so the range has no other keys of the consumer's prefix.
        next: `start` for the next page. Empty: the round has ended.
        complete_ms: every change of the range that was acknowledged before this time is in this page or was
            handled earlier. By the shard's clock, in ms since 1970.
        receipt: what `ChangeQueues.confirm` sends. Empty: there is nothing to confirm.
        start: where the search began. Nothing was queued between it and `places`.
        middle: in a copy, a place that about halves what the shard has left. Empty: little is left.
        asked_at: before the page was asked for, in seconds of a clock that runs on while the machine sleeps.
        message: the node's answer, which `holdfast.v1.Mirrors.Apply` takes as it is.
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
    """`ChangeQueues.follow` has gone through a range once more.

    Attributes:
        places: the range. Ranges are divided when their shards are.
        complete_ms: every change of the range that was acknowledged before this time was handled, or
            replaced by a later one that is still to come. In ms since 1970.
        all_complete_ms: the same for the whole namespace. 0: a range has not ended its first round.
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
