"""Decides at open which segments stay, which entries move to a new segment, and what each group gets back.

These functions only compute. `Wal` writes the new segment.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from holdfast_raft.wal.records import OVERHEAD_BYTES, Created, GroupState
from holdfast_raft.wal.replay import GroupReplay, Replay, SegmentFile, Stored

SEGMENTS_IN_DISK = 16
SEGMENT_BYTES_MIN = 8 << 20
"""The smallest segment size, which holds four of the largest entries."""


@dataclass(frozen=True, slots=True)
class WalOptions:
    """The size limits of the WAL.

    Attributes:
        segment_bytes: The size of a segment. One record may use a quarter of it.
        segments_max: With more segments, groups should take a snapshot, unless the WAL is small compared to
            their states.
        total_bytes_max: Above this size, groups should take a snapshot in any case (`Wal.over_budget`).
    """

    segment_bytes: int = 64 << 20
    segments_max: int = 4
    total_bytes_max: int = 1 << 30

    def within(self, space_bytes: int) -> WalOptions:
        """Returns these options with WAL segments small enough that snapshots also fit in `space_bytes`."""
        fitting = max(SEGMENT_BYTES_MIN, 1 << (space_bytes // SEGMENTS_IN_DISK | 1).bit_length() - 1)
        return replace(self, segment_bytes=min(self.segment_bytes, fitting))


@dataclass(slots=True)
class RecoveredGroup:
    """The content of one group's log when the WAL is opened. All of it is durable.

    Attributes:
        base: The (index, term) of the position before the first entry.
        entries: The (data, index, term) of each entry from base + 1 on, without gaps.
        retired: Whether the group has a tombstone, so that its id is never used again.
        copying: The group whose log was being copied, or None for a replica. An unfinished copy restarts, so
            it has no entries.
    """

    group: int
    created: Created | None = None
    term: int = 0
    vote: int | None = None
    base: tuple[int, int] = (0, 0)
    entries: list[tuple[bytes, int, int]] = field(default_factory=list)
    retired: bool = False
    copying: int | None = None


def stays_in_place(stored: Stored, kept: set[int], marked: int) -> bool:
    return stored.segment in kept and stored.lsn <= marked


def segments_to_keep(replay: Replay, budget: int) -> tuple[list[SegmentFile], int]:
    """Returns the segments to keep, and the LSN up to which their records are valid.

    Newest segments with few live entries are replaced. Otherwise a node that restarts repeatedly would add a
    segment each time.
    """
    live: dict[int, int] = {}
    copied = 0
    for log in replay.groups.values():
        for stored in log.entries.values():
            size = len(stored.data) + OVERHEAD_BYTES
            if stored.lsn > replay.marked:
                copied += size
            else:
                live[stored.segment] = live.get(stored.segment, 0) + size
    kept, counts_to = list(replay.chain), replay.marked
    while kept:
        last, header = kept[-1], kept[-1].header
        assert header is not None
        # If a segment begins above the mark, even its header may not be on disk.
        if header.first_lsn <= replay.marked and copied + live.get(last.id, 0) > budget:
            break
        copied += live.get(last.id, 0)
        counts_to = header.previous_end
        kept.pop()
    return kept, counts_to


def bytes_to_copy(replay: Replay, kept: set[int]) -> int:
    """Returns the total size of the records that must be copied to the new segment."""
    return sum(
        len(stored.data) + OVERHEAD_BYTES
        for log in replay.groups.values()
        for stored in log.entries.values()
        if not stays_in_place(stored, kept, replay.marked)
    )


def drop_unfinished_copies(replay: Replay) -> None:
    """Empties the logs of unfinished copies, because a copy restarts after a restart of the node."""
    for log in replay.groups.values():
        if log.state.copying is not None:
            log.state = GroupState(None, log.state.copying)
            log.prune()


def recovered(group: int, log: GroupReplay) -> RecoveredGroup:
    state = log.state
    entries = [(stored.data, index, stored.term) for index, stored in sorted(log.entries.items())]
    base = (state.base_index, state.base_term)
    return RecoveredGroup(
        group, state.created, state.term, state.vote, base, entries, state.retired, state.copying
    )
