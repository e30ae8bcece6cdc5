"""The watches of one shard: which events each receives, in which order.

A watch goes through these states:

1. `subscribe` places it at its resume point, at the present, or at the start of a snapshot.
2. Replay: each `turn` sends batches of the history or the snapshot, as fast as the receiver takes them.
3. Live: when nothing is left to replay, the watcher joins the index in the same synchronous call, so that no
   event is missed. From then on `publish` sends it the events of every applied entry. An event is encoded
   once for all watchers.
4. It ends when its owner cancels it, when the receiver is too slow (BUSY), when the replica is behind
   (lag.py), or when the shard is sealed or stops. The last batch carries the resume point.

Invariants:
- A watcher receives revisions in increasing order, each complete in one batch, none twice and none left out.
- The `revision` of a batch is its resume point: everything up to it was delivered. It is None during a
  snapshot, because a watch cannot resume in the middle of one.
- What waits for a receiver is bounded: a replay pauses, a live watcher is cancelled with its resume point.

Snapshots: one begins when the replica has proven that it is up to date, so it has every write that was
acknowledged before. If the proof fails, a watch with `needs_majority` ends. Any other begins all the same,
which is for feeds (rpc/prefix): they get their proof later. Each page is read at the revision that the shard
has then. The events that follow are sent too, except those that the page of their key already contains. At
`caught_up` the receiver has exactly the state of that batch's revision.

Resume points: a point names a group and a revision. It may come from a group whose keys this shard has taken
over. If that group ended in a merge, the rest of its history is replayed first, with resume points of that
group. A point can also be ahead of this replica's state: either the replica lags, or the point is from
another cluster. The watch then waits until the replica has proven that it is up to date; if the point is
still ahead, it is refused as COMPACTED.

watcher.py holds the data of one watch, watch_index.py finds the watchers of a key. `encode` (rpc/convert.py)
keeps protobuf out of here. The caller has checked that a watched range lies in the shard
(node/shard_routing.py).
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import islice

from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.units import HASH_BYTES

from holdfast_node import limits
from holdfast_node.cache.keyspace.history import CompactedError, Event
from holdfast_node.shard.watch_index import WatchIndex
from holdfast_node.shard.watcher import (
    ReplayBudget,
    SnapshotUnderWay,
    Source,
    WatchBatch,
    WatchBudget,
    Watcher,
)

logger = logging.getLogger(__name__)

BATCH_BYTES = limits.WATCH_BATCH_BYTES
# Keys in one page of a snapshot.
PAGE_KEYS = 1000
# A replaying watcher reads at most this many events of the history at a time, and copies this many bytes.
REPLAY_EVENTS = 16 * 1024
REPLAY_BYTES = limits.MIB
# Previous values of a revision beyond this are left out, so that a message stays within gRPC's limit.
PREVIOUS_BYTES_MAX = 2 * limits.MIB
# Shards that were merged again have used the same revision numbers, and a batch holds whole revisions. A
# batch that gRPC would refuse by default (4 MiB) ends the watch as COMPACTED, because the watch could never
# get past it.
MERGED_BATCH_BYTES_MAX = 4 * limits.MIB - BATCH_BYTES
# Bounds for the replays of one turn. A batch of many small events takes 2 to 3 ms.
BATCHES_A_TURN = 32
TURN_BYTES = 2 * BATCH_BYTES
# Added to the size of each event, so that many small ones fill a queue too.
EVENT_OVERHEAD = 64
# Idle watchers receive a new resume point every MARK_EVERY seconds.
MARK_EVERY = 5.0
MARK_TICK = 0.25
MARKS_A_TICK = 5000
RETRY_AFTER_MS = 1000
# Watchers that join a lagging replica are sent away at this rate, because in an outage they all return.
LATE_ENDS_A_TICK = 10

assert MARKS_A_TICK * MARK_EVERY / MARK_TICK >= limits.WATCHERS_PER_NODE_MAX, "every watcher gets its marks"

Encode = Callable[[Event, bool, bool], bytes]
"""A function that serializes (event, with_previous, keys_only) as a holdfast.v1.Event."""


class WatchHub:
    """Delivers a shard's events to its watchers.

    The shard calls `publish` after each entry, and `turn` once per turn.
    """

    def __init__(
        self, group: int, source: Source, encode: Encode, *, budget: WatchBudget | None = None
    ) -> None:
        self._group = group
        self._source = source
        self._encode = encode
        self.budget = budget or WatchBudget()
        # The live watchers. In a hashed namespace those that watch some of the keys are indexed by these keys
        # (`among`), the others by their range of places.
        self._index: WatchIndex[Watcher] = WatchIndex()
        self._among: WatchIndex[Watcher] = WatchIndex()
        self._all: dict[Watcher, None] = {}
        self._replaying: deque[Watcher] = deque()  # watchers whose receiver has capacity
        self._marks: deque[tuple[float, Watcher]] = deque()  # when each watcher is due for a progress mark
        self._closed: HoldfastError | None = None
        self._replayed = 0  # bytes in this turn
        self._ticks_behind = 0  # consecutive ticks

    def __len__(self) -> int:
        return len(self._all)

    # ---- what the watch service calls ------------------------------------------------------------

    def subscribe(
        self,
        keys: KeyRange,
        deliver: Callable[[WatchBatch], None],
        *,
        point: tuple[int, int] | None,
        among: KeyRange | None = None,
        or_snapshot: bool = False,
        needs_majority: bool = False,
        with_previous: bool = False,
        keys_only: bool = False,
        now: float = 0.0,
        replay_budget: ReplayBudget | None = None,
    ) -> Watcher:
        """Starts a watch. Its first batch is sent in the next turn.

        Args:
            keys: A range inside the shard.
            deliver: Called with every batch on the loop thread. It must only queue the batch.
            point: The (group, revision) to resume at. With None the watch starts now, or with a snapshot if
                `or_snapshot` is set.
            among: In a hashed namespace, the keys within `keys` that are watched, as in `Op`.
            or_snapshot: Whether to start with a snapshot if the events after the point are no longer kept.
            needs_majority: Whether the watch ends if its snapshot cannot be proven current.
            with_previous: Whether events include the previous value.
            keys_only: Whether events omit values.
            now: The monotonic time in seconds, for progress marks.
            replay_budget: A replay limit that the watches of one receiver share, in addition to the node's
                limit.

        Raises:
            HoldfastError: The watch is refused.
        """
        self._check_admission()
        replay_budgets = (
            (self.budget.replay_budget,)
            if replay_budget is None
            else (replay_budget, self.budget.replay_budget)
        )
        watcher = Watcher(
            self, self._group, keys, deliver, with_previous, keys_only, or_snapshot, among, replay_budgets,
            needs_majority,
        )  # fmt: skip
        ahead = point if point is not None and self._is_ahead(*point) else None
        if ahead is not None:
            watcher.line, watcher.cursor = ahead  # its resume point, should it end before the proof
        elif point is None and not or_snapshot:
            watcher.cursor = self._source.revision
        elif point is None or not self._position(watcher, point):
            if not or_snapshot:
                raise self._compacted()
            watcher.snapshot = SnapshotUnderWay(keys.start)
        self.budget.count += 1
        self._all[watcher] = None
        self._marks.append((now + MARK_EVERY, watcher))
        if ahead is not None:
            self._source.prove(lambda exc: self._proven(watcher, ahead, exc))
        elif watcher.snapshot is not None:
            self._prove_for_snapshot(watcher)
        else:
            self.resume(watcher)
        return watcher

    def cancel(self, watcher: Watcher) -> None:
        """Ends a watch without a last batch. Idempotent."""
        if watcher.closed:
            return
        watcher.closed = True
        watcher.backlog.clear()
        self.budget.count -= 1
        del self._all[watcher]
        self._leave_live(watcher)
        watcher.release(watcher.replayed_bytes)

    def mark(self, watcher: Watcher) -> int:
        """Advances a live watcher to the shard's current revision, and returns that revision."""
        watcher.cursor = self._source.revision
        return watcher.cursor

    def _is_ahead(self, group: int, revision: int) -> bool:
        """Returns whether a resume point refers to changes that this replica has not applied."""
        if group != self._group:
            if group > self._group:
                return True
            try:
                if not isinstance(self._source.resume(group, revision), int):
                    return False  # the group has ended, and its history is complete here
            except CompactedError:
                return False
        return revision > self._source.revision

    def _proven(self, watcher: Watcher, point: tuple[int, int], exc: HoldfastError | None) -> None:
        """Starts or ends a watch whose resume point was ahead of the replica, after the freshness check."""
        if watcher.closed:
            return
        if exc is not None:
            self._end(watcher, exc)
            return
        is_ahead = self._is_ahead(*point)
        if is_ahead or not self._position(watcher, point):
            if not watcher.or_snapshot:
                self._end(watcher, self._unknown_point(*point) if is_ahead else self._compacted())
                return
            watcher.line, watcher.snapshot = self._group, SnapshotUnderWay(watcher.keys.start)
        self.resume(watcher)

    def _prove_for_snapshot(self, watcher: Watcher) -> None:
        def begin(exc: HoldfastError | None) -> None:
            watcher.queued = False
            if exc is None or not watcher.needs_majority:
                self.resume(watcher)
            elif not watcher.closed:
                message = f"this replica cannot prove that its snapshot is current ({exc}): try another"
                self._end(watcher, error(Reason.NO_QUORUM, message))

        watcher.queued = True  # so nothing else queues it
        self._source.prove(begin)

    def _position(self, watcher: Watcher, point: tuple[int, int]) -> bool:
        """Sets a watcher's position in the shard's history to a resume point.

        Returns False if later events are gone, or if the point is not in this history.
        """
        try:
            position = self._source.resume(*point)
        except CompactedError:
            return False
        if not isinstance(position, int) and point[1] > position.revision:
            return False
        if isinstance(position, int):
            watcher.line, watcher.cursor = self._group, position
        else:
            watcher.line, watcher.cursor = position.group, point[1]
        return True

    def _check_admission(self) -> None:
        if self._closed is not None:
            raise self._closed
        if self.budget.count >= self.budget.limit:
            message = f"this node has {self.budget.limit} watchers, its limit; try another replica"
            raise error(Reason.BUSY, message, retry_after_ms=RETRY_AFTER_MS)

    # ---- what the shard calls ------------------------------------------------------------

    def publish(self, events: Sequence[Event]) -> None:
        """Sends the events of one entry to the live watchers. All revisions in it are complete."""
        if not (self._index or self._among):
            return
        events_by_watcher: dict[Watcher, list[Event]] = {}
        for event in events:
            for watcher in self._watching(event.key):
                if event.revision > watcher.cursor:
                    events_by_watcher.setdefault(watcher, []).append(event)
        encoded: dict[tuple[int, bool, bool], bytes] = {}
        revision = self._source.revision
        for watcher, matching in events_by_watcher.items():
            if not watcher.closed:
                self._send_live(watcher, matching, revision, encoded)

    def _watching(self, place: bytes) -> list[Watcher]:
        matching = self._index.match(place)
        if self._among:
            matching += [w for w in self._among.match(place[HASH_BYTES:]) if place in w.keys]
        return matching

    def turn(self) -> None:
        """Sends a bounded number of replayed batches, and requests another turn if there are more."""
        self._replayed = 0
        for _ in range(min(len(self._replaying), BATCHES_A_TURN)):
            watcher = self._replaying.popleft()
            watcher.queued = False
            if not watcher.closed and not watcher.must_wait():
                self._advance(watcher)
                for budget in watcher.replay_budgets:
                    budget.wake()
            if self._replayed >= TURN_BYTES:
                break
        if self._replaying:
            self._source.request_turn()

    def tick(self, now: float, behind: HoldfastError | None = None) -> None:
        """Sends progress marks, which are empty batches with a new resume point, to idle watchers.

        Call this every MARK_TICK seconds. If the replica lags, `behind` is the error that sends the live
        watchers to another replica.
        """
        self._ticks_behind = self._ticks_behind + 1 if behind is not None else 0
        if behind is not None and self._ticks_behind > 1:  # after a pause, heartbeats may be unread
            self._send_away(behind)
        revision = self._source.revision
        for _ in range(MARKS_A_TICK):
            if not self._marks or self._marks[0][0] > now:
                return
            _, watcher = self._marks.popleft()
            if watcher.closed:
                continue
            self._marks.append((now + MARK_EVERY, watcher))
            if watcher.live and not watcher.pending_bytes and watcher.cursor < revision:
                watcher.cursor = revision
                self._deliver(watcher, [], revision)

    def _send_away(self, why: HoldfastError) -> None:
        """Ends live watches so that they move to another replica.

        A snapshot is completed first, because this may be the last replica that is up.
        """
        live = (watcher for watcher in self._all if watcher.live)
        for watcher in list(live if self._ticks_behind == 2 else islice(live, LATE_ENDS_A_TICK)):
            watcher.cursor = max(watcher.cursor, self._source.revision)
            self._end(watcher, why)

    def reinstalled(self) -> None:
        """Makes live watchers replay the history after a snapshot has replaced the state."""
        for watcher in list(self._all):
            if watcher.live:
                self._leave_live(watcher)
                self.resume(watcher)

    def end_all(self, why: HoldfastError) -> None:
        """Ends all watches with the resume points that they have reached."""
        for watcher in list(self._all):
            self._end(watcher, why)

    def seal(self, why: HoldfastError) -> None:
        """Ends all watches with their resume points, and refuses new ones until `unseal`.

        All events of the state must have been published: live watchers get its revision as their resume
        point.
        """
        self._closed = why
        for watcher in list(self._all):
            if watcher.live:
                watcher.cursor = max(watcher.cursor, self._source.revision)
            self._end(watcher, why)

    def unseal(self) -> None:
        """Accepts watches again."""
        self._closed = None

    def resume(self, watcher: Watcher) -> None:
        """Queues a replaying watcher for the next turn if its receiver has capacity."""
        if not watcher.queued and watcher.has_capacity:
            watcher.queued = True
            self._replaying.append(watcher)
            self._source.request_turn()

    # ---- replay ------------------------------------------------------------

    def _advance(self, watcher: Watcher) -> None:
        """Sends one batch of the history or snapshot, or makes the watcher live."""
        if watcher.snapshot is not None and watcher.snapshot.reading:
            self._advance_snapshot(watcher, watcher.snapshot)
        elif watcher.backlog or self._fetch(watcher):
            self._send_backlog(watcher)
        if not watcher.live and not watcher.closed:
            self.resume(watcher)

    def _fetch(self, watcher: Watcher) -> bool:
        """Fills a watcher's backlog with the next events to replay from the shard's history.

        Returns False if there is nothing to send, or if the watch has become live or has ended.
        """
        watcher.then = None
        try:
            if watcher.line == self._group:
                events = self._source.events_after(watcher.cursor)
                # Some revisions have no events, so the history reaches to the state's revision.
                last = self._source.revision
            else:
                rest = self._source.resume(watcher.line, watcher.cursor)
                assert not isinstance(rest, int), "a line that has ended does not continue"
                events, last, watcher.then = rest.events, rest.revision, rest.then
        except CompactedError:
            self._overtaken(watcher)
            return False
        count, stopped_at = _fill_backlog(watcher, events)
        if not count and watcher.snapshot is None and watcher.then is None:
            self._go_live(watcher)
            return False
        if stopped_at is not None:
            last, watcher.then = stopped_at, None
        watcher.backlog_ends = last
        if not watcher.backlog:
            self._reach(watcher, last)
        return bool(watcher.backlog)

    def _send_backlog(self, watcher: Watcher) -> None:
        backlog = watcher.backlog
        events: list[bytes] = []
        size = 0
        while backlog and size < BATCH_BYTES:
            revision = backlog[0].revision
            while backlog and backlog[0].revision == revision:
                with_previous = watcher.with_previous and size < PREVIOUS_BYTES_MAX
                data = self._encode(backlog.popleft(), with_previous, watcher.keys_only)
                events.append(data)
                size += len(data) + EVENT_OVERHEAD
        if size > MERGED_BATCH_BYTES_MAX and watcher.line != self._group:
            self._end(watcher, self._compacted())
            return
        self._reach(watcher, revision if backlog else watcher.backlog_ends, events, size)

    def _reach(
        self, watcher: Watcher, revision: int, events: list[bytes] | None = None, size: int = 0
    ) -> None:
        """Moves the watcher to `revision` and delivers the events up to it."""
        watcher.cursor = revision
        shown = watcher.snapshot
        caught_up = shown is not None and revision >= shown.revisions[-1]
        if caught_up:
            watcher.snapshot = None
        if events or caught_up:
            point = watcher.point
            self._deliver(watcher, events or [], point, size, caught_up=caught_up)
        if watcher.then is not None and not watcher.backlog:
            (watcher.line, watcher.cursor), watcher.then = watcher.then, None

    def _advance_snapshot(self, watcher: Watcher, snapshot: SnapshotUnderWay) -> None:
        start, revision = snapshot.next, self._source.revision
        page, snapshot.next = self._source.page(start, watcher.keys.end, PAGE_KEYS, BATCH_BYTES)
        snapshot.read(start, revision)
        events = [self._encode(event, False, watcher.keys_only) for event in page if watcher.wants(event.key)]
        size = sum(map(len, events)) + EVENT_OVERHEAD * len(events)
        if snapshot.next:
            if events or not watcher.started:  # a page without watched keys needs no batch
                self._deliver(watcher, events, None, size)
            return
        snapshot.reading = False
        watcher.cursor = snapshot.revisions[0]
        if len(snapshot.revisions) == 1:  # nothing has changed since the first page: the snapshot is complete
            self._reach(watcher, revision, events, size)
        elif events:
            self._deliver(watcher, events, None, size)

    def _overtaken(self, watcher: Watcher) -> None:
        """Handles a replay whose next events have been compacted away.

        The watch switches to a snapshot if it allows one and has received nothing yet. Otherwise it ends.
        """
        if watcher.or_snapshot and not watcher.started:
            watcher.snapshot = SnapshotUnderWay(watcher.keys.start)
            watcher.line = self._group
            self._prove_for_snapshot(watcher)
        else:
            self._end(watcher, self._compacted())

    def _compacted(self) -> HoldfastError:
        oldest = self._source.oldest_revision
        message = f"events up to revision {oldest} are no longer kept; start with a snapshot (or_snapshot)"
        return error(Reason.COMPACTED, message, oldest_revision=oldest)

    def _unknown_point(self, group: int, revision: int) -> HoldfastError:
        last = self._source.revision
        message = (
            f"this cluster has no revision {revision} of shard {group}; shard {self._group} is at revision"
            f" {last}. If the cluster was created again, start with a snapshot (or_snapshot)"
        )
        return error(Reason.COMPACTED, message, oldest_revision=self._source.oldest_revision)

    # ---- live ------------------------------------------------------------

    def _go_live(self, watcher: Watcher) -> None:
        assert watcher.snapshot is None, "the events after a snapshot are replayed first"
        watcher.live = True
        if not (self._index or self._among):
            self._source.keep_events(True)
        if watcher.among is None:
            self._index.add(watcher.keys, watcher)
        else:
            self._among.add(watcher.among, watcher)
        if not watcher.started:
            self._deliver(watcher, [], watcher.cursor)

    def _leave_live(self, watcher: Watcher) -> None:
        if watcher.live:
            watcher.live = False
            if watcher.among is None:
                self._index.remove(watcher.keys, watcher)
            else:
                self._among.remove(watcher.among, watcher)
            if not (self._index or self._among):
                self._source.keep_events(False)

    def _send_live(
        self,
        watcher: Watcher,
        matching: list[Event],
        revision: int,
        encoded: dict[tuple[int, bool, bool], bytes],
    ) -> None:
        events: list[bytes] = []
        size, last = 0, watcher.cursor
        for event in matching:
            if size >= BATCH_BYTES and event.revision > last:
                if not self._deliver_live(watcher, events, last, size):
                    return
                events, size = [], 0
            with_previous = watcher.with_previous and size < PREVIOUS_BYTES_MAX
            key = (id(event), with_previous, watcher.keys_only)
            data = encoded.get(key)
            if data is None:
                data = encoded[key] = self._encode(event, with_previous, watcher.keys_only)
            events.append(data)
            size += len(data) + EVENT_OVERHEAD
            last = event.revision
        self._deliver_live(watcher, events, revision, size)

    def _deliver_live(self, watcher: Watcher, events: list[bytes], revision: int, size: int) -> bool:
        """Delivers a batch to a live watcher unless it is too slow. Returns False if the watch ended."""
        pending = watcher.pending_bytes
        if pending and pending + size > limits.WATCHER_QUEUE_BYTES_MAX:
            message = f"the receiver is too slow: {watcher.pending_bytes} bytes are queued for this watch"
            self._end(watcher, error(Reason.BUSY, message, retry_after_ms=RETRY_AFTER_MS))
            return False
        watcher.cursor = revision
        self._deliver(watcher, events, revision, size)
        return not watcher.closed

    # ---- delivery ------------------------------------------------------------

    def _deliver(
        self,
        watcher: Watcher,
        events: list[bytes],
        revision: int | None,
        size: int = 0,
        *,
        caught_up: bool = False,
    ) -> None:
        started = not watcher.started
        watcher.started = True
        size += EVENT_OVERHEAD
        watcher.pending_bytes += size
        if not watcher.live:
            self._replayed += size
            watcher.reserve(size)
        self._send(watcher, WatchBatch(events, size, revision, started, caught_up, None, watcher.line))

    def _end(self, watcher: Watcher, why: HoldfastError) -> None:
        """Ends a watch by sending a last batch that carries the error and the resume point."""
        point, started = watcher.point, not watcher.started
        self.cancel(watcher)
        self._send(watcher, WatchBatch([], 0, point, started, cancelled=why, group=watcher.line))

    def _send(self, watcher: Watcher, chunk: WatchBatch) -> None:
        try:
            watcher.deliver(chunk)
        except Exception:
            # A defect in one receiver must not cost the other watchers of the entry their events.
            logger.exception("a watcher's receiver failed; its watch has ended")
            self.cancel(watcher)


def _fill_backlog(watcher: Watcher, events: Iterable[Event]) -> tuple[int, int | None]:
    """Fills the watcher's backlog with whole revisions, up to the replay limits.

    Returns the number of events read and, if more events follow, the last revision read.
    """
    keys, wants, shown = watcher.keys, watcher.wants, watcher.snapshot
    watcher.backlog = backlog = deque[Event]()
    count = size = revision = 0
    for event in events:
        if event.revision != revision and (count >= REPLAY_EVENTS or size >= REPLAY_BYTES):
            return count, revision
        count, revision = count + 1, event.revision
        if event.key in keys and wants(event.key) and (shown is None or not shown.has_shown(event)):
            backlog.append(event)
            size += limits.EVENT_OVERHEAD_BYTES + len(event.key)
            size += len(event.record or b"") + len(event.previous or b"")
    return count, None
