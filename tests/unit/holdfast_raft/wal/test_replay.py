"""Records with a right CRC and wrong content: replay refuses them and names segment and offset.

A disk does not cause this. Another version, a bug or manual changes do.
"""

from __future__ import annotations

from pathlib import Path
from zlib import crc32

import pytest
from holdfast_raft.platform.file_disk import FileDisk
from holdfast_raft.wal.records import (
    BASE,
    COPY,
    COPYING,
    CRC,
    CREATED,
    DROP_SUFFIX,
    ENTRY,
    HARD,
    KEEP_SUFFIX,
    MAGIC,
    MARK,
    RETIRE,
    TRUNCATE,
    Created,
    Header,
    Record,
    SegmentScan,
    WalDamaged,
    copying_body,
    hard_body,
    header_bytes,
    segment_name,
)
from holdfast_raft.wal.replay import Replay, replay_wal

from tests.wals import forged

FIRST = Header(b"of this WAL only", 1, 0, 0, 1)


def numbered(header: Header, *records: Record) -> list[Record]:
    return [record._replace(lsn=header.first_lsn + n) for n, record in enumerate(records)]


def of(kind: int, group: int, index: int = 0, term: int = 0, body: bytes = b"") -> Record:
    return Record(kind, group, index, term, 0, body, 0)


BIRTH = of(CREATED, 1, body=Created(1, (10, 11), 5, 2, 0).body())
SIXTH = of(ENTRY, 1, 6, 2, b"six")
SEVENTH = of(ENTRY, 1, 7, 2, b"seven")


def replayed(tmp_path: Path, *segments: bytes, names: tuple[int, ...] = ()) -> Replay:
    """Replays these segments. They are named 1, 2, ... or as given in `names`."""
    (tmp_path / "wal").mkdir()
    for number, data in zip(names or range(1, len(segments) + 1), segments, strict=True):
        (tmp_path / "wal" / segment_name(number)).write_bytes(data + bytes(200))
    return replay_wal(FileDisk(tmp_path), "wal")


def refusal(tmp_path: Path, *segments: bytes, names: tuple[int, ...] = ()) -> WalDamaged:
    with pytest.raises(WalDamaged) as caught:
        replayed(tmp_path, *segments, names=names)
    assert f"WAL segment {caught.value.segment} is damaged at offset {caught.value.offset}" in str(
        caught.value
    )
    return caught.value


@pytest.mark.parametrize(
    ("wrong", "what"),
    [
        (of(ENTRY, 2, 1, 1, b"x"), "kind 5 for group 2 contradicts the records before it"),
        (of(COPY, 2, 1, 1, b"x"), "kind 9 for group 2 contradicts the records before it"),
        (of(HARD, 2, 0, 1, hard_body(None)), "kind 4 for group 2 contradicts the records before it"),
        (of(RETIRE, 2), "kind 8 for group 2 contradicts the records before it"),
        (of(ENTRY, 1, 7, 2, b"x"), "entry 7 follows 7"),
        (of(ENTRY, 1, 9, 2, b"x"), "entry 9 follows 7"),
        (of(HARD, 1, 0, 3, hard_body(None)), "the hard state goes back: term 4 vote 11 -> term 3 vote None"),
        (of(HARD, 1, 0, 4, hard_body(10)), "the hard state goes back: term 4 vote 11 -> term 4 vote 10"),
        (of(TRUNCATE, 1, 5), "truncate from 5 outside 6..7"),
        (of(TRUNCATE, 1, 8), "truncate from 8 outside 6..7"),
        (of(BASE, 1, 4, 2, KEEP_SUFFIX), "base goes back from 5 to 4"),
        (of(BASE, 1, 4, 2, DROP_SUFFIX), "base goes back from 5 to 4"),
        (of(77, 1, 6, 2, b"news"), "a newer version wrote it"),
        (BIRTH, "already exists on this node"),
        (of(HARD, 1, 0, 3, b""), "kind 4 for group 1 contradicts the records before it"),
        (of(CREATED, 3, 1, 0, b""), "kind 3 for group 3 contradicts the records before it"),
        (of(COPYING, 1, body=copying_body(2)), "already exists on this node"),
        (of(COPYING, 3, body=b"?"), "kind 10 for group 3 contradicts the records before it"),
    ],
)
def test_a_record_that_contradicts_earlier_ones_is_refused(tmp_path: Path, wrong: Record, what: str) -> None:
    """Also above the highest mark: a torn tail is unreadable, but never contradictory."""
    vote = of(HARD, 1, 0, 4, hard_body(11))
    records = numbered(FIRST, BIRTH, SIXTH, SEVENTH, vote, wrong)
    data = forged(FIRST, *records)
    *_, last = SegmentScan(data, FIRST)

    refused = refusal(tmp_path, data)

    assert (refused.segment, refused.offset) == ("0000000001.wal", last.offset)
    assert what in str(refused)


def test_the_same_records_are_valid_without_the_wrong_one(tmp_path: Path) -> None:
    """So the refusals in these tests come from the wrong record, not from how the segments are made."""
    vote = of(HARD, 1, 0, 4, hard_body(11))
    mark = Record(MARK, 0, 0, 0, 4, b"", 0)

    replay = replayed(tmp_path, forged(FIRST, *numbered(FIRST, BIRTH, SIXTH, SEVENTH, vote), mark))

    state = replay.groups[1].state
    assert (state.last, state.term, state.vote) == (7, 4, 11)
    assert [entry.data for entry in replay.groups[1].entries.values()] == [b"six", b"seven"]
    assert (replay.last_lsn, replay.marked, replay.torn) == (4, 4, None)


def test_a_copy_of_a_removed_entry_is_ignored(tmp_path: Path) -> None:
    """The entry can be removed while its copy is being written. That is not damage."""
    copies = [of(COPY, 1, index, 2, b"copy") for index in (5, 6, 7, 8)]

    replay = replayed(tmp_path, forged(FIRST, *numbered(FIRST, BIRTH, SIXTH, SEVENTH, *copies)))

    assert {i: entry.data for i, entry in replay.groups[1].entries.items()} == {6: b"copy", 7: b"copy"}


def test_a_gap_of_lsns_below_a_mark_is_refused(tmp_path: Path) -> None:
    """The missing record was synced. The error names its position and both LSNs."""
    one, two, four = numbered(FIRST, BIRTH, SIXTH, SEVENTH)
    mark = Record(MARK, 0, 0, 0, 4, b"", 0)
    whole = forged(FIRST, one, two)

    refused = refusal(tmp_path, forged(FIRST, one, two, four._replace(lsn=4), mark))

    assert (refused.segment, refused.offset) == ("0000000001.wal", len(whole))
    assert "LSN 4 follows 2 after LSN 2, but a mark proves that LSN 4 was synced" in str(refused)


def test_a_segment_with_a_wrong_name_is_refused(tmp_path: Path) -> None:
    """The header contains the segment number, so a renamed or copied file is not accepted."""
    data = forged(FIRST, *numbered(FIRST, BIRTH))

    refused = refusal(tmp_path, data, names=(3,))

    assert (refused.segment, refused.offset) == ("0000000003.wal", 0)
    assert "its header belongs to segment 1" in str(refused)


def test_a_segment_of_another_wal_is_refused(tmp_path: Path) -> None:
    """Even if the numbers fit, segments of two nodes do not form a valid WAL."""
    after = Header(FIRST.wal_id, 2, 1, 1, 2)
    foreign = forged(FIRST._replace(wal_id=b"of another WAL.."), *numbered(FIRST, BIRTH))

    refused = refusal(tmp_path, foreign, forged(after, *numbered(after, SIXTH)))

    assert (refused.segment, refused.offset) == ("0000000001.wal", 0)
    assert "it belongs to another WAL" in str(refused)


def test_an_entry_after_a_tombstone_is_refused(tmp_path: Path) -> None:
    """A retired group accepts no entries, so this node cannot have written it."""
    records = numbered(FIRST, BIRTH, SIXTH, of(RETIRE, 1), SEVENTH)

    assert "retired" in str(refusal(tmp_path, forged(FIRST, *records)))


@pytest.mark.parametrize("version", [0, 2])
def test_a_wal_of_another_format_is_refused(tmp_path: Path, version: int) -> None:
    """The magic bytes end with the version of the format. Unknown formats are neither read nor
    overwritten.
    """
    fields = MAGIC[:-1] + bytes([version]) + header_bytes(FIRST)[len(MAGIC) : -CRC.size]
    body = forged(FIRST, *numbered(FIRST, BIRTH))[len(fields) + CRC.size :]

    refused = refusal(tmp_path, fields + CRC.pack(crc32(fields)) + body)

    assert (refused.segment, refused.offset) == ("0000000001.wal", 0)
    assert "no segment has a valid header" in str(refused)


def test_a_segment_needs_a_header_if_later_ones_depend_on_it(tmp_path: Path) -> None:
    """It is not treated as a spare, because the next header declares that its records count."""
    after = Header(FIRST.wal_id, 2, 1, 1, 2)

    refused = refusal(tmp_path, b"", forged(after, *numbered(after, SIXTH)))

    assert (refused.segment, refused.offset) == ("0000000001.wal", 0)
    assert "later segments depend on it" in str(refused)


def test_other_files_are_ignored(tmp_path: Path) -> None:
    (tmp_path / "wal").mkdir()
    for name in ("notes.txt", "0000000001.wal.bak", "first.wal", "0000000002"):
        (tmp_path / "wal" / name).write_bytes(b"HFWAL, not")

    assert replay_wal(FileDisk(tmp_path), "wal") == Replay()
