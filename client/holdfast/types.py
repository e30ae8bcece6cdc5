"""Plain data types of the SDK: read levels, outcomes, results of operations, events of a watch.

Clients and nodes share them. Their protobuf forms are in proto/holdfast/v1.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple

from holdfast.keys import KeyRange
from holdfast.units import Units

__all__ = [
    "DeleteResult",
    "Event",
    "EventKind",
    "IncrementResult",
    "Item",
    "KeyRange",
    "Level",
    "Mark",
    "MarkKind",
    "NearCache",
    "Outcome",
    "Page",
    "PutResult",
    "Reading",
    "Served",
    "ServedByLease",
    "ServedDirectly",
    "ServedDirectlyByLease",
    "ServedFromMemory",
    "StepResult",
    "TxnResult",
    "Units",
    "WatchPoint",
]


class Level(IntEnum):
    """How fresh a read must be. Numbers as in types.proto.

    LINEARIZABLE: sees every write that completed before the read started.
    SESSION: sees everything this client has read or written before; any replica may answer.
    BOUNDED: may be at most `bound_ms` old; any replica that can prove this may answer.
    ANY: any replica may answer, without a promise how old the data is.
    """

    LINEARIZABLE = 1
    SESSION = 2
    BOUNDED = 3
    ANY = 4


class Outcome(IntEnum):
    """Whether a failed operation had an effect. Numbers as in types.proto.

    REFUSED: no effect, now or later. UNKNOWN: it may have taken effect.
    """

    REFUSED = 1
    UNKNOWN = 2


class EventKind(IntEnum):
    """What happened to a key. Numbers as in cache.proto, Event.Kind.

    SNAPSHOT is no change: it reports a key that existed when the watch started.
    """

    PUT = 1
    DELETED = 2
    EXPIRED = 3
    EVICTED = 4
    SNAPSHOT = 5
    TOUCHED = 6


class Served(NamedTuple):
    """Which replica answered a read, and how fresh its data was.

    Attributes:
        level: the level of the answer. A BOUNDED read with `or_linearizable` may be served LINEARIZABLE.
            A mirror serves no better than BOUNDED, and its age includes how far it is behind its primary.
        node: id of the node that answered.
        applied_index: the replica had applied the group's log up to this index.
        age_ms: upper bound of the data's age; None if unknown.
    """

    level: Level
    node: int
    applied_index: int
    age_ms: int | None

    @property
    def path(self) -> str:
        """How the answer came: "grpc", "direct", or "memory" from a near cache."""
        return "grpc"

    @property
    def by_lease(self) -> bool:
        """Whether the leader's lease has proven the answer fresh, instead of a majority."""
        return False


class ServedDirectly(Served):
    """The path is no field, because programs may unpack the four that there are."""

    __slots__ = ()
    path = "direct"


class ServedByLease(Served):
    """`by_lease` is no field either."""

    __slots__ = ()
    by_lease = True


class ServedDirectlyByLease(ServedDirectly):
    """The same on the direct path."""

    __slots__ = ()
    by_lease = True


class ServedFromMemory(Served):
    """`node` and `applied_index` are those of the read that filled the near cache."""

    __slots__ = ()
    path = "memory"


class NearCache(NamedTuple):
    """Settings for `connect(near_cache=...)`: reads with `bound_ms` are served from this process's memory.

    Attributes:
        prefixes: keys that begin with one of these are kept until they change; "" means all keys. The
            client watches them, so it learns of every write to them. Of other keys only hot ones are kept,
            briefly.
        max_bytes: of keys, values and their bookkeeping.
    """

    prefixes: str | bytes | Sequence[str | bytes] = ()
    max_bytes: int = 64 << 20


class Item(NamedTuple):
    """A key and its value, as a scan returns it.

    Attributes:
        key: the key.
        value: the value; empty for scans with keys_only.
        revision: the revision of the write that stored the value.
        ttl_ms: remaining time to live; 0 if the key does not expire.
    """

    key: bytes
    value: bytes
    revision: int
    ttl_ms: int


class Reading(NamedTuple):
    """The result of a read. It is true if the key exists, even if its value is empty.

    Attributes:
        value: the value; None if the key does not exist.
        revision: the revision of the write that stored the value; 0 if the key does not exist.
        ttl_ms: remaining time to live; 0 if the key does not expire.
        served: which replica answered, and how fresh its data was.
    """

    value: bytes | None
    revision: int
    ttl_ms: int
    served: Served

    @property
    def found(self) -> bool:
        """Whether the key exists."""
        return self.revision != 0

    def __bool__(self) -> bool:
        """Whether the key exists, so that `if reading:` is also true for an empty value."""
        return self.found


class PutResult(NamedTuple):
    """The result of a successful write.

    Attributes:
        revision: the key's new revision.
        previous: the value before the write, if requested; None if the key did not exist.
    """

    revision: int
    previous: bytes | None = None


class DeleteResult(NamedTuple):
    """The result of a delete. It is true if the key existed.

    Attributes:
        revision: the revision of the delete; 0 if the key did not exist.
        deleted: 1 if the key existed, otherwise 0.
        previous: the deleted value, if requested; None if the key did not exist.
    """

    revision: int
    deleted: int
    previous: bytes | None = None

    def __bool__(self) -> bool:
        """Whether the key existed."""
        return self.deleted != 0


class IncrementResult(NamedTuple):
    """The result of an increment: the key's new revision and its new value."""

    revision: int
    value: int


class Page(NamedTuple):
    """One page of a scan. All its items are from the same state of the shard.

    Attributes:
        items: the items, in key order; may be empty although the scan has not ended.
        next: pass this as `from_` to read the next page; empty if the scan has ended.
        served: which replica answered, and how fresh its data was.
    """

    items: tuple[Item, ...]
    next: bytes
    served: Served


class StepResult(NamedTuple):
    """The result of one step of a transaction. Which attributes are set depends on the step.

    Attributes:
        revision: get: the key's revision. Other steps: the revision they created, 0 if they changed nothing.
        value: get: the value. put and delete with `return_previous`: the value before.
        number: increment: the new value.
        ttl_ms: get: remaining time to live; 0 if the key does not expire.
        deleted: delete: 1 if the key existed, otherwise 0.
    """

    revision: int
    value: bytes | None
    number: int
    ttl_ms: int
    deleted: int


class TxnResult(NamedTuple):
    """The result of a transaction. It is true if all compares held.

    Attributes:
        succeeded: whether all compares held, so that the steps of `then` were executed.
        revision: the revision that the transaction created; 0 if it changed nothing.
        results: one result for each executed step, in order.
    """

    succeeded: bool
    revision: int
    results: tuple[StepResult, ...]

    def __bool__(self) -> bool:
        """Whether the compares held, so that `if await client.txn(...)` does not take a lock another
        client holds.
        """
        return self.succeeded


class WatchPoint(NamedTuple):
    """A position in a shard's changes. A watch that resumes here reports the changes after `revision`.

    Treat it as opaque: store `Watch.points` and pass them as `from_`.

    Attributes:
        group: the group that counted the revision.
        revision: the last revision that was seen.
        start: first watched key (place, in a hashed namespace), so that a watch can resume after a split.
        end: end of the watched keys, exclusive. start and end both empty: unknown.
        cluster_id: the cluster that counted the revision; empty if unknown.
        incarnation: of that cluster, which changes when it is created again; 0 if unknown.
    """

    group: int
    revision: int
    start: bytes = b""
    end: bytes = b""
    cluster_id: str = ""
    incarnation: int = 0


class Event(NamedTuple):
    """One change of one key.

    Attributes:
        kind: what happened to the key.
        key: the key.
        value: the new value, for PUT and SNAPSHOT; None with keys_only and for other kinds.
        revision: the revision of the change. SNAPSHOT: the revision of the write that stored the value.
        previous: the value before the change, with `with_previous` and if the shard still has it.
        deadline_ms: when the key expires, by the group's clock in ms since 1970; 0 if it does not expire.
            Set for PUT, SNAPSHOT and TOUCHED.
    """

    kind: EventKind
    key: bytes
    value: bytes | None
    revision: int
    previous: bytes | None
    deadline_ms: int


class MarkKind(IntEnum):
    """What a mark between the events of a watch means."""

    SNAPSHOT_BEGINS = 1  # discard what you know of [start, end): the following events replace it
    CAUGHT_UP = 2  # the snapshot of [start, end) is complete: changes follow


class Mark(NamedTuple):
    """Marks where a snapshot of the keys [start, end) begins or ends. Only watches with `or_snapshot` have
    marks.

    Use `holds` to check whether a mark concerns a key. In a hashed namespace (`units` is set) start and end
    are places, not keys; see units.py.
    """

    kind: MarkKind
    start: bytes
    end: bytes
    units: Units | None = None

    def holds(self, key: str | bytes) -> bool:
        """Whether the mark concerns this key, given that the watch includes the key."""
        if not isinstance(key, str | bytes | bytearray | memoryview):
            raise TypeError(f"a key is str or bytes, not {type(key).__name__}")
        raw = key.encode() if isinstance(key, str) else bytes(key)
        return (raw if self.units is None else self.units.placed(raw)) in KeyRange(self.start, self.end)
