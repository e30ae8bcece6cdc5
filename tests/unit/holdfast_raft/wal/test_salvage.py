"""What is kept of a WAL whose middle is lost."""

from __future__ import annotations

from pathlib import Path

import pytest
from holdfast_chaos.node.unsynced_disk import UnsyncedDisk
from holdfast_raft.wal.salvage import salvage_wal
from holdfast_raft.wal.wal import Wal

from tests.wals import OPTIONS, append, data_of, flip, lines, reopened, started, sync


@pytest.fixture
def disk(tmp_path: Path) -> UnsyncedDisk:
    return UnsyncedDisk(tmp_path)


def kept_after(disk: UnsyncedDisk, wal: Wal, index: int, term: int = 2) -> list[str]:
    """The entries of a new WAL that is made from the remains, with a snapshot at this position."""
    again = UnsyncedDisk(disk.root)
    remains = salvage_wal(again, "wal", wal.wal_id)
    remains.restart_log(remains.replay.groups[1], index, term)
    Wal(again, OPTIONS, remains.replay).close()
    return data_of(reopened(disk))


def test_a_log_ends_before_its_first_lost_entry(disk):
    wal = started(disk)
    append(wal, 60)
    sync(wal)
    entry = lines(disk, "entry")[3]
    flip(disk, entry.segment, entry.offset + 60)

    assert kept_after(disk, wal, 5) == ["1/6/2", "1/7/2", "1/8/2"]


def test_entries_after_a_lost_segment_continue_a_snapshot(disk):
    wal = started(disk)
    append(wal, 60)
    sync(wal)
    (disk.root / "wal" / "0000000002.wal").unlink()

    assert kept_after(disk, wal, 62) == ["1/63/2", "1/64/2", "1/65/2"]


def test_entries_do_not_continue_a_snapshot_of_another_term(disk):
    wal = started(disk)
    append(wal, 3)
    sync(wal)

    assert kept_after(disk, wal, 7, term=3) == []


def test_replaced_entries_are_not_joined_with_the_successors_of_their_replacements(disk):
    """That log would look complete, and could win against an intact one."""
    wal = started(disk)
    append(wal, 25, size=90)
    wal.truncate(1, 30)
    append(wal, 4, size=90, first=30, term=3)
    sync(wal)
    (truncation,) = lines(disk, "truncate")
    assert [entry.segment == truncation.segment for entry in lines(disk, "entry")[25:27]] == [True, False]
    flip(disk, truncation.segment, truncation.offset + 10)

    assert kept_after(disk, wal, 5)[-1] == "1/30/2"
