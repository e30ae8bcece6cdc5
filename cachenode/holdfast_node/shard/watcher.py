"""One watch: its position, what is queued for its receiver, and the memory it may use.

The hub makes all decisions and changes a watcher (watch_hub.py). This module holds the data and the counting.
Pure.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, Protocol

from holdfast.errors import HoldfastError
from holdfast.keys import KeyRange
from holdfast.token import TokenEntry
from holdfast.units import is_among

from holdfast_node import limits
from holdfast_node.cache.keyspace.history import Event, RemainingEvents


class WatchBatch(NamedTuple):
    """One delivery to the receiver of a watch.

    Attributes:
        events: encoded events, complete revisions.
        size_bytes: what the batch counts for in the watcher's queue; report it with `Watcher.taken`.
        revision: the resume point after this batch; None during a snapshot.
        started: this is the watcher's first batch.
        caught_up: the snapshot ends with this batch.
        cancelled: why the watch has ended; no batch follows.
        group: the group that counts `revision`: the hub's own, or an ancestor while its events are replayed.
        probe, age_ms, token: as in holdfast.v1.WatchResponse.
    """

    events: list[bytes]
    size_bytes: int
    revision: int | None
    started: bool = False
    caught_up: bool = False
    cancelled: HoldfastError | None = None
    group: int = 0
    probe: int = 0
    age_ms: int = 0
    token: TokenEntry | None = None


class Source(Protocol):
    """What a hub needs of its shard."""

    @property
    def revision(self) -> int: ...

    @property
    def oldest_revision(self) -> int: ...

    def events_after(self, revision: int) -> Iterable[Event]:
        """Raises CompactedError."""
        ...

    def resume(self, group: int, revision: int) -> int | RemainingEvents:
        """Where a watch at a revision of this group or an ancestor continues, see State.resume.

        Raises CompactedError.
        """
        ...

    def prove(self, done: Callable[[HoldfastError | None], None]) -> None:
        """Calls done(None) once this replica is up to date, or done(why) if that cannot be proven.

        Up to date means: everything that was committed before this call is applied here, and the keys have
        not moved to another group. `done` may be called before this returns.
        """
        ...

    def page(self, start: bytes, end: bytes, keys_max: int, bytes_max: int) -> tuple[list[Event], bytes]:
        """Returns keys as SNAPSHOT events, and the start of the next page; b'': this was the last."""
        ...

    def keep_events(self, keep: bool) -> None:
        """Called with True when the first watcher goes live: `publish` is needed from then on.

        False: no longer.
        """
        ...

    def request_turn(self) -> None:
        """Asks for a call of `WatchHub.turn`."""
        ...


class ReplayRoom:
    """A bound on the bytes of snapshots and replays that wait for their receivers.

    Watchers that find it full are queued and continue in that order.
    """

    __slots__ = ("_queue", "bytes", "bytes_max")

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.bytes = 0
        self._queue: dict[Watcher, None] = {}

    @property
    def is_full(self) -> bool:
        return self.bytes >= self.bytes_max

    @property
    def is_waited_for(self) -> bool:
        return bool(self._queue)

    def wait(self, watcher: Watcher) -> None:
        """Queues a watcher."""
        self._queue[watcher] = None

    def wake(self) -> None:
        """Resumes as many watchers as there is room for.

        Also call it after a watcher has continued: it may not have used the room that it was given.
        """
        if self._queue and not self.is_full:
            for _ in range(
                min(len(self._queue), 1 + (self.bytes_max - self.bytes) // limits.WATCH_BATCH_BYTES)
            ):
                watcher = next(iter(self._queue))
                del self._queue[watcher]
                watcher.hub.resume(watcher)


class WatchBudget:
    """What the hubs of a node share: the number of watchers, and the room for replays."""

    __slots__ = ("count", "limit", "room")

    def __init__(self, limit: int = limits.WATCHERS_PER_NODE_MAX) -> None:
        self.limit = limit
        self.count = 0
        self.room = ReplayRoom(limits.NODE_REPLAY_BYTES_MAX)

    def fit(self, watchers_share: float, bytes_share: float) -> None:
        """Sets the limits to shares of the usual ones. Watchers that exist stay."""
        self.limit = int(limits.WATCHERS_PER_NODE_MAX * watchers_share)
        self.room.bytes_max = int(limits.NODE_REPLAY_BYTES_MAX * bytes_share)
        self.room.wake()


class SnapshotUnderWay:
    """A snapshot that is read page by page: the start of each page, and the revision at which it was read."""

    __slots__ = ("next", "reading", "revisions", "starts")

    def __init__(self, start: bytes) -> None:
        self.next = start
        self.reading = True
        # Neighbouring pages of one revision count as one page.
        self.starts: list[bytes] = []
        self.revisions: list[int] = []

    def read(self, start: bytes, revision: int) -> None:
        if not self.revisions or self.revisions[-1] != revision:
            self.starts.append(start)
            self.revisions.append(revision)

    def has_shown(self, event: Event) -> bool:
        """Whether the page that holds the event's key already contains the change."""
        at = bisect_right(self.starts, event.key) - 1
        return event.revision <= self.revisions[at]


class Hub(Protocol):
    """What a watcher needs of its WatchHub."""

    def resume(self, watcher: Watcher) -> None: ...


class Watcher:
    """One watch.

    `WatchHub.subscribe` creates it; its owner reports with `taken` what the receiver has taken.
    """

    __slots__ = (
        "among", "backlog", "backlog_ends", "closed", "cursor", "deliver", "hub", "keys", "keys_only", "line",
        "live", "needs_majority", "or_snapshot", "pending_bytes", "queued", "replayed_bytes", "rooms",
        "snapshot", "started", "then", "with_previous",
    )  # fmt: skip

    def __init__(
        self, hub: Hub, group: int, keys: KeyRange, deliver: Callable[[WatchBatch], None],
        with_previous: bool, keys_only: bool, or_snapshot: bool, among: KeyRange | None = None,
        rooms: Sequence[ReplayRoom] = (), needs_majority: bool = False,
    ) -> None:  # fmt: skip
        self.hub = hub
        self.keys = keys
        self.among = among
        self.deliver = deliver
        self.with_previous = with_previous
        self.keys_only = keys_only
        self.or_snapshot = or_snapshot
        self.needs_majority = needs_majority
        # The group whose revisions `cursor` counts: the hub's, or one that ended in a merge.
        self.line = group
        self.cursor = 0  # everything up to and including this revision was delivered, or does not concern it
        self.snapshot: SnapshotUnderWay | None = None
        self.backlog: deque[Event] = deque()  # events of the history that are not delivered yet
        self.backlog_ends = 0  # the revision up to which `backlog` is complete
        # Where the watch continues after `backlog` when the line has ended: (group, revision).
        self.then: tuple[int, int] | None = None
        self.pending_bytes = 0  # delivered, but not taken by the receiver
        self.rooms = rooms
        self.replayed_bytes = 0  # the part of `pending_bytes` that counts in `rooms`
        self.started = False
        self.live = False
        self.queued = False  # for a turn of the hub, or for the proof before its snapshot
        self.closed = False

    def wants(self, key: bytes) -> bool:
        """Whether a key of the range `keys` is also in `among`."""
        return self.among is None or is_among(key, self.among)

    def taken(self, size_bytes: int) -> None:
        """The receiver has taken this many bytes. A paused replay continues."""
        self.pending_bytes -= size_bytes
        if self.replayed_bytes:  # replayed batches are delivered before live ones
            self.give_back(min(size_bytes, self.replayed_bytes))
        if not self.live and not self.closed:
            self.hub.resume(self)

    def take_room(self, size_bytes: int) -> None:
        """Counts a replayed batch in all its rooms."""
        self.replayed_bytes += size_bytes
        for room in self.rooms:
            room.bytes += size_bytes

    def give_back(self, size_bytes: int) -> None:
        """Frees the room of replayed batches that were taken, or never will be."""
        self.replayed_bytes -= size_bytes
        for room in self.rooms:
            room.bytes -= size_bytes
            room.wake()

    def must_wait(self) -> bool:
        """Whether a room is full. If so, the watcher is queued there."""
        for room in self.rooms:
            if room.is_full:
                room.wait(self)
                return True
        return False

    @property
    def has_room(self) -> bool:
        return self.pending_bytes < limits.WATCHER_QUEUE_BYTES_MAX // 2

    @property
    def point(self) -> int | None:
        """The revision at which the watch can resume; None during a snapshot."""
        return None if self.snapshot is not None else self.cursor

    def __repr__(self) -> str:
        how = "closed" if self.closed else "live" if self.live else "replaying"
        return f"<Watcher {self.keys.start!r}..{self.keys.end!r} {how} at {self.cursor}>"
