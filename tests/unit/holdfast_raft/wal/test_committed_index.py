"""The file `committed`: what the next process reads from it, and what it must ignore."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest
from holdfast_chaos.node.unsynced_disk import Fault, UnsyncedDisk
from holdfast_raft.platform.file_disk import FileDisk
from holdfast_raft.wal.committed_index import PATH, CommittedEntry, CommittedIndexes

WAL = b"the id of a WAL."


@pytest.fixture
def disk(tmp_path: Path) -> UnsyncedDisk:
    return UnsyncedDisk(tmp_path)


def after_power_loss(disk: UnsyncedDisk) -> CommittedIndexes:
    disk.power_off()
    return CommittedIndexes.open(UnsyncedDisk(disk.root), WAL)


def store(notes: CommittedIndexes, *entry: int) -> None:
    notes.record(*entry)
    notes.write()


def sync(notes: CommittedIndexes) -> int:
    """Saves the file. Returns how many jobs ran on the file thread."""
    jobs = []
    notes.save(lambda job, done: jobs.append((job, done)))
    for job, done in jobs:
        job()
        done(None)
    return len(jobs)


def test_a_stored_entry_survives_the_process_without_a_sync(disk):
    """After kill -9 the page cache remains."""
    notes = CommittedIndexes.open(disk, WAL)
    store(notes, 2, 10, 3, 1700)
    store(notes, 7, 4, 1, 0)
    store(notes, 2, 11, 3, 1800)

    again = CommittedIndexes.open(disk, WAL)

    assert again.get(2) == CommittedEntry(11, 3, 1800)
    assert again.get(7) == CommittedEntry(4, 1, 0)
    assert again.get(3) is None


def test_a_synced_entry_survives_power_loss(disk):
    """Only later changes can be lost."""
    notes = CommittedIndexes.open(disk, WAL)
    store(notes, 2, 10, 3, 1700)
    assert sync(notes) == 1
    store(notes, 7, 11, 3, 1800)

    again = after_power_loss(disk)

    assert again.get(2) == CommittedEntry(10, 3, 1700)
    assert again.get(7) is None


def test_changes_during_a_sync_are_written_after_it(disk):
    """A write during the sync would wait for the disk, and block the loop of the node."""
    notes = CommittedIndexes.open(disk, WAL)
    store(notes, 2, 10, 3, 1700)
    jobs = []
    notes.save(lambda job, done: jobs.append((job, done)))
    notes.record(2, 11, 3, 1800)
    notes.save(lambda job, done: jobs.append((job, done)))
    assert notes.write_job() is None
    assert CommittedIndexes.open(disk, WAL).get(2) == CommittedEntry(10, 3, 1700)

    [(job, done)] = jobs
    job()
    done(None)
    notes.write()

    assert CommittedIndexes.open(disk, WAL).get(2) == CommittedEntry(11, 3, 1800)


def test_a_node_that_stops_during_a_sync_writes_its_last_changes(disk):
    """It waits for the file thread, but its loop does not run again to hear that the sync has ended."""
    notes = CommittedIndexes.open(disk, WAL)
    store(notes, 2, 10, 3, 1700)
    notes.save(lambda job, _done: job())

    store(notes, 2, 11, 3, 1800)

    assert CommittedIndexes.open(disk, WAL).get(2) == CommittedEntry(11, 3, 1800)


def test_nothing_is_synced_without_changes(disk):
    """An idle node does not use its disk."""
    notes = CommittedIndexes.open(disk, WAL)
    store(notes, 2, 10, 3, 1700)

    assert [sync(notes), sync(notes)] == [1, 0]


def test_the_file_of_another_wal_is_ignored(disk):
    """It may have been copied or restored, or be left from a reset. Its groups, or their logs, are
    different.
    """
    store(CommittedIndexes.open(disk, WAL), 2, 10, 3, 1700)

    assert CommittedIndexes.open(disk, b"another WAL's id").get(2) is None
    assert CommittedIndexes.open(disk, WAL).get(2) is None  # the file was replaced by an empty one


@pytest.mark.parametrize("damaged", [0, 64, 80, 96])
def test_a_damaged_entry_is_ignored(tmp_path, damaged):
    """The replica waits for a leader instead."""
    disk = FileDisk(tmp_path)
    store(CommittedIndexes.open(disk, WAL), 2, 10, 3, 1700)
    data = bytearray((disk.root / PATH).read_bytes())
    data[damaged] ^= 1
    (disk.root / PATH).write_bytes(data)

    assert CommittedIndexes.open(disk, WAL).get(2) is None


def test_slots_of_ended_groups_are_reused(disk):
    """The size of the file depends on the groups that exist, not on all that ever did."""
    notes = CommittedIndexes.open(disk, WAL)
    for group in range(1, 201):
        store(notes, group, group, 1, 0)
    size = disk.open(PATH).size()

    again = CommittedIndexes.open(disk, WAL)
    again.keep_only({5})
    for group in range(301, 500):
        store(again, group, group, 2, 0)

    assert disk.open(PATH).size() == size
    last = CommittedIndexes.open(disk, WAL)
    assert [last.get(group) for group in (5, 6, 301, 499)] == [(5, 1, 0), None, (301, 2, 0), (499, 2, 0)]


@pytest.mark.parametrize("operation", ["create", "write", "sync_dir"])
def test_a_disk_that_refuses_the_file_does_not_stop_the_node(disk, operation):
    """The file is a hint. Without it the next start waits for a leader."""
    disk.fail(Fault(operation, error=errno.ENOSPC))
    notes = CommittedIndexes.open(disk, WAL)
    store(notes, 2, 10, 3, 1700)

    assert notes.get(2) == CommittedEntry(10, 3, 1700)
    assert sync(notes) == 0


def test_on_a_full_disk_the_older_entry_remains(disk):
    """A committed entry stays committed, so the older value is still true."""
    notes = CommittedIndexes.open(disk, WAL)
    store(notes, 2, 10, 3, 1700)
    disk.fail(Fault("write", error=errno.ENOSPC))
    store(notes, 2, 11, 3, 1800)

    assert CommittedIndexes.open(disk, WAL).get(2) == CommittedEntry(10, 3, 1700)


def test_a_failed_sync_ends_only_the_use_of_this_file(disk):
    """Afterwards the content of the disk is unknown. Only the WAL decides whether the node continues."""
    notes = CommittedIndexes.open(disk, WAL)
    store(notes, 2, 10, 3, 1700)
    notes.save(lambda _job, done: done(OSError(errno.EIO, "Input/output error")))
    store(notes, 2, 11, 3, 1800)

    assert notes.get(2) == CommittedEntry(11, 3, 1800)
    assert sync(notes) == 0


def test_one_write_stores_several_groups_and_keeps_those_between_them(disk):
    """The write covers the slots in between, so it must repeat their content."""
    notes = CommittedIndexes.open(disk, WAL)
    for group in (2, 3, 4):
        store(notes, group, 10, 1, 0)
    again = CommittedIndexes.open(disk, WAL)

    for group in (2, 4, 5):
        again.record(group, 11, 1, 0)
    again.write()

    last = CommittedIndexes.open(disk, WAL)
    assert [last.get(group).index for group in (2, 3, 4, 5)] == [11, 10, 11, 11]
