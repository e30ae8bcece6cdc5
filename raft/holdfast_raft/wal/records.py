"""The byte format of the WAL: segment headers, records and sync marks.

    segment = header, then records, then zeros (segments are preallocated)
    header  = magic, WAL id, segment number, previous segment, last valid LSN of the previous segments,
              first LSN, CRC
    record  = body length, kind, group, index, term, LSN | body | CRC
    mark    = a record with an independent CRC; its LSN field is the LSN up to which the WAL is synced

An LSN (log sequence number) counts the records of the whole WAL.

Invariants:
- The CRCs form a chain. A record's CRC continues the CRC of the previous record, and the first one continues
  the header's. The chain covers the segment number and the LSN, so a record is valid only in its own
  position.
- A mark can be found without reading the bytes before it, because those bytes may be damaged. Each mark
  contains the random WAL id, which no client knows.
- LSNs within a segment have no gap. There may be a gap between two segments.

This module only converts bytes. `replay.py` decides whether unreadable bytes are damage.
Source: docs/internals/replication.md#commit-and-durability; Alagappan et al., "Protocol-Aware Recovery", FAST
2018.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import NamedTuple
from zlib import crc32

END, MARK, STATE, CREATED, HARD, ENTRY, TRUNCATE, BASE, RETIRE, COPY, COPYING = range(11)
# COPY repeats an earlier entry of the same group. COPYING starts the log of a learner that copies another
# group.
KIND_NAMES = (
    "end", "mark", "state", "born", "hard", "entry", "truncate", "base", "retire", "copy", "copying",
)  # fmt: skip

MAGIC = b"HFWAL\x00\x00\x01"  # the last byte is the version of the format
_HEADER = struct.Struct("<8s16sQQQQ")
HEAD = struct.Struct("<IB3xQQQQ")  # length of the body, kind, group, index, term, LSN
CRC = struct.Struct("<I")
_MARK_BODY = struct.Struct("<16sQQ")  # WAL id, segment, offset of the mark
_STATE = struct.Struct("<QqQB")  # term, vote (-1: none), last index, flags
_CREATED = struct.Struct("<QQII")  # base index, base term, CRC of the snapshot, number of members
_HARD = struct.Struct("<q")  # vote (-1: none); the term is in the head
_SOURCE = struct.Struct("<Q")  # the group that is copied

LSN_MAX = (1 << 64) - 1
HEADER_BYTES = _HEADER.size + CRC.size
OVERHEAD_BYTES = HEAD.size + CRC.size
MARK_BYTES = OVERHEAD_BYTES + _MARK_BODY.size
END_BYTES = 1
"""The last byte of a segment stays zero, so that a full file differs from one that was cut after a record."""
_RETIRED, _HAS_CREATED, _COPYING = 1, 2, 4
_ZEROS = bytes(1 << 16)
KEEP_SUFFIX, DROP_SUFFIX = b"\x01", b"\x00"  # the body of a BASE record
ABOUT_BYTES_MAX = 4096
"""Limit of `Created.about`, because every segment repeats it."""


class WalDamaged(Exception):
    """The WAL lacks records that had been synced. The node must not start, because it promised to keep them.

    Attributes:
        segment: file name of the segment.
        offset: offset of the first unreadable record in that file.
    """

    def __init__(self, segment: str, offset: int, what: str) -> None:
        self.segment = segment
        self.offset = offset
        super().__init__(f"WAL segment {segment} is damaged at offset {offset}: {what}")


class LogShortened(Exception):
    """Another file shows that the WAL or a snapshot has lost synced entries. The node must not start."""


class Created(NamedTuple):
    """A creation record, which states that this node has a replica of the group.

    If the group continues the state of another group, the record is also a vote. The first term is the base
    term + 1, and every member votes for the first member in it (docs/internals/decisions.md).

    Attributes:
        base_index, base_term: The position of the replica's first state. The log of a replica that was a copy
            can begin earlier.
        snapshot_crc: The `SnapshotInfo.crc` of the snapshot that the replica starts from, or 0 if it starts
            empty.
        about: The owner's opaque data, at most ABOUT_BYTES_MAX.
    """

    group: int
    members: tuple[int, ...]
    base_index: int
    base_term: int
    snapshot_crc: int
    about: bytes = b""

    @property
    def inherits_state(self) -> bool:
        """Whether the group starts with the state of other groups, not empty."""
        return self.base_index > 1

    @property
    def first_term(self) -> int:
        """The term in which the group starts."""
        return self.base_term + 1 if self.inherits_state else self.base_term

    @property
    def first_vote(self) -> int | None:
        """The node for which every member votes in the first term, or None if the group starts empty."""
        return self.members[0] if self.inherits_state else None

    def body(self) -> bytes:
        """Encodes the body of the record. Raises ValueError if `about` is too long."""
        if len(self.about) > ABOUT_BYTES_MAX:
            raise ValueError(f"`about` has {len(self.about)} bytes, the limit is {ABOUT_BYTES_MAX}")
        count = len(self.members)
        fixed = _CREATED.pack(self.base_index, self.base_term, self.snapshot_crc, count)
        return fixed + struct.pack(f"<{count}Q", *self.members) + self.about


class Header(NamedTuple):
    """The header at the start of a segment.

    Records of earlier segments are valid up to the LSN `previous_end`. They were synced before this header
    was written, and records above it are ignored.
    """

    wal_id: bytes
    segment: int
    previous: int
    previous_end: int
    first_lsn: int

    @property
    def is_from_start(self) -> bool:
        """Whether the segment was certainly created at startup.

        A running process always numbers a new segment one higher than the previous one.
        """
        return self.previous == 0 or self.previous != self.segment - 1


class Record(NamedTuple):
    """A decoded WAL record and its offset in the segment file."""

    kind: int
    group: int
    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    term: int
    lsn: int
    body: bytes
    offset: int


class GroupState:
    """The state of one group in the WAL, without its entries. A STATE record stores it.

    The writer and the replay both change it with these methods, so they always agree.

    Attributes:
        copying: The source group while this log belongs to a copy, or None for a replica or a retired group.
    """

    __slots__ = ("base_index", "base_term", "copying", "created", "last", "retired", "term", "vote")

    def __init__(self, created: Created | None, copying: int | None = None) -> None:
        self.created = created
        self.copying = copying
        self.base_index = created.base_index if created else 0
        self.base_term = created.base_term if created else 0
        self.last = self.base_index  # index of the last entry in the log
        self.term = created.first_term if created else 0
        self.vote = created.first_vote if created else None
        self.retired = False

    @property
    def is_replica(self) -> bool:
        """Whether the log belongs to a replica, as opposed to a copy or a retired group."""
        return self.created is not None and not self.retired

    @property
    def starts_at_snapshot(self) -> bool:
        """Whether the replica's log starts after a snapshot, be it the initial one or a later one."""
        assert self.created is not None, "it is a replica"
        return self.base_index != self.created.base_index or self.created.snapshot_crc != 0

    def become_replica(self, created: Created) -> None:
        """Turns a copy into a replica that starts at the end of its log. Raises ValueError if it cannot."""
        if self.copying is None:
            raise ValueError("the group already exists on this node")
        if created.base_index != self.last:
            raise ValueError(
                f"the replica would start at {created.base_index}, but the copy's log ends at {self.last}"
            )
        self.created, self.copying = created, None
        self.term, self.vote = created.first_term, created.first_vote

    def set_hard_state(self, term: int, vote: int | None) -> None:
        """Sets term and vote. Raises ValueError if the term decreases or the current term's vote changes."""
        if term < self.term or (term == self.term and self.vote is not None and vote != self.vote):
            raise ValueError(
                f"the hard state goes back: term {self.term} vote {self.vote} -> term {term} vote {vote}"
            )
        self.term, self.vote = term, vote

    def cut(self, from_index: int) -> None:
        if not self.base_index < from_index <= self.last:
            raise ValueError(f"truncate from {from_index} outside {self.base_index + 1}..{self.last}")
        self.last = from_index - 1

    def rebase(self, index: int, term: int, keep_suffix: bool) -> None:
        if index < self.base_index:
            raise ValueError(f"base goes back from {self.base_index} to {index}")
        if not keep_suffix or index > self.last:
            self.last = index
        self.base_index, self.base_term = index, term

    def retire(self) -> None:
        self.retired, self.copying = True, None
        self.last = self.base_index

    def body(self) -> bytes:
        """Encodes the body of a STATE record. The base index and term are in the record's head."""
        flags = _RETIRED * self.retired | _HAS_CREATED * (self.created is not None)
        flags |= _COPYING * (self.copying is not None)
        vote = -1 if self.vote is None else self.vote
        fixed = _STATE.pack(self.term, vote, self.last, flags)
        if self.copying is not None:
            return fixed + copying_body(self.copying)
        return fixed + (self.created.body() if self.created else b"")


def header_bytes(header: Header) -> bytes:
    """Encodes the header with its CRC, which starts the segment's CRC chain."""
    fields = _HEADER.pack(
        MAGIC, header.wal_id, header.segment, header.previous, header.previous_end, header.first_lsn
    )
    return fields + CRC.pack(crc32(fields))


def parse_header(data: bytes) -> Header | None:
    """Parses the header of a segment. Returns None if it is invalid."""
    if len(data) < HEADER_BYTES or CRC.unpack_from(data, _HEADER.size)[0] != crc32(data[: _HEADER.size]):
        return None
    magic, wal_id, segment, previous, previous_end, first_lsn = _HEADER.unpack_from(data)
    return Header(wal_id, segment, previous, previous_end, first_lsn) if magic == MAGIC else None


def mark_bytes(wal_id: bytes, segment: int, offset: int, synced_to: int) -> bytes:
    head = HEAD.pack(_MARK_BODY.size, MARK, 0, 0, 0, synced_to)
    body = _MARK_BODY.pack(wal_id, segment, offset)
    return head + body + CRC.pack(crc32(body, crc32(head)))


def mark_at(data: bytes, offset: int, wal_id: bytes, segment: int) -> int | None:
    """Returns the LSN of the mark at `offset`, or None unless it matches this WAL, segment and offset."""
    if offset < 0 or offset + MARK_BYTES > len(data):
        return None
    synced_to: int = HEAD.unpack_from(data, offset)[5]
    whole = data[offset : offset + MARK_BYTES]
    return synced_to if whole == mark_bytes(wal_id, segment, offset, synced_to) else None


def highest_mark(data: bytes, start: int, wal_id: bytes, segment: int) -> int:
    """Returns the highest LSN in any sync mark after offset `start`, or 0 if there is no mark."""
    highest = 0
    position = data.find(wal_id, start)
    while position >= 0:
        synced_to = mark_at(data, position - HEAD.size, wal_id, segment)
        highest = max(highest, synced_to or 0)
        position = data.find(wal_id, position + 1)
    return highest


class SegmentScan:
    """Iterates over the records of a segment, including marks, up to the first invalid record.

    If `to_lsn` is given, it is the last LSN to read.

    Attributes:
        offset, lsn: The offset where reading stopped, and the LSN of the last record read.
        marked: The highest mark read.
        ended_by: Why reading stopped. "zeros" is the regular end of a segment.
    """

    def __init__(self, data: bytes, header: Header, to_lsn: int | None = None) -> None:
        self._data = data
        self._header = header
        self._to_lsn = LSN_MAX if to_lsn is None else to_lsn
        self.offset = HEADER_BYTES
        self.lsn = header.first_lsn - 1
        self.marked = header.previous_end
        self.ended_by = "zeros"

    def __iter__(self) -> Iterator[Record]:
        data, size = self._data, len(self._data)
        view = memoryview(data)
        chain = CRC.unpack_from(data, _HEADER.size)[0]
        while self.offset + OVERHEAD_BYTES <= size and self.lsn < self._to_lsn:
            offset = self.offset
            length, kind, group, index, term, lsn = HEAD.unpack_from(data, offset)
            if kind == END and length == 0 and lsn == 0:
                return
            body_at = offset + HEAD.size
            end = body_at + length + CRC.size
            if end > size:
                self.ended_by = "a record is longer than the rest of the segment"
                return
            if kind == MARK:
                if mark_at(data, offset, self._header.wal_id, self._header.segment) is None:
                    self.ended_by = "the CRC of a mark is wrong"
                    return
                self.marked = max(self.marked, lsn)
            else:
                crc = crc32(view[body_at : end - CRC.size], crc32(view[offset:body_at], chain))
                if crc != CRC.unpack_from(data, end - CRC.size)[0]:
                    self.ended_by = "the CRC of a record is wrong"
                    return
                if lsn != self.lsn + 1:
                    self.ended_by = f"LSN {lsn} follows {self.lsn}"
                    return
                chain, self.lsn = crc, lsn
            self.offset = end
            yield Record(kind, group, index, term, lsn, data[body_at : end - CRC.size], offset)


def ends_within_record(data: bytes, offset: int, lsn: int) -> bool:
    """Returns whether the record with this LSN, or a mark, begins at `offset` but is cut off."""
    if offset + HEAD.size > len(data):
        return not is_blank(data, offset)
    length, kind, _, _, _, found_lsn = HEAD.unpack_from(data, offset)
    is_expected = length == _MARK_BODY.size if kind == MARK else found_lsn == lsn
    return bool(is_expected and offset + length + OVERHEAD_BYTES > len(data))


def parse_created(group: int, body: bytes) -> Created:
    base_index, base_term, snapshot_crc, count = _CREATED.unpack_from(body)
    members = struct.unpack_from(f"<{count}Q", body, _CREATED.size)
    return Created(group, members, base_index, base_term, snapshot_crc, body[_CREATED.size + 8 * count :])


def copying_body(source: int) -> bytes:
    return _SOURCE.pack(source)


def parse_copying(body: bytes) -> int:
    (source,) = _SOURCE.unpack(body)
    return int(source)


def hard_body(vote: int | None) -> bytes:
    return _HARD.pack(-1 if vote is None else vote)


def parse_hard(body: bytes) -> int | None:
    (vote,) = _HARD.unpack(body)
    return None if vote < 0 else vote


def parse_state(record: Record) -> GroupState:
    term, vote, last, flags = _STATE.unpack_from(record.body)
    rest = record.body[_STATE.size :]
    created = parse_created(record.group, rest) if flags & _HAS_CREATED else None
    state = GroupState(created, parse_copying(rest) if flags & _COPYING else None)
    state.term, state.vote, state.last = term, None if vote < 0 else vote, last
    state.base_index, state.base_term = record.index, record.term
    state.retired = bool(flags & _RETIRED)
    return state


def is_blank(data: bytes, start: int) -> bool:
    """Returns whether all bytes from `start` on are zero."""
    # Comparing bytes is a memcmp. Comparing a memoryview takes eight times as long.
    blocks = range(start, len(data), len(_ZEROS))
    return all(data[at : at + len(_ZEROS)] == _ZEROS[: len(data) - at] for at in blocks)


def segment_name(segment: int) -> str:
    return f"{segment:010d}.wal"


def segment_number(name: str) -> int | None:
    """Returns the segment number in a file name, or None if the file is not a segment."""
    stem, dot, kind = name.partition(".")
    return int(stem) if dot and kind == "wal" and stem.isdecimal() else None
