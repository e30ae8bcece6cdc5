"""Reads the WAL at open: finds the valid segments, rebuilds each group's log and detects missing data.

Invariants:
- The result is the state after some prefix of all appended records, and that prefix includes everything up to
  the highest mark. Otherwise replay raises WalDamaged.
- Unreadable bytes above the highest mark are a torn tail, which a crash leaves behind. Below it they are
  damage. A valid mark is always true, because it was written after the sync that it describes.
- Each group's log is complete from its base to its last index, or replay raises WalDamaged. So a missing
  segment file is noticed even if no mark proves it.
- A crash neither shortens a file nor removes one. So a last segment that is cut short or missing is damage,
  although the marks that would prove it are gone too.

This module only reads. `wal.py` decides which files to keep, replace or delete.
Source: docs/internals/replication.md#commit-and-durability; Alagappan et al., "Protocol-Aware Recovery", FAST
2018.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from holdfast_raft.platform.disk import Disk
from holdfast_raft.wal.records import (
    BASE,
    COPY,
    COPYING,
    CREATED,
    ENTRY,
    HARD,
    HEADER_BYTES,
    KEEP_SUFFIX,
    MARK,
    RETIRE,
    STATE,
    TRUNCATE,
    GroupState,
    Header,
    Record,
    SegmentScan,
    WalDamaged,
    ends_within_record,
    highest_mark,
    is_blank,
    parse_copying,
    parse_created,
    parse_hard,
    parse_header,
    parse_state,
    segment_name,
    segment_number,
)


class Stored(NamedTuple):
    """A log entry read from the WAL, with the segment and LSN of its record."""

    data: bytes
    term: int
    segment: int
    lsn: int


class GroupReplay:
    """The state and the entries of one group during replay."""

    def __init__(self, state: GroupState) -> None:
        self.state = state
        self.entries: dict[int, Stored] = {}

    def prune(self) -> None:
        """Removes the entries that are no longer part of the log."""
        first, last = self.state.base_index + 1, self.state.last
        self.entries = {i: e for i, e in self.entries.items() if first <= i <= last}

    def first_missing(self) -> int | None:
        """Returns the index of the first missing entry after the base, or None if the log is complete."""
        wanted = range(self.state.base_index + 1, self.state.last + 1)
        if self.state.retired or len(wanted) == len(self.entries):
            return None
        return next(index for index in wanted if index not in self.entries)


@dataclass(slots=True)
class SegmentFile:
    """A segment file on disk. `header` is None if invalid, as in an unused spare or a torn segment."""

    id: int
    size: int
    header: Header | None
    end: int = 0  # offset after the last valid record
    last_lsn: int = 0
    counts_to: int = 0  # records above this LSN are ignored, because a later segment replaces them
    ended_by: str = ""
    blank: bool = False
    is_cut: bool = False  # the file has lost its end, and with it an unknown number of records


@dataclass(slots=True)
class Replay:
    """The content of a WAL.

    Attributes:
        wal_id: The WAL's id, or empty if there is no WAL yet.
        chain: The valid segments, oldest first.
        unused: The numbers of the other segment files (spares and replaced segments).
        groups: The logs by group id, including retired groups.
        last_lsn: The LSN of the last readable record.
        marked: The LSN of the highest mark. Records above it may never have been synced.
        torn: The (segment, offset) of any unreadable bytes after the last record.
    """

    wal_id: bytes = b""
    chain: list[SegmentFile] = field(default_factory=list)
    unused: list[int] = field(default_factory=list)
    groups: dict[int, GroupReplay] = field(default_factory=dict)
    last_lsn: int = 0
    marked: int = 0
    torn: tuple[int, int] | None = None


def replay_wal(disk: Disk, folder: str, visit: Callable[[int, Record], None] | None = None) -> Replay:
    """Reads the WAL in `folder`. Raises WalDamaged if synced records are missing.

    `visit` is called with (segment, record) for each valid record, including marks.
    """
    files = _read_headers(disk, folder)
    replay = Replay()
    if not files:
        return replay
    _pick_chain(replay, files)
    tail = replay.chain[-1]
    for segment in replay.chain:
        _read_segment(replay, disk, folder, segment, visit)
        if segment is not tail and segment.last_lsn < segment.counts_to:
            raise _damage(
                segment, f"{segment.ended_by}, but records up to LSN {segment.counts_to} were synced"
            )
    _check_tail(replay, files)
    _check_end(tail, files)
    for group, log in replay.groups.items():
        missing = log.first_missing()
        if missing is not None:
            what = f"the WAL begins here, but entry {missing} of group {group} is in no segment"
            raise _damage(replay.chain[0], what, 0)
    return replay


def read_segment_bytes(disk: Disk, folder: str, segment: int) -> bytes:
    file = disk.open(f"{folder}/{segment_name(segment)}")
    try:
        return file.read_at(0, file.size())
    finally:
        file.close()


def _damage(segment: SegmentFile, what: str, offset: int | None = None) -> WalDamaged:
    return WalDamaged(segment_name(segment.id), segment.end if offset is None else offset, what)


def _read_headers(disk: Disk, folder: str) -> list[SegmentFile]:
    files: list[SegmentFile] = []
    for name in disk.names(folder):
        number = segment_number(name)
        if number is None:
            continue
        file = disk.open(f"{folder}/{name}")
        try:
            head = file.read_at(0, HEADER_BYTES)
            header = parse_header(head)
            blank = not head.strip(b"\0")
            files.append(SegmentFile(number, file.size(), header, blank=blank))
        finally:
            file.close()
    for segment in files:
        if segment.header is not None and segment.header.segment != segment.id:
            what = f"its header belongs to segment {segment.header.segment}"
            raise _damage(segment, what, 0)
    return files


def _pick_chain(replay: Replay, files: list[SegmentFile]) -> None:
    """Follows the chain of headers from the newest segment to the oldest."""
    valid = {s.id: s for s in files if s.header is not None}
    if not valid:
        raise _damage(files[0], "no segment has a valid header", 0)
    tail = valid[max(valid)]
    link: SegmentFile | None = tail
    while link is not None and link.header is not None:
        if link.header.wal_id != (replay.wal_id or link.header.wal_id):
            raise _damage(link, "it belongs to another WAL", 0)
        replay.wal_id = link.header.wal_id
        replay.chain.insert(0, link)
        before = next((s for s in files if s.id == link.header.previous), None)
        if before is not None and before.header is None:
            raise _damage(before, "its header is not valid, but later segments depend on it", 0)
        if before is not None:
            before.counts_to = link.header.previous_end
        link = before
    oldest = replay.chain[0]
    stray = next((s for s in files if oldest.header and s.id <= oldest.header.previous), None)
    if stray is not None and oldest.header is not None:
        # Segments are deleted oldest first, and each deletion is durable before the next. So no older one can
        # remain.
        missing = SegmentFile(oldest.header.previous, 0, None)
        raise _damage(missing, "the file is missing, although an older one exists", 0)
    counted = {s.id for s in replay.chain}
    replay.unused = [s.id for s in files if s.id not in counted]


def _read_segment(
    replay: Replay,
    disk: Disk,
    folder: str,
    segment: SegmentFile,
    visit: Callable[[int, Record], None] | None,
) -> None:
    assert segment.header is not None
    data = read_segment_bytes(disk, folder, segment.id)
    is_tail = segment is replay.chain[-1]
    scan = SegmentScan(data, segment.header, None if is_tail else segment.counts_to)
    for record in scan:
        if visit is not None:
            visit(segment.id, record)
        if record.kind != MARK:
            replay_record(replay, segment, record)
    segment.end, segment.last_lsn, segment.ended_by = scan.offset, scan.lsn, scan.ended_by
    replay.last_lsn = max(replay.last_lsn, scan.lsn)
    replay.marked = max(replay.marked, scan.marked)
    if is_tail:
        # Only a segment that a running process began can have grown with its records.
        lacks_zeros = scan.offset == len(data) and segment.header.is_from_start
        segment.is_cut = lacks_zeros or ends_within_record(data, scan.offset, scan.lsn + 1)
        after = highest_mark(data, scan.offset, segment.header.wal_id, segment.id)
        replay.marked = max(replay.marked, after)
        if scan.ended_by != "zeros" or not is_blank(data, scan.offset):
            replay.torn = (segment.id, scan.offset)
        for later in replay.unused:
            if later > segment.id:
                rest = read_segment_bytes(disk, folder, later)
                after = highest_mark(rest, 0, segment.header.wal_id, later)
                replay.marked = max(replay.marked, after)


def _check_tail(replay: Replay, files: list[SegmentFile]) -> None:
    tail = replay.chain[-1]
    if replay.marked <= tail.last_lsn:
        return
    later = [s for s in files if s.id > tail.id]
    reason = tail.ended_by
    if later and tail.ended_by == "zeros" and not later[0].blank:
        raise _damage(
            later[0], f"its header is not valid, but a mark proves that LSN {replay.marked} was synced", 0
        )
    raise _damage(
        tail, f"{reason} after LSN {tail.last_lsn}, but a mark proves that LSN {replay.marked} was synced"
    )


def _check_end(tail: SegmentFile, files: list[SegmentFile]) -> None:
    """Raises WalDamaged if the sizes or numbers of the segment files show that the WAL lost its end."""
    if tail.is_cut:
        raise _damage(tail, f"the file was cut short at {tail.size} bytes, after LSN {tail.last_lsn}")
    assert tail.header is not None, "the last segment of a chain has a header"
    if tail.header.is_from_start and tail.end == HEADER_BYTES:
        raise _damage(tail, "all its records are gone")  # a start names its segment after the first sync
    sizes = {file.id: file.size for file in files}
    for spare in (file.id for file in files if file.id > tail.id + 1):
        used = spare - 1  # a spare is created only when the segment before it is in use
        if sizes.get(used, 0) < HEADER_BYTES:
            what = f"the file is {'cut short' if used in sizes else 'missing'}, although a later one exists"
            raise WalDamaged(segment_name(used), 0, what)


def replay_record(replay: Replay, segment: SegmentFile, record: Record) -> None:
    """Applies a record that is not a mark. Raises WalDamaged if it contradicts the earlier ones."""
    kind = record.kind
    try:
        if kind in (ENTRY, COPY):
            _replay_entry(replay.groups[record.group], segment.id, record)
        elif kind == STATE:
            log = replay.groups.setdefault(record.group, GroupReplay(GroupState(None)))
            log.state = parse_state(record)
            log.prune()
        elif kind == CREATED:
            _replay_created(replay, record)
        elif kind == COPYING:
            _replay_copying(replay, record)
        else:
            _change_state(replay.groups[record.group], record)
    except (KeyError, ValueError, struct.error) as error:
        # The CRC is right, so the bytes are as they were written: by a newer version, or because of a bug.
        what = (
            f"the record of kind {kind} for group {record.group} contradicts the records before it ({error})"
        )
        raise _damage(segment, what, record.offset) from error


def _replay_created(replay: Replay, record: Record) -> None:
    created = parse_created(record.group, record.body)
    copy = replay.groups.get(record.group)
    if copy is None:
        replay.groups[record.group] = GroupReplay(GroupState(created))
    else:
        copy.state.become_replica(created)


def _replay_copying(replay: Replay, record: Record) -> None:
    earlier = replay.groups.get(record.group)
    if earlier is not None and earlier.state.copying is None:
        raise ValueError("the group already exists on this node")
    replay.groups[record.group] = GroupReplay(GroupState(None, parse_copying(record.body)))


def _replay_entry(log: GroupReplay, segment: int, record: Record) -> None:
    state = log.state
    if record.kind == ENTRY:
        if record.index != state.last + 1 or state.retired:
            raise ValueError(f"entry {record.index} follows {state.last}" + ", retired" * state.retired)
        state.last = record.index
    elif not state.base_index < record.index <= state.last:
        return
    log.entries[record.index] = Stored(record.body, record.term, segment, record.lsn)


def _change_state(log: GroupReplay, record: Record) -> None:
    state = log.state
    if record.kind == HARD:
        state.set_hard_state(record.term, parse_hard(record.body))
        return
    before = (state.base_index, state.last)
    if record.kind == TRUNCATE:
        state.cut(record.index)
        for index in range(record.index, before[1] + 1):
            log.entries.pop(index, None)
        return
    if record.kind == BASE:
        state.rebase(record.index, record.term, record.body == KEEP_SUFFIX)
    elif record.kind == RETIRE:
        state.retire()
    else:
        raise ValueError("a newer version wrote it")
    log.prune()
