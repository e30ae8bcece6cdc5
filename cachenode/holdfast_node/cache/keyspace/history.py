"""Keeps the latest changes of a shard in order, for watchers.

An event has the records before and after the change. event_log.py stores the events.

A *line* is a sequence of revisions. After a split or move, the target continues the revisions of its source,
so its own line may have started in an ancestor. A merge ends the lines of its sources and starts a new one.
The ended lines are kept as closed lines. Each leads into a later line, at the revision at which that line
started.

The parts of a split count the same revisions, each in its own line. If they are merged again, the group that
was split is in several closed lines. The revisions of one key always increase, across all lines. A watch at a
point of that group therefore gets the later events of all these lines, ordered by revision and still with
points of that group, and then continues in the shard's own line.

A target inherits the events of all keys of its source. The events of keys outside its range are filtered out
in chunks, one with each entry, because clients would otherwise wait tens of milliseconds for the first write
to the new shard.

Invariants:
- The events of a line are ordered by revision. Whole revisions are dropped, oldest first, so a watch that
  resumes at `oldest_revision` or later misses nothing and never sees half a revision.
- Readers only ever see events of the shard's own keys.
- Closed lines are trimmed first. The `next` of a closed line always names a later line.
- A known group is in all lines that continue its revisions (but see `_lines_of`).
- Trimming depends only on the log. Nothing is trimmed until all inherited events have been filtered.

The watches themselves are in shard/watch_hub.py.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from heapq import heapify, heappop, heapreplace, merge
from itertools import pairwise
from operator import attrgetter
from typing import NamedTuple

from holdfast.keys import KeyRange
from holdfast.types import EventKind
from holdfast.units import EVERYWHERE

from holdfast_node.cache.keyspace.event_log import Block, Change, EventLog
from holdfast_node.cache.keyspace.record import HEADER, HEADER_BYTES
from holdfast_node.feature_levels import REJOINED_LEVEL
from holdfast_node.limits import (
    EVENT_OVERHEAD_BYTES,
    FILTERED_EVENTS_PER_ENTRY,
    HISTORY_TRIM_MAX,
    LINEAGE_GROUPS_MAX,
)

# Plain integers save the look-up of an enum member on every write.
PUT, DELETED, EXPIRED, EVICTED = map(
    int, (EventKind.PUT, EventKind.DELETED, EventKind.EXPIRED, EventKind.EVICTED)
)
TOUCHED = int(EventKind.TOUCHED)


class Chunk(NamedTuple):
    """Consecutive events from a shard's history. Readers must ignore the events outside `keys`."""

    events: EventLog
    keys: KeyRange = EVERYWHERE


class Inherited:
    """Events inherited from a source shard, which are gradually filtered to the new shard's range.

    Attributes:
        kept: The older events, which have passed the filter.
        kept_bytes: The size of `kept`.
        rest: The newer events, which have not been filtered yet.
    """

    __slots__ = ("_keys", "kept", "kept_bytes", "rest")

    def __init__(self, events: EventLog, keys: KeyRange) -> None:
        """Takes ownership of `events`. `keys` is the range of the new shard."""
        self._keys = keys
        self.rest = events
        self.kept = EventLog()
        self.kept_bytes = 0

    def sift(self, count: int) -> int:
        """Filters up to `count` events. Returns the part of `count` that is left over."""
        visited = min(count, len(self.rest))
        events = [self.rest.oldest().popleft() for _ in range(visited)]
        matching = [event for event in events if event[1] in self._keys]
        self.kept.newest += matching
        self.kept.pack()
        self.kept_bytes += sum([event[5] for event in matching])
        return count - visited

    def chunks(self) -> list[Chunk]:
        """Returns copies of the filtered and the unfiltered events."""
        return [Chunk(self.kept.copy()), Chunk(self.rest.copy(), self._keys)]

    def __repr__(self) -> str:
        return f"<Inherited {len(self.kept)} kept, {len(self.rest)} to sift>"


class CompactedError(LookupError):
    """The requested events are no longer kept. A watch can start at `oldest_revision`."""

    def __init__(self, oldest_revision: int) -> None:
        super().__init__(f"history begins after revision {oldest_revision}")
        self.oldest_revision = oldest_revision


class Event(NamedTuple):
    """A change of one key.

    Attributes:
        record: The record after the change, or None if the key was removed.
        previous: The record before the change, or None if the key did not exist.
    """

    kind: int
    key: bytes
    revision: int
    record: bytes | None
    previous: bytes | None

    @property
    def value(self) -> bytes | None:
        """The value after the change; None if the key was removed."""
        return None if self.record is None else self.record[HEADER_BYTES:]

    @property
    def previous_value(self) -> bytes | None:
        """The value before the change; None if the key did not exist."""
        return None if self.previous is None else self.previous[HEADER_BYTES:]

    @property
    def deadline_ms(self) -> int:
        """The time at which the key expires after the change, or 0 if it does not expire."""
        if self.record is None:
            return 0
        deadline: int = HEADER.unpack_from(self.record)[2]
        return deadline


def change_of(kind: int, key: bytes, revision: int, record: bytes | None, previous: bytes | None) -> Change:
    """Returns an event in the form in which the history stores it."""
    count = EVENT_OVERHEAD_BYTES + len(key)
    if record is not None:
        count += len(record)
    if previous is not None:
        count += len(previous)
    return (kind, key, revision, record, previous, count)


def event_of(change: Change) -> Event:
    """Converts a stored event to the form that watchers receive."""
    return Event(change[0], change[1], change[2], change[3], change[4])


def with_author(change: Change, author: tuple[str, int]) -> Change:
    """Returns the change with its author and stamp added."""
    return (*change[:5], change[5] + EVENT_OVERHEAD_BYTES + len(author[0]), author)


def author_of(change: Change) -> tuple[str, int]:
    """Returns the author and the stamp of a change, or ('', 0) if they were not kept."""
    return next(iter(change[6:]), ("", 0))


class RemainingEvents(NamedTuple):
    """The events from before a merge that a resuming watch has not seen yet.

    Attributes:
        group: The group that the points of these events name.
        events: The later events of one or more closed lines. Read them once, before the history changes.
        revision: The last revision of those lines.
        then: The point (group, revision) at which the watch continues. Its events are newer than all these.
    """

    group: int
    events: Iterable[Event]
    revision: int
    then: tuple[int, int]


class ClosedLine:
    """The history of a shard that ended in a merge. snapshot.proto describes its fields.

    Attributes:
        inherited: Older events that have not been filtered yet. They are not included in the counts.
    """

    __slots__ = ("at", "byte_count", "events", "groups", "inherited", "next", "oldest_revision", "revision")

    def __init__(
        self, groups: tuple[int, ...], oldest_revision: int, revision: int, next_line: int, at: int,
        events: EventLog | None = None, byte_count: int = 0,
    ) -> None:  # fmt: skip
        self.groups = groups
        self.oldest_revision = oldest_revision
        self.revision = revision
        self.next = next_line
        self.at = at
        self.events = EventLog() if events is None else events.copy()
        self.inherited: Inherited | None = None
        self.byte_count = byte_count

    def metadata(self) -> tuple[tuple[int, ...], int, int, int, int]:
        """Returns all fields of the line except its events and their size."""
        return self.groups, self.oldest_revision, self.revision, self.next, self.at


class History:
    """A shard's events after `oldest_revision`, and the events of the shards merged into it.

    Attributes:
        inherited: Older events of the shard's own line that have not been filtered or counted yet.
    """

    __slots__ = (
        "byte_count", "closed", "closed_events", "events", "groups", "inherited", "oldest_revision",
        "sift_entries",
    )  # fmt: skip

    def __init__(self) -> None:
        self.events = EventLog()
        self.inherited: Inherited | None = None
        # The number of entries that still filter inherited events. Until it is 0, nothing is trimmed.
        self.sift_entries = 0
        # The size of all lines.
        self.byte_count = 0
        # Events up to and including this revision are gone.
        self.oldest_revision = 0
        # The ancestors whose revisions the shard's own line continues, in increasing order.
        self.groups: tuple[int, ...] = ()
        self.closed: list[ClosedLine] = []
        self.closed_events = 0

    def __repr__(self) -> str:
        return (
            f"<History events={self.event_count} bytes={self.byte_count} oldest={self.oldest_revision} "
            f"closed={len(self.closed)}>"
        )

    @property
    def event_count(self) -> int:
        """The number of events in the history, except inherited ones that are still being filtered."""
        return len(self.events) + self.closed_events

    def add(self, event: Change) -> None:
        """Appends an event to the shard's history."""
        self.events.newest.append(event)
        self.byte_count += event[5]

    def sign(self, first: int, author: tuple[str, int]) -> None:
        """Adds the author to the events from position `first` on, except to expiries and evictions."""
        for event in reversed([self.events.newest.pop() for _ in range(first, len(self.events))]):
            self.byte_count -= event[5]
            self.add(event if event[0] in (EXPIRED, EVICTED) else with_author(event, author))

    def add_closed(self, line: ClosedLine) -> None:
        """Appends the history of a merged shard to `closed`, and counts its events."""
        self.closed.append(line)
        self.closed_events += len(line.events)
        self.byte_count += line.byte_count

    def add_to_closed(self, line: ClosedLine, event: Change) -> None:
        """Appends an event to the history of a shard that ended in a merge."""
        line.events.newest.append(event)
        line.byte_count += event[5]
        self.closed_events += 1
        self.byte_count += event[5]

    def add_block(self, closed: ClosedLine | None, block: Block) -> None:
        """Appends a block of events to a closed line, or to the shard's own line if `closed` is None."""
        (closed or self).events.add_block(block)
        self.byte_count += block.counted_bytes
        if closed is not None:
            closed.byte_count += block.counted_bytes
            self.closed_events += block.count

    def sift(self) -> None:
        """Filters the next chunk of the inherited events. It is called once for each entry."""
        self.sift_entries -= 1
        left = FILTERED_EVENTS_PER_ENTRY
        for line in self._lines():
            if left and line.inherited is not None:
                left = line.inherited.sift(left)
                self._absorb_inherited(line)

    def _sift_all(self) -> None:
        """Filters all inherited events now. This does not change when the history is trimmed."""
        for line in self._lines():
            if line.inherited is not None:
                line.inherited.sift(len(line.inherited.rest))
                self._absorb_inherited(line)

    def _absorb_inherited(self, line: ClosedLine | History) -> None:
        """Prepends a source shard's events to this line of the history, once all are filtered."""
        inherited = line.inherited
        if inherited is None or inherited.rest:
            return
        line.inherited = None
        self.byte_count += inherited.kept_bytes
        if line is not self:
            line.byte_count += inherited.kept_bytes
            self.closed_events += len(inherited.kept)
        inherited.kept.extend(line.events)
        line.events = inherited.kept

    def _lines(self) -> Iterator[ClosedLine | History]:
        yield from self.closed
        yield self

    def chunks(self) -> list[list[Chunk]]:
        """Returns a copy of each line's events, without visiting them. The shard's own line comes first."""
        return [_chunks(self), *map(_chunks, self.closed)]

    def trim(self, events_max: int, bytes_max: int, level: int) -> None:
        """Drops whole revisions until the bounds hold or HISTORY_TRIM_MAX events are dropped."""
        left = HISTORY_TRIM_MAX
        if self.closed_events and level >= REJOINED_LEVEL:
            left = self._trim_side_by_side(left, events_max - len(self.events), bytes_max)
        elif self.closed_events:
            for line in self.closed:
                left -= self._trim(line, left, events_max - len(self.events), bytes_max)
        if not self.closed_events:
            self._trim(self, left, events_max, bytes_max)

    def _trim_side_by_side(self, left: int, events_max: int, bytes_max: int) -> int:
        """Drops the lowest revisions across all closed lines, and returns the unused part of `left`.

        If the lines were trimmed one by one, one part of a split would lose its latest events while the other
        kept much older ones.
        """
        firsts = [(line.events.oldest()[0][2], at) for at, line in enumerate(self.closed) if line.events]
        heapify(firsts)
        while firsts and left > 0 and (self.byte_count > bytes_max or self.closed_events > events_max):
            at = firsts[0][1]
            line = self.closed[at]
            left -= self._trim(line, 1, events_max, bytes_max)
            if line.events:
                heapreplace(firsts, (line.events.oldest()[0][2], at))
            else:
                heappop(firsts)
        return left

    def _trim(self, line: ClosedLine | History, left: int, events_max: int, bytes_max: int) -> int:
        """Drops a line's oldest revisions while a bound is exceeded, and returns the number of events.

        It stops after about `left` events.
        """
        events = line.events
        before = len(events)
        others = self.closed_events - before if line is not self else 0
        held = size = self.byte_count
        # Every write is dropped here once, so the loop uses only local names.
        count, least, most, revision = before, before - left, events_max - others, -1
        oldest = events.oldest()
        while count and (((size > bytes_max or count > most) and count > least) or oldest[0][2] == revision):
            event = oldest.popleft()
            oldest = oldest or events.oldest()
            revision = event[2]
            size -= event[5]
            count -= 1
        if count < before:
            self.byte_count, line.oldest_revision = size, revision
        if line is not self:
            self.closed_events = len(events) + others
            line.byte_count -= held - self.byte_count
        return before - len(events)

    def after(self, revision: int) -> Iterator[Event]:
        """Returns the events of the shard's own line after `revision`, in order.

        The caller must read them before the history changes. Raises CompactedError if some are gone.
        """
        if revision < self.oldest_revision:
            raise CompactedError(self.oldest_revision)
        return _after(self, revision)

    def resume(self, group: int, revision: int, own_group: int) -> int | RemainingEvents:
        """Returns where a watch resumes after `revision` of `group`, which is this group or an ancestor.

        The result is a revision of the shard's own line, or the remaining events of closed lines. Raises
        CompactedError if the group is not known here, or if later events are gone.
        """
        if group == own_group or group in self.groups:
            return revision
        lines = self._lines_of(group)
        if not lines or not self._has_all_after(lines, revision):
            raise CompactedError(self.oldest_revision)
        last = lines[-1]  # This line leads into the shard's own line.
        if len(lines) == 1:
            return RemainingEvents(
                last.groups[-1], _after(last, revision), last.revision, (own_group, last.at)
            )
        events = merge(*(_after(line, revision) for line in lines), key=attrgetter("revision"))
        return RemainingEvents(group, events, last.at, (own_group, last.at))

    def _lines_of(self, group: int) -> list[ClosedLine]:
        """Returns the closed lines that may have later events of a group's keys, or [] if it is unknown.

        A merge before REJOINED_LEVEL may have forgotten the group in some lines, which a second merge then
        joined to a line that knows it. Nothing records this, so after two merges all lines of later groups
        are included. If such a line turns out to have other keys, the watch skips its events.
        """
        known = [line for line in self.closed if group in line.groups]
        if not known or (known[0].groups[-1] == group and not known[0].next):  # a source of the last merge
            return known
        later = [line for line in self.closed if line.groups[-1] >= group]
        return later if any(line.next for line in later) else known

    def _has_all_after(self, lines: list[ClosedLine], revision: int) -> bool:
        """Returns whether these lines and the shard's own line have every event after `revision`.

        That includes the events of any source line that was dropped.
        """
        for number, line in enumerate(self.closed, 1):
            starts = [source.at for source in self.closed if source.next == number]
            if line in lines and line.oldest_revision > max(revision, starts[0] if len(starts) > 1 else 0):
                return False
        return self.oldest_revision <= max(revision, lines[-1].at)

    def free(self, count: int) -> int:
        """Drops about `count` events of a state that is no longer used.

        Returns the part of `count` that is left over.
        """
        for line in self._lines():
            count = line.events.free(count)
            if line.inherited is not None:
                count = line.inherited.rest.free(count)
        return count

    # ---- hand-over ------------------------------------------------------------------------------------

    def cut(self, start: bytes, end: bytes, source: int, level: int) -> History:
        """Returns the history of [start, end), for a target that continues the revisions of `source`.

        Events of other keys are filtered out later.
        """
        self._sift_all()
        part = History()
        part.oldest_revision = self.oldest_revision
        part.groups = (*self.groups, source)
        keys = KeyRange(start, end)
        if keys == EVERYWHERE:
            part.events, part.byte_count = self.events.copy(), self._own_bytes()
        else:
            part.inherited = Inherited(self.events.copy(), keys)
        for line in self.closed:
            new_line = ClosedLine(*line.metadata())
            if keys == EVERYWHERE:
                new_line.events, new_line.byte_count = line.events.copy(), line.byte_count
            else:
                new_line.inherited = Inherited(line.events.copy(), keys)
            part.add_closed(new_line)
        part._forget(level)
        left = sum(len(line.inherited.rest) for line in part._lines() if line.inherited is not None)
        part.sift_entries = -(-left // FILTERED_EVENTS_PER_ENTRY)
        return part

    @staticmethod
    def joined(parts: Sequence[tuple[History, int, int]], revision: int, level: int) -> History:
        """Returns the history for the target of a merge, with a new line that starts at `revision`.

        `parts` has the history, the group and the last revision of each source.
        """
        for history, _, _ in parts:
            history._sift_all()
        whole = History()
        whole.oldest_revision = revision
        lines = sum(len(history.closed) for history, _, _ in parts)
        for number, (history, _, _) in enumerate(parts, 1):
            base = len(whole.closed)
            for line in history.closed:
                groups, oldest, last, following, at = line.metadata()
                leads_to = base + following if following else lines + number
                whole.add_closed(ClosedLine(groups, oldest, last, leads_to, at, line.events, line.byte_count))
        for history, group, last in parts:
            groups, oldest, held = (*history.groups, group), history.oldest_revision, history._own_bytes()
            whole.add_closed(ClosedLine(groups, oldest, last, 0, revision, history.events, held))
        whole._forget(level)
        return whole

    def _own_bytes(self) -> int:
        """Returns the size of the history, excluding the events from before a merge."""
        return self.byte_count - sum(line.byte_count for line in self.closed)

    def _forget(self, level: int) -> None:
        """Forgets all but the newest LINEAGE_GROUPS_MAX Raft groups in the shard's ancestry.

        Group IDs only increase over a key's life, so a group that one source of a merge has forgotten is
        forgotten in the target too. This does not hold before REJOINED_LEVEL, where a group that is in two
        lines is also forgotten.
        """
        known = sorted([*self.groups, *(group for line in self.closed for group in line.groups)])
        if level >= REJOINED_LEVEL:
            known, twice = sorted(set(known)), set[int]()
        else:
            twice = {group for group, following in pairwise(known) if group == following}
        keep = [group for group in known if group not in twice][-LINEAGE_GROUPS_MAX:]
        if keep == known:
            return
        self.groups = tuple(group for group in self.groups if group in keep)
        self.byte_count = self._own_bytes()
        lines, self.closed, self.closed_events = self.closed, [], 0
        # A line is dropped with its last group, or with the line that it leads into, which is later in the
        # list.
        kept = [False] * len(lines)
        for at in range(len(lines) - 1, -1, -1):
            line = lines[at]
            line.groups = tuple(group for group in line.groups if group in keep)
            kept[at] = bool(line.groups) and (not line.next or kept[line.next - 1])
        for at, line in enumerate(lines):
            if kept[at]:
                line.next = sum(kept[: line.next])
                self.add_closed(line)


def _after(line: ClosedLine | History, revision: int) -> Iterator[Event]:
    for chunk in () if line.inherited is None else line.inherited.chunks():
        yield from (event_of(change) for change in chunk.events.after(revision) if change[1] in chunk.keys)
    yield from map(event_of, line.events.after(revision))


def _chunks(line: ClosedLine | History) -> list[Chunk]:
    inherited = [] if line.inherited is None else line.inherited.chunks()
    return [*inherited, Chunk(line.events.copy())]
