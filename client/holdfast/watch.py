"""Watches: the iterator that a program reads, and the parts it consists of, one for each shard.

Invariants:

- The caller sees every change of a shard once and in order, even if nodes fail or streams break. Each part
  resumes at the last point it received and drops changes up to that point.
- `Watch.points` covers only what the caller has iterated over.
- An interrupted snapshot starts again with a new mark, because keys may have been deleted in between.

Shards may split and merge during a watch. After a split, a part is cut into one part for each new shard, and
all resume at its point. After a merge, several parts share one shard. Points are ordered by (group,
revision): group ids only grow over the life of a key, so a point stays valid after its group has ended.

If the caller is slow, a part pauses: above `BUFFER_EVENTS_MAX` buffered events its subscription is cancelled,
and resumed from its point when half of them have been read. A snapshot cannot be resumed in the middle, so it
is buffered as a whole.

In a hashed namespace the keys of parts and points are places (units.py). A watch of keys in several units has
a part in every shard.

`_watch_streams.py` subscribes the parts at nodes. Nothing there keeps a watch alive: a watch that the program
drops without closing it ends.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, NoReturn, Protocol, Self

from holdfast._process import fork_guard
from holdfast._process.home_loop import HomeLoop, running_loop
from holdfast._shared.protocol import wire
from holdfast._shared.retry import not_started
from holdfast.errors import HoldfastError, InvalidTypeError, Reason
from holdfast.keys import KeyRange
from holdfast.token import other_origin
from holdfast.types import Event, EventKind, Mark, MarkKind, WatchPoint
from holdfast.units import ORDERED

__all__ = [
    "BUFFER_EVENTS_MAX",
    "ORDERED",
    "Event",
    "EventKind",
    "HoldfastError",
    "InvalidTypeError",
    "KeyRange",
    "Mark",
    "MarkKind",
    "Reason",
    "Watch",
    "WatchDriver",
    "WatchPart",
    "WatchPoint",
    "other_origin",
]

BUFFER_EVENTS_MAX: Final = 8192

_awaited: Final[set[Watch]] = set()
"""The watches that a task is waiting for.

The event loop does not keep such a task alive if only the watch refers to it, so this set keeps both alive
until an item arrives.
"""


class WatchDriver(Protocol):
    """Delivers changes to watches: `WatchSubscriptions` for a cluster, or the fake of testing.py."""

    def start(self, watch: Watch) -> None:
        """Starts to deliver changes to the watch."""

    def resume(self, watch: Watch, part: WatchPart) -> None:
        """Resumes a paused watch part once the caller has read enough of its buffered events."""

    def stop(self, watch: Watch) -> None:
        """Stops delivering changes to the watch."""

    def close(self) -> None:
        """Ends all watches."""


class WatchPart:
    """The part of a watch that one shard serves."""

    __slots__ = (
        "_watch",
        "attempts",
        "buffered",
        "group",
        "in_snapshot",
        "keys",
        "node",
        "paused",
        "pieces",
        "point",
        "proven_ms",
        "seen",
        "tried",
        "was_refused",
    )

    def __init__(
        self, watch: Watch, keys: KeyRange, point: WatchPoint | None, *, weakly: bool = False
    ) -> None:
        """Creates a watch part that starts at `point`. With `weakly`, it does not keep its watch alive."""
        self._watch: Callable[[], Watch | None] = weakref.ref(watch) if weakly else lambda: watch
        self.keys = keys
        self.point = self.seen = None if point is None else self.here(point)
        # `point` is the last point received, and `seen` is the last one that the caller has iterated to.
        self.pieces: list[WatchPart] = []  # the parts this one was cut into
        self.group = 0  # group of the last subscription
        self.proven_ms = float("-inf")  # it has received all changes from before this time (`elapsed_ms`)
        self.in_snapshot = False
        self.buffered = 0
        self.paused = False
        self.attempts = 0
        self.tried = 0
        self.was_refused = False  # its snapshot waits for a majority
        self.node = 0

    @property
    def watch(self) -> Watch:
        """The watch that this part belongs to. Raises ReferenceError if it was garbage-collected."""
        watch = self._watch()
        if watch is None:
            raise ReferenceError("the watch no longer exists: the program dropped it without closing it")
        return watch

    def held(self) -> Watch | None:
        """Returns the watch, or None if it has been garbage-collected."""
        return self._watch()

    def here(self, point: WatchPoint) -> WatchPoint:
        """Returns a copy of a resume point, with its key range replaced by this watch part's range."""
        return WatchPoint(point.group, point.revision, *self.keys, point.cluster_id, point.incarnation)

    def cut(self, keys: KeyRange) -> WatchPart:
        """Splits off a new watch part for a subrange of the keys, starting at this part's resume point."""
        chunk = WatchPart(self.watch, keys, self.point, weakly=isinstance(self._watch, weakref.ref))
        chunk.seen = None if self.seen is None else chunk.here(self.seen)
        self.pieces.append(chunk)
        return chunk

    def has_seen(self, point: WatchPoint) -> None:
        """Records that the caller has read up to `point`, in this watch part and those split from it.

        A part's buffered events come before the events of the parts cut from it.
        """
        self.seen = self.here(point)
        for chunk in self.pieces:
            chunk.has_seen(point)

    def __repr__(self) -> str:
        return f"<WatchPart {self.keys}, at {self.point}, {self.buffered} buffered>"


class Watch:
    """An async iterator over the changes to a range of keys. Create it with `Client.watch`.

    It yields an `Event` for each change and, with `or_snapshot`, a `Mark` at each end of a snapshot. Close
    it, or use it in `async with`. For a watch from now, that waits until every shard has accepted it, or
    raises `DeadlineError` after the client's timeout.
    """

    shows_events = True
    """Whether the application receives the events, in which case its `SESSION` reads must reflect them."""

    def __init__(
        self,
        driver: WatchDriver,
        namespace: str,
        keys: KeyRange,
        points: Sequence[WatchPoint] = (),
        *,
        or_snapshot: bool = False,
        with_previous: bool = False,
        keys_only: bool = False,
        timeout_s: float = math.inf,
    ) -> None:
        self.namespace = namespace
        self.keys = keys
        self.units = ORDERED  # how the namespace places its keys, read from the map when the watch starts
        self.or_snapshot = or_snapshot
        self.with_previous = with_previous
        self.keys_only = keys_only
        self.parts: list[WatchPart] = []
        self._driver = driver
        self._timeout_s = timeout_s
        self._given = tuple(points)
        # Buffer: the item, its part, and the point that is reached when the caller has taken the item.
        self._items: deque[tuple[Event | Mark | None, WatchPart, WatchPoint | None]] = deque()
        self._arrived: asyncio.Future[None] | None = None
        self._failure: HoldfastError | None = None
        self._closed = False
        self._process = fork_guard.OwnerProcess()
        self._home = HomeLoop(may_move=getattr(driver, "may_move", False))  # only the fake's watches may
        driver.start(self)

    @property
    def points(self) -> tuple[WatchPoint, ...]:
        """The position after the last item read. Pass it as `from_` to a later watch to resume there."""
        if not self.parts:  # it waits for the shard map
            return self._given
        return tuple(part.seen for part in self.parts if part.seen is not None)

    def given(self, keys: KeyRange, group: int) -> list[tuple[KeyRange, WatchPoint | None]]:
        """Splits a shard's keys into ranges, each paired with its resume point from `from_`.

        After shards have merged, the caller has several points for one shard, each for its own keys.
        """
        bounds = {bound for point in self._given for bound in (point.start, point.end)}
        cuts = sorted(bound for bound in bounds if bound > keys.start and bound in keys)
        chunks: list[tuple[KeyRange, WatchPoint | None]] = []
        for start, end in itertools.pairwise((keys.start, *cuts, keys.end)):
            chunk, point = KeyRange(start, end), self.given_point(KeyRange(start, end), group)
            if chunks and _order(chunks[-1][1]) == _order(point):
                chunk = KeyRange(chunks.pop()[0].start, end)
            chunks.append((chunk, point))
        return chunks

    def given_point(self, keys: KeyRange, group: int) -> WatchPoint | None:
        """Returns the latest resume point in `from_` that covers a key range, or None if none applies.

        A point without a range covers all keys of its own group. If no point covers the keys, the latest
        point without a range is used, or else the earliest point of this group.
        """
        bare = [p for p in self._given if not p.start and not p.end]
        covering = [p for p in self._given if p not in bare and KeyRange(p.start, p.end).covers(keys)]
        covering += [p for p in bare if p.group == group]
        same = [p for p in self._given if p.group == group]
        return max(covering or bare, key=_order, default=None) or min(same, key=_order, default=None)

    def drop_foreign(self, cluster_id: str, incarnation: int = 0) -> bool:
        """Discards the `from_` resume points if any is from another cluster, and returns whether it did.

        Another incarnation counts as another cluster. All points are dropped, because a remaining one would
        be applied to the keys of the others.
        """
        dropped = any(other_origin(p.cluster_id, p.incarnation, cluster_id, incarnation) for p in self._given)
        self._given = () if dropped else self._given
        return dropped

    def shown(self, event: Event) -> Event:
        """Returns the event without the fields that the caller did not request."""
        value = None if self.keys_only else event.value
        return event._replace(value=value, previous=event.previous if self.with_previous else None)

    # ---- called by the driver ----

    def events_in(self, response: Any) -> list[Event]:
        """Decodes the events of a node's response, for `feed`."""
        return wire.watch_events(response)

    def feed(
        self,
        part: WatchPart,
        events: Iterable[Event],
        point: WatchPoint | None,
        *,
        caught_up: bool = False,
    ) -> None:
        """Adds the events of one watch response to the buffer that the caller iterates over.

        Args:
            part: The part that received the response.
            events: Complete revisions of the point's group, or part of a snapshot.
            point: The position after these events, or None during a snapshot.
            caught_up: Whether the snapshot is complete.
        """
        events = list(events)
        if point is not None and part.point is not None and _order(point) < _order(part.point):
            events = [event for event in events if event.kind is EventKind.SNAPSHOT]
            point = point if caught_up else None  # already received before
        changes = [event for event in events if event.kind is not EventKind.SNAPSHOT]
        snapshot = [event for event in events if event.kind is EventKind.SNAPSHOT]
        if snapshot or caught_up:
            self.begin_snapshot(part)
        for event in snapshot:
            self._items.append((event, part, None))
        if point is not None:
            point = part.here(point)
            if part.point is None and not self.or_snapshot:
                # The caller may stop at an item of another part, and must then resume this one at its start.
                part.has_seen(point._replace(revision=changes[0].revision - 1) if changes else point)
        if caught_up:
            part.in_snapshot = False
            base = None if changes else point
            self._mark(part, MarkKind.CAUGHT_UP, base)
            part.point = part.point if base is None else base
        changes = [event for event in changes if _is_new(event, part.point, point)]
        self._append(part, changes, point)
        part.buffered += len(snapshot) + len(changes)
        if point is not None and not part.in_snapshot:
            part.point = point
        self._notify()

    def begin_snapshot(self, part: WatchPart) -> None:
        """Marks the start of the part's snapshot, unless it has begun."""
        if not part.in_snapshot:
            part.in_snapshot = True
            self._mark(part, MarkKind.SNAPSHOT_BEGINS, None)

    def _append(self, part: WatchPart, changes: list[Event], point: WatchPoint | None) -> None:
        """Adds change events to the watch's buffer in order.

        The last event of each revision carries the resume point for that revision.
        """
        for at, event in enumerate(changes):
            last = at + 1 == len(changes) or changes[at + 1].revision != event.revision
            seen = None
            if last and point is not None:
                seen = point._replace(revision=event.revision) if at + 1 < len(changes) else point
            self._items.append((event, part, seen))
        if not changes and point is not None and not part.in_snapshot:
            if self._items and self._items[-1][0] is None and self._items[-1][1] is part:
                self._items.pop()  # keep only the latest progress point while the caller does not read
            self._items.append((None, part, point))

    def _mark(self, part: WatchPart, kind: MarkKind, point: WatchPoint | None) -> None:
        units = self.units if self.units.hashed else None
        self._items.append((Mark(kind, *part.keys, units) if self.or_snapshot else None, part, point))

    def is_full(self, part: WatchPart) -> bool:
        """Returns whether the part has buffered so many events that it must pause."""
        return part.buffered > BUFFER_EVENTS_MAX and not part.in_snapshot

    def fail(self, failure: HoldfastError) -> None:
        """Ends the watch with an error. The caller receives it after the buffered items."""
        if self._failure is None:
            self._failure = failure
            self._driver.stop(self)
            self._notify()

    def _notify(self) -> None:
        if self._arrived is not None and not self._arrived.done():
            self._arrived.set_result(None)

    # ---- the caller's side ----

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event | Mark:
        self._process.check()
        if running_loop() is not self._home.loop:
            self._home.check()
        while True:
            while self._items:
                item, part, seen = self._items.popleft()
                self._has_seen(part, item, seen)
                if item is not None:
                    return item
            if self._closed:
                raise StopAsyncIteration
            if self._failure is not None:
                raise self._failure
            await self._wait_for_driver()

    async def _wait_for_driver(self) -> None:
        self._arrived = asyncio.get_running_loop().create_future()
        _awaited.add(self)
        try:
            await self._arrived
        finally:
            _awaited.discard(self)

    def _has_seen(self, part: WatchPart, item: Event | Mark | None, seen: WatchPoint | None) -> None:
        if seen is not None:
            part.has_seen(seen)
        if isinstance(item, Event):
            part.buffered -= 1
            if part.paused and part.buffered <= BUFFER_EVENTS_MAX // 2:
                part.paused = False
                self._driver.resume(self, part)

    async def aclose(self) -> None:
        """Ends the watch. `points` remains readable."""
        if not self._closed and not self._process.is_inherited:
            self._home.check()
            self._closed = True
            self._driver.stop(self)
            self._items.clear()
            self._notify()

    @property
    def _may_miss_writes(self) -> bool:
        """Whether the watch starts from now, and a shard has not yet said where that is."""
        if self.or_snapshot or self._given or self.over:
            return False
        return not self.parts or any(part.point is None for part in self.parts)

    async def __aenter__(self) -> Self:
        try:
            async with asyncio.timeout(self._timeout_s):
                while self._may_miss_writes:
                    await self._wait_for_driver()
        except TimeoutError:
            raise not_started(self._timeout_s) from None
        finally:
            if self._may_miss_writes:
                await self.aclose()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.aclose()

    # ---- common mistakes ----

    if not TYPE_CHECKING:  # hidden, so that type checkers report these uses as mistakes

        def __iter__(self) -> NoReturn:
            self._misused()

        def __await__(self) -> NoReturn:
            self._misused()

        def __enter__(self) -> NoReturn:
            self._misused()

        def __exit__(self, *_: object) -> None:
            """Does nothing. It exists only because `with` looks it up before calling `__enter__`."""

        def _misused(self) -> NoReturn:
            message = (
                "write `async with client.watch(...) as changes:` and `async for change in changes:`;"
                " with a client of connect_blocking write `with` and `for`"
            )
            raise InvalidTypeError(Reason.INVALID, message)

    @property
    def over(self) -> bool:
        """Whether the watch has ended, so that no more items arrive."""
        return self._closed or self._failure is not None

    def __repr__(self) -> str:
        return f"<Watch {self.namespace} {self.keys}, {len(self._items)} waiting, {self.parts}>"


def _is_new(event: Event, at: WatchPoint | None, now: WatchPoint | None) -> bool:
    """Returns whether the event is newer than `at`, the last resume point that the watch received.

    Revisions of different groups are not comparable, so an event from a later group is always new.
    """
    return at is None or now is None or at.group != now.group or event.revision > at.revision


def _order(point: WatchPoint | None) -> tuple[int, int]:
    """Returns a sort key that orders the resume points for one key from oldest to newest."""
    return (0, 0) if point is None else (point.group, point.revision)
