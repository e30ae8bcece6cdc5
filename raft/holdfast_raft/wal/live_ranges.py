"""Tracks which segments hold live entries, to decide which segments can be deleted.

A live range is a run of entries of one group in one segment.

Invariants:
- The live ranges of a group are sorted by index, do not overlap, and together form its log.
- `Segment.range_count` counts the live ranges of all groups in the segment.
- A segment without live ranges can be deleted once all records up to its `released_lsn` are durable. These
  are the records that replaced its entries (bases, truncations and copies).

`LiveRange.bytes` is exact until the range is trimmed. After that it is an estimate, which is enough for
thresholds.
"""

from __future__ import annotations

from holdfast_raft.wal.records import GroupState


class Segment:
    """A segment file in use.

    Attributes:
        opened_lsn: LSN of the last group state at its start. Once durable, the states in older segments are
            obsolete.
        released_lsn: once this LSN is durable, the entries removed from the segment are not needed any more.
    """

    __slots__ = ("id", "opened_lsn", "range_count", "released_lsn", "size")

    def __init__(self, segment: int, size: int) -> None:
        self.id = segment
        self.size = size
        self.range_count = 0
        self.released_lsn = 0
        self.opened_lsn = 0

    def __repr__(self) -> str:
        return f"<Segment {self.id}, {self.range_count} live ranges, released by {self.released_lsn}>"


class LiveRange:
    """A run of a group's log entries, `first` to `last`, that are still needed and share a segment."""

    __slots__ = ("bytes", "first", "last", "segment")

    def __init__(self, segment: Segment, index: int) -> None:
        self.segment = segment
        self.first = index
        self.last = index - 1
        self.bytes = 0

    def __repr__(self) -> str:
        return f"<LiveRange {self.first}..{self.last} in {self.segment.id}, {self.bytes} bytes>"

    def trim(self, first: int, last: int, lsn: int) -> None:
        """Removes the entries outside first..last, which the record at `lsn` has made obsolete."""
        before, after = self.last - self.first + 1, last - first + 1
        if after < before:
            self.bytes = self.bytes * after // before
            self.first, self.last = first, last
            self.segment.released_lsn = lsn


class GroupLog:
    """The WAL writer's record of one group: its state, and which segments hold its live entries."""

    __slots__ = ("hard_lsn", "ranges", "state", "tail")

    def __init__(self, state: GroupState) -> None:
        self.state = state
        self.hard_lsn = 0  # LSN of the record with the current term and vote
        self.ranges: list[LiveRange] = []
        self.tail: LiveRange | None = None  # the last live range, which the hot path extends

    def add_range(self, segment: Segment, index: int) -> LiveRange:
        """Appends and returns an empty range of live log entries that starts at `index` in `segment`."""
        live = LiveRange(segment, index)
        segment.range_count += 1
        self.ranges.append(live)
        self.tail = live
        return live

    def extend(self, segment: Segment, index: int, size: int) -> None:
        """Records that the group's next log entry is stored in `segment`."""
        live = self.tail
        if live is None or live.segment is not segment:
            live = self.add_range(segment, index)
        live.last = index
        live.bytes += size

    def drop_to(self, index: int, lsn: int) -> None:
        """Removes the entries up to `index`. They are obsolete once `lsn` is durable."""
        for live in self.ranges:
            live.trim(max(live.first, min(index + 1, live.last + 1)), live.last, lsn)
        self._drop_empty()

    def drop_from(self, index: int, lsn: int) -> None:
        """Removes the entries from `index` on. They are obsolete once `lsn` is durable."""
        for live in self.ranges:
            live.trim(live.first, min(live.last, max(index - 1, live.first - 1)), lsn)
        self._drop_empty()

    @property
    def bytes(self) -> int:
        return sum(live.bytes for live in self.ranges)

    def bytes_in(self, segment: Segment) -> int:
        return sum(live.bytes for live in self.ranges if live.segment is segment)

    def first_range_in(self, segment: Segment) -> LiveRange | None:
        return next((live for live in self.ranges if live.segment is segment), None)

    def move_first(self, live: LiveRange, segment: Segment, size: int, lsn: int) -> None:
        """Records that the first entry of a range was copied to `segment` by the record at `lsn`."""
        at = self.ranges.index(live)
        index = live.first
        target = self.ranges[at - 1] if at else None
        if target is None or target.segment is not segment:
            target = LiveRange(segment, index)
            segment.range_count += 1
            self.ranges.insert(at, target)
        target.last = index
        target.bytes += size
        live.trim(index + 1, live.last, lsn)
        self._drop_empty()

    def _drop_empty(self) -> None:
        kept = [live for live in self.ranges if live.last >= live.first]
        if len(kept) < len(self.ranges):
            for live in self.ranges:
                live.segment.range_count -= live.last < live.first
            self.ranges = kept
        self.tail = kept[-1] if kept else None
