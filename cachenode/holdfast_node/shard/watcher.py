"""One watch: its position, what is queued for its receiver, and the memory it may use.

The hub (watch_hub.py) makes all decisions and updates the watchers. This module only holds the data and does
the accounting, without I/O.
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
        events: The encoded events of complete revisions.
        size_bytes: The batch's size in the watcher's queue. Report it with `Watcher.taken`.
        revision: The resume point after this batch, or None during a snapshot.
        started: Whether this is the watcher's first batch.
        caught_up: Whether the snapshot ends with this batch.
        cancelled: The error that ended the watch. No batch follows.
        group: The group that `revision` belongs to: the hub's own, or an ancestor whose events are being
            replayed.
        probe, age_ms, token: The fields of the same names in holdfast.v1.WatchResponse.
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
    """The interface through which a hub reads its shard."""

    @property
    def revision(self) -> int: ...

    @property
    def oldest_revision(self) -> int: ...

    def events_after(self, revision: int) -> Iterable[Event]:
        """Returns the events after `revision`, or raises CompactedError if they are no longer kept."""
        ...

    def resume(self, group: int, revision: int) -> int | RemainingEvents:
        """Returns where a watch continues from a revision of this group or of an ancestor.

        Raises CompactedError if the events are no longer kept. See `State.resume`.
        """
        ...

    def prove(self, done: Callable[[HoldfastError | None], None]) -> None:
        """Calls done(None) once this replica is up to date, or done(why) if that cannot be proven.

        Up to date means: everything that was committed before this call is applied here, and the keys have
        not moved to another group. `done` may be called before this returns.
        """
        ...

    def page(self, start: bytes, end: bytes, keys_max: int, bytes_max: int) -> tuple[list[Event], bytes]:
        """Returns keys as SNAPSHOT events, and the start of the next page or b'' after the last page."""
        ...

    def keep_events(self, keep: bool) -> None:
        """Sets whether the shard must call `publish`, which is the case while any watcher is live."""
        ...

    def request_turn(self) -> None:
        """Asks for a call of `WatchHub.turn`."""
        ...


class ReplayBudget:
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
        """Queues a watcher to be resumed when the replay budget has capacity again."""
        self._queue[watcher] = None

    def wake(self) -> None:
        """Resumes as many waiting watchers as the replay memory budget has capacity for.

        Also call this after a watcher has continued, because it may not have used the capacity that it was
        given.
        """
        if self._queue and not self.is_full:
            for _ in range(
                min(len(self._queue), 1 + (self.bytes_max - self.bytes) // limits.WATCH_BATCH_BYTES)
            ):
                watcher = next(iter(self._queue))
                del self._queue[watcher]
                watcher.hub.resume(watcher)


class WatchBudget:
    """The limits on watchers and replay memory that all hubs of a node share."""

    __slots__ = ("count", "limit", "replay_budget")

    def __init__(self, limit: int = limits.WATCHERS_PER_NODE_MAX) -> None:
        self.limit = limit
        self.count = 0
        self.replay_budget = ReplayBudget(limits.NODE_REPLAY_BYTES_MAX)

    def fit(self, watchers_share: float, bytes_share: float) -> None:
        """Scales the limits to fractions of their defaults. Existing watchers are kept."""
        self.limit = int(limits.WATCHERS_PER_NODE_MAX * watchers_share)
        self.replay_budget.bytes_max = int(limits.NODE_REPLAY_BYTES_MAX * bytes_share)
        self.replay_budget.wake()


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
        """Returns whether the page that holds the event's key already contains the change."""
        at = bisect_right(self.starts, event.key) - 1
        return event.revision <= self.revisions[at]


class Hub(Protocol):
    """The part of `WatchHub` that a watcher uses."""

    def resume(self, watcher: Watcher) -> None: ...


class Watcher:
    """The state of one watch on a shard: its keys, position and undelivered events.

    `WatchHub.subscribe` creates it. Its owner calls `taken` to report what the receiver has consumed.
    """

    __slots__ = (
        "among",
        "backlog",
        "backlog_ends",
        "closed",
        "cursor",
        "deliver",
        "hub",
        "keys",
        "keys_only",
        "line",
        "live",
        "needs_majority",
        "or_snapshot",
        "pending_bytes",
        "queued",
        "replay_budgets",
        "replayed_bytes",
        "snapshot",
        "started",
        "then",
        "with_previous",
    )  # fmt: skip

    def __init__(
        self, hub: Hub, group: int, keys: KeyRange, deliver: Callable[[WatchBatch], None],
        with_previous: bool, keys_only: bool, or_snapshot: bool, among: KeyRange | None = None,
        replay_budgets: Sequence[ReplayBudget] = (), needs_majority: bool = False,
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
        # The (group, revision) at which the watch continues after `backlog`, if the group `line` has ended.
        self.then: tuple[int, int] | None = None
        self.pending_bytes = 0  # delivered, but not taken by the receiver
        self.replay_budgets = replay_budgets
        self.replayed_bytes = 0  # the part of `pending_bytes` that counts in `replay_budgets`
        self.started = False
        self.live = False
        self.queued = False  # for a turn of the hub, or for the proof before its snapshot
        self.closed = False

    def wants(self, key: bytes) -> bool:
        """Returns whether a key within the watched range also passes the watch's `among` filter."""
        return self.among is None or is_among(key, self.among)

    def taken(self, size_bytes: int) -> None:
        """Records that the receiver has consumed this many bytes, and resumes a paused replay."""
        self.pending_bytes -= size_bytes
        if self.replayed_bytes:  # replayed batches are delivered before live ones
            self.release(min(size_bytes, self.replayed_bytes))
        if not self.live and not self.closed:
            self.hub.resume(self)

    def reserve(self, size_bytes: int) -> None:
        """Charges a replayed batch to all of the watcher's replay budgets."""
        self.replayed_bytes += size_bytes
        for budget in self.replay_budgets:
            budget.bytes += size_bytes

    def release(self, size_bytes: int) -> None:
        """Releases the budget of replayed batches that were consumed or dropped."""
        self.replayed_bytes -= size_bytes
        for budget in self.replay_budgets:
            budget.bytes -= size_bytes
            budget.wake()

    def must_wait(self) -> bool:
        """Returns whether one of the watcher's replay budgets is full, and if so queues it there."""
        for budget in self.replay_budgets:
            if budget.is_full:
                budget.wait(self)
                return True
        return False

    @property
    def has_capacity(self) -> bool:
        return self.pending_bytes < limits.WATCHER_QUEUE_BYTES_MAX // 2

    @property
    def point(self) -> int | None:
        """The revision at which the watch can resume, or None during a snapshot."""
        return None if self.snapshot is not None else self.cursor

    def __repr__(self) -> str:
        state = "closed" if self.closed else "live" if self.live else "replaying"
        return f"<Watcher {state} at {self.cursor}>"
