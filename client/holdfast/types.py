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
    """The consistency level of a read, which says how fresh it must be. Numbers match `types.proto`.

    Attributes:
        LINEARIZABLE: Sees every write that completed before the read started.
        SESSION: Sees everything that this client has already read or written. Any replica may serve it.
        BOUNDED: Is at most `bound_ms` out of date. Any replica that can prove this may serve it.
        ANY: May be arbitrarily stale. Any replica may serve it.
    """

    LINEARIZABLE = 1
    SESSION = 2
    BOUNDED = 3
    ANY = 4


class Outcome(IntEnum):
    """Whether a failed operation had an effect. The numbers match `types.proto`.

    Attributes:
        REFUSED: The operation had no effect and never will.
        UNKNOWN: The operation may have taken effect.
    """

    REFUSED = 1
    UNKNOWN = 2


class EventKind(IntEnum):
    """What happened to a key. The numbers match `Event.Kind` in `cache.proto`.

    Attributes:
        PUT: The key was written.
        DELETED: The key was deleted.
        EXPIRED: The key's time to live ran out.
        EVICTED: The key was evicted to free memory.
        SNAPSHOT: The key did not change, but existed when the watch took its snapshot.
        TOUCHED: Only the key's time to live changed.
    """

    PUT = 1
    DELETED = 2
    EXPIRED = 3
    EVICTED = 4
    SNAPSHOT = 5
    TOUCHED = 6


class Served(NamedTuple):
    """Describes which replica served a read, and how fresh its data was.

    Attributes:
        level: The level at which the read was served. A `BOUNDED` read with `or_linearizable` may be served
            as `LINEARIZABLE`. A mirror serves no better than `BOUNDED`.
        node: The id of the node that served the read.
        applied_index: The log index up to which the replica had applied changes.
        age_ms: An upper bound on how stale the data was, or None if that is unknown. For a mirror, it
            includes the lag behind the primary.
    """

    level: Level
    node: int
    applied_index: int
    age_ms: int | None

    @property
    def path(self) -> str:
        """How the response arrived: "grpc", "direct", or "memory" for a near cache hit."""
        return "grpc"

    @property
    def by_lease(self) -> bool:
        """Whether the leader's lease, rather than a majority, proved that the data was fresh."""
        return False


class ServedDirectly(Served):
    """A read served over the direct path. It is a subclass because a fifth field would break unpacking."""

    __slots__ = ()
    path = "direct"


class ServedByLease(Served):
    """A read served under the leader's lease."""

    __slots__ = ()
    by_lease = True


class ServedDirectlyByLease(ServedDirectly):
    """A read served under the leader's lease, over the direct path."""

    __slots__ = ()
    by_lease = True


class ServedFromMemory(Served):
    """A read served from the near cache. `node` and `applied_index` describe the read that filled it."""

    __slots__ = ()
    path = "memory"


class NearCache(NamedTuple):
    """The settings of a near cache, which serves reads with `bound_ms` from this process's memory.

    ```python
    async with holdfast.connect(near_cache=holdfast.NearCache(prefixes=["device/"])) as client:
        reading = await client.get("device/7/interval", bound_ms=500)
    ```

    Attributes:
        prefixes: The prefixes of the keys to keep until they change, or `""` for all keys. The client watches
            these prefixes, so it is notified of every write to them. Other keys are kept only briefly, and
            only if they are hot.
        max_bytes: The memory limit for keys, values and their bookkeeping.
    """

    prefixes: str | bytes | Sequence[str | bytes] = ()
    max_bytes: int = 64 << 20


class Item(NamedTuple):
    """A key and its value, as returned by a scan.

    Attributes:
        key: The key.
        value: The value, which is empty in a scan with `keys_only`.
        revision: The revision of the write that stored the value.
        ttl_ms: The remaining time to live, or 0 if the key does not expire.
    """

    key: bytes
    value: bytes
    revision: int
    ttl_ms: int


class Reading(NamedTuple):
    """The result of a read. It is truthy if the key exists, even if its value is empty.

    Attributes:
        value: The value, or None if the key does not exist.
        revision: The revision of the write that stored the value, or 0 if the key does not exist.
        ttl_ms: The remaining time to live, or 0 if the key does not expire.
        served: Which replica served the read, and how fresh its data was.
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
        return self.found


class PutResult(NamedTuple):
    """The result of a successful write.

    Attributes:
        revision: The key's new revision.
        previous: The previous value, or None if it was not requested or the key did not exist.
    """

    revision: int
    previous: bytes | None = None


class DeleteResult(NamedTuple):
    """The result of a delete. It is truthy if the key existed.

    Attributes:
        revision: The revision of the delete, or 0 if it changed nothing.
        deleted: 1 if the key existed, and 0 otherwise.
        previous: The deleted value, or None if it was not requested or the key did not exist.
    """

    revision: int
    deleted: int
    previous: bytes | None = None

    def __bool__(self) -> bool:
        return self.deleted != 0


class IncrementResult(NamedTuple):
    """The result of an increment: the key's new revision and its new value."""

    revision: int
    value: int


class Page(NamedTuple):
    """One page of a scan. All its items come from the same state of one shard.

    Attributes:
        items: The items, in key order. A page may be empty even though the scan has not ended.
        next: Pass this as `from_` to read the next page. It is empty when the scan has ended.
        served: Which replica served the page, and how fresh its data was.
    """

    items: tuple[Item, ...]
    next: bytes
    served: Served


class StepResult(NamedTuple):
    """The result of one step of a transaction. Which attributes are set depends on the step.

    Attributes:
        revision: For a get, the key's revision. For other steps, the new revision, or 0 if nothing changed.
        value: For a get, the value. For a put or delete with `return_previous`, the previous value.
        number: For an increment, the new value.
        ttl_ms: For a get, the remaining time to live, or 0 if the key does not expire.
        deleted: For a delete, 1 if the key existed and 0 otherwise.
    """

    revision: int
    value: bytes | None
    number: int
    ttl_ms: int
    deleted: int


class TxnResult(NamedTuple):
    """The result of a transaction. It is truthy if all conditions held.

    Attributes:
        succeeded: Whether all conditions held, so that the steps in `then` ran.
        revision: The revision that the transaction created, or 0 if it changed nothing.
        results: One result for each step that ran, in order.
    """

    succeeded: bool
    revision: int
    results: tuple[StepResult, ...]

    def __bool__(self) -> bool:
        """Returns `succeeded`, so that `if await client.txn(...)` cannot mistake a failure for success."""
        return self.succeeded


class WatchPoint(NamedTuple):
    """A position in a shard's changes. A watch that resumes here reports the changes after `revision`.

    Treat it as opaque: store `Watch.points` and pass them as `from_`.

    Attributes:
        group: The Raft group that assigned the revision.
        revision: The last revision that was seen.
        start: The first watched key, or place in a hashed namespace. It lets a watch resume after a split.
        end: The end of the watched range (exclusive). If `start` and `end` are both empty, the range is
            unknown.
        cluster_id: The cluster that assigned the revision, or an empty string if it is unknown.
        incarnation: That cluster's incarnation, which changes when it is recreated, or 0 if it is unknown.
    """

    group: int
    revision: int
    start: bytes = b""
    end: bytes = b""
    cluster_id: str = ""
    incarnation: int = 0


class Event(NamedTuple):
    """One change to one key, as reported by a watch.

    Attributes:
        kind: What happened to the key.
        key: The key.
        value: The new value for `PUT` and `SNAPSHOT`. It is None for other kinds and with `keys_only`.
        revision: The revision of the change, or for `SNAPSHOT` of the write that stored the value.
        previous: The previous value, if the watch has `with_previous` and the shard still has the value.
        deadline_ms: For `PUT`, `SNAPSHOT` and `TOUCHED`, when the key expires, as a Unix time in milliseconds
            by the shard's clock, or 0 if it does not expire.
    """

    kind: EventKind
    key: bytes
    value: bytes | None
    revision: int
    previous: bytes | None
    deadline_ms: int


class MarkKind(IntEnum):
    """Whether a `Mark` begins or ends a snapshot.

    Attributes:
        SNAPSHOT_BEGINS: Discard what you know about the mark's range, because the following events replace
            it.
        CAUGHT_UP: The snapshot of the range is complete, and live changes follow.
    """

    SNAPSHOT_BEGINS = 1
    CAUGHT_UP = 2


class Mark(NamedTuple):
    """The beginning or end of a snapshot of a range. Only watches with `or_snapshot` yield marks.

    Use `holds` to check whether a key is in the range.

    Attributes:
        kind: Whether the snapshot begins or is complete.
        start: The start of the range (inclusive).
        end: The end of the range (exclusive), or empty if it has no upper bound.
        units: The units of a hashed namespace, or None. If it is set, `start` and `end` are places rather
            than keys; see `holdfast.units`.
    """

    kind: MarkKind
    start: bytes
    end: bytes
    units: Units | None = None

    def holds(self, key: str | bytes) -> bool:
        """Returns whether a watched key lies in the mark's range."""
        if not isinstance(key, str | bytes | bytearray | memoryview):
            raise TypeError(f"a key is str or bytes, not {type(key).__name__}")
        raw = key.encode() if isinstance(key, str) else bytes(key)
        return (raw if self.units is None else self.units.placed(raw)) in KeyRange(self.start, self.end)
