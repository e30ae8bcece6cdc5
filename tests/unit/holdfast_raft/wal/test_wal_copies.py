"""The logs of copies in the WAL: begin, restart, becoming a replica and end; and the data in a creation
record.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from holdfast_chaos.node.unsynced_disk import UnsyncedDisk
from holdfast_raft.wal.records import ABOUT_BYTES_MAX
from holdfast_raft.wal.wal import Created, Wal

from tests.wals import OPTIONS, append, boot, lines, settle, started, sync

SOURCE, COPY = 1, 7


@pytest.fixture
def disk(tmp_path: Path) -> UnsyncedDisk:
    return UnsyncedDisk(tmp_path)


@pytest.fixture
def wal(disk: UnsyncedDisk) -> Wal:
    """A WAL with a group, and with a copy that has a snapshot at (20, 3) and the entries 21 and 22."""
    wal = started(disk)
    wal.begin_copy(COPY, SOURCE)
    wal.set_base(COPY, 20, 3, keep_suffix=False)
    append(wal, 2, group=COPY, first=21, term=3)
    return wal


def birth(index: int = 22, about: bytes = b"") -> Created:
    return Created(COPY, (10, 11, 12), index, 3, 99, about)


def restarted(wal: Wal, disk: UnsyncedDisk) -> Wal:
    sync(wal)
    return Wal.open(boot(disk), OPTIONS)


def test_a_copy_that_becomes_a_replica_keeps_its_log(disk, wal):
    """The log begins at the snapshot. The replica begins at the end of the copy, and its first term follows
    from there.
    """
    wal.create_group(birth(about=b"words"))
    wal.set_hard_state(COPY, 5, 11)
    append(wal, 1, group=COPY, first=23, term=4)
    again = restarted(wal, disk)

    found = again.recovered[COPY]
    assert found.created == birth(about=b"words")
    assert (found.base, found.term, found.vote, found.copying) == ((20, 3), 5, 11, None)
    assert [index for _, index, _ in found.entries] == [21, 22, 23]


def test_a_copy_that_becomes_a_replica_has_voted_for_the_first_member(disk, wal):
    """The creation record is the vote. The replica never votes in a term below its state, nor twice in its
    first term.
    """
    wal.create_group(birth())
    with pytest.raises(ValueError, match="goes back"):
        wal.set_hard_state(COPY, 3, None)
    with pytest.raises(ValueError, match="goes back"):
        wal.set_hard_state(COPY, 4, 11)
    found = restarted(wal, disk).recovered[COPY]

    assert (found.term, found.vote) == (4, 10)


def test_an_unfinished_copy_restarts_after_a_restart_of_the_node(disk, wal):
    """Its target position is not known any more. Its entries are released, and its source is remembered."""
    again = restarted(wal, disk)

    found = again.recovered[COPY]
    assert (found.created, found.copying, found.base, found.entries) == (None, SOURCE, (0, 0), [])
    assert again.pins().get(COPY) is None
    again.begin_copy(COPY, SOURCE)
    again.set_base(COPY, 5, 1, keep_suffix=False)
    append(again, 1, group=COPY, first=6, term=1)
    again.create_group(Created(COPY, (10,), 6, 1, 99))
    sync(again)
    found = Wal.open(boot(UnsyncedDisk(disk.root)), OPTIONS).recovered[COPY]
    assert [index for _, index, _ in found.entries] == [6]


def test_a_copy_that_restarts_releases_its_entries(disk, wal):
    """They keep no segment any more."""
    append(wal, 60, group=COPY, first=23, term=3)
    sync(wal)
    assert wal.pins()
    wal.begin_copy(COPY, SOURCE)
    sync(wal)
    settle(wal)

    assert wal.pins() == {}
    wal.free_job()()
    assert wal.segment_count == 1


@pytest.mark.parametrize("restart", [False, True])
def test_a_copy_is_recovered_from_later_segments(disk, wal, restart):
    """Each segment begins with the state of copies too, finished or not."""
    append(wal, 60, group=COPY, first=23, term=3)
    if restart:
        wal, disk = restarted(wal, disk), UnsyncedDisk(disk.root)
        assert lines(disk, "state")[-1].fields["copying"] == SOURCE
        wal.begin_copy(COPY, SOURCE)
        wal.set_base(COPY, 82, 3, keep_suffix=False)
    wal.create_group(birth(82, about=bytes(500)))
    append(wal, 60, group=COPY, first=83, term=3)
    found = restarted(wal, UnsyncedDisk(disk.root) if restart else disk).recovered[COPY]

    assert found.created == birth(82, about=bytes(500))
    assert found.entries[-1][1] == 142


@pytest.mark.slow
def test_a_creation_record_at_the_end_of_a_segment_is_complete(tmp_path):
    """A new segment begins with the state before the record, wherever the boundary is."""
    for size in range(100, 200):
        disk = UnsyncedDisk(tmp_path / str(size))
        wal = started(disk)
        wal.begin_copy(COPY, SOURCE)
        wal.set_base(COPY, 20, 3, keep_suffix=False)
        append(wal, 21, group=COPY, first=21, term=3, size=size)
        wal.create_group(birth(41, about=bytes(700)))

        assert restarted(wal, disk).recovered[COPY].created == birth(41, about=bytes(700)), size


def test_a_dropped_copy_leaves_a_tombstone(disk, wal):
    """Its id is never used again."""
    wal.retire(COPY)
    for begin in (lambda: wal.begin_copy(COPY, SOURCE), lambda: wal.create_group(birth())):
        with pytest.raises(ValueError, match="already exists on this node"):
            begin()
    found = restarted(wal, disk).recovered[COPY]

    assert (found.retired, found.created, found.copying, found.entries) == (True, None, None, [])


def test_a_copy_becomes_a_replica_only_at_the_end_of_its_log(wal):
    """Anywhere else, entries would be missing, or not yet be part of the state."""
    for index in (21, 23):
        with pytest.raises(ValueError, match="log ends at 22"):
            wal.create_group(birth(index))


def test_a_replica_never_becomes_a_copy(wal):
    """Its promises must not be dropped."""
    with pytest.raises(ValueError, match="already exists on this node"):
        wal.begin_copy(SOURCE, COPY)


def test_a_creation_record_has_a_size_limit(wal):
    """Every segment repeats it. A refused record changes nothing."""
    before = wal.appended_lsn
    for group in (COPY, 8):
        with pytest.raises(ValueError, match="4097 bytes"):
            wal.create_group(Created(group, (10,), 22, 3, 0, bytes(ABOUT_BYTES_MAX + 1)))

    assert wal.appended_lsn == before
    assert wal.group_state(8) is None
    assert wal.group_state(COPY).created is None
    assert dict(wal.groups())[COPY].copying == SOURCE
