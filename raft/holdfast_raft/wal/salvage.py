"""Reads what is left of a damaged WAL, for a replica that may be the last of its group.

Each segment is read up to its first unreadable record. The next one restates every group, so reading
continues there. Nothing is promised about the result: a replica that is made from it must never vote.
"""

from __future__ import annotations

import contextlib
from itertools import count
from typing import NamedTuple

from holdfast_raft.platform.disk import Disk
from holdfast_raft.wal.records import MARK, Header, SegmentScan, WalDamaged, parse_header, segment_number
from holdfast_raft.wal.replay import (
    GroupReplay,
    Replay,
    SegmentFile,
    Stored,
    read_segment_bytes,
    replay_record,
)


class SalvagedWal(NamedTuple):
    """The readable content of a damaged WAL.

    Attributes:
        replay: The salvaged logs. A `Wal` that starts from them replaces all segments with one.
        gaps: The LSNs at which records are missing.
    """

    replay: Replay
    gaps: list[int]

    def restart_log(self, log: GroupReplay, index: int, term: int) -> None:
        """Rebases a salvaged log on (index, term), keeping only the unbroken run of entries after it."""
        entries: dict[int, Stored] = {}
        before = log.entries.get(index)
        if before is None or before.term == term:
            for following in count(index + 1):
                entry = log.entries.get(following)
                if entry is None or (before is not None and self._may_be_of_two_logs(before, entry)):
                    break
                entries[following] = before = entry
        log.entries = entries
        log.state.base_index, log.state.base_term = index, term
        log.state.last = index + len(entries)
        if term > log.state.term:
            log.state.set_hard_state(term, None)

    def _may_be_of_two_logs(self, one: Stored, other: Stored) -> bool:
        """Returns whether two entries may belong to different versions of the log.

        A lost record between them may have replaced one of them, unless one leader made both.
        """
        low, high = sorted((one.lsn, other.lsn))
        return one.term != other.term and any(low < gap < high for gap in self.gaps)


def salvage_wal(disk: Disk, folder: str, wal_id: bytes) -> SalvagedWal:
    """Reads what is intact in the segments that have this WAL id. It blocks, and changes nothing."""
    names = disk.names(folder) if folder in disk.names("") else []
    numbers = [number for number in map(segment_number, names) if number is not None]
    replay, gaps = Replay(wal_id, unused=numbers), []
    for header, counts_to in _chain(_headers(disk, folder, numbers, wal_id)):
        data = read_segment_bytes(disk, folder, header.segment)
        scan, file = SegmentScan(data, header, counts_to), SegmentFile(header.segment, len(data), header)
        with contextlib.suppress(WalDamaged):
            for record in scan:
                if record.kind != MARK:
                    replay_record(replay, file, record)
        replay.last_lsn = scan.lsn
        if counts_to is not None and scan.lsn < counts_to:
            gaps.append(scan.lsn + 1)
    return SalvagedWal(replay, gaps)


def _headers(disk: Disk, folder: str, numbers: list[int], wal_id: bytes) -> dict[int, Header]:
    headers: dict[int, Header] = {}
    for number in numbers:
        header = parse_header(read_segment_bytes(disk, folder, number))
        if header is not None and (header.wal_id, header.segment) == (wal_id, number):
            headers[number] = header
    return headers


def _chain(headers: dict[int, Header]) -> list[tuple[Header, int | None]]:
    """Returns the segments to read, oldest first, each with its last valid LSN or None for no limit."""
    chain: list[tuple[Header, int | None]] = []
    newest, counts_to = max(headers, default=0), None
    while newest:
        header = headers[newest]
        chain.insert(0, (header, counts_to))
        newest = max((number for number in headers if number <= header.previous), default=0)
        counts_to = header.previous_end
    return chain
