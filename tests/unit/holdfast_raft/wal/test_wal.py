"""The WAL on a disk that loses unsynced data: what comes back, and when it counts as durable."""

from __future__ import annotations

from pathlib import Path

import pytest
from holdfast_chaos.node.unsynced_disk import Fault, UnsyncedDisk
from holdfast_raft.wal.wal import Created, Wal

from tests.wals import CREATED, OPTIONS, append, boot, data_of, lines, reopened, started, sync


@pytest.fixture
def disk(tmp_path: Path) -> UnsyncedDisk:
    return UnsyncedDisk(tmp_path)


def test_a_new_directory_has_no_groups(disk):
    assert Wal.open(disk, OPTIONS).recovered == {}


def test_everything_appended_and_synced_comes_back(disk):
    """The creation record, hard state, base and entries of every group survive a power loss once synced."""
    wal = started(disk)
    wal.create_group(Created(7, (10, 11), 0, 0, 0))
    wal.set_hard_state(1, 4, 11)
    append(wal, 3)
    append(wal, 1, group=7, first=1, term=0)
    sync(wal)

    wal = Wal.open(boot(disk), OPTIONS)
    one, seven = wal.recovered[1], wal.recovered[7]

    assert one.created == CREATED
    assert (one.term, one.vote, one.base, one.retired) == (4, 11, (5, 2), False)
    assert [(index, term) for _, index, term in one.entries] == [(6, 2), (7, 2), (8, 2)]
    assert data_of(wal) == ["1/6/2", "1/7/2", "1/8/2"]
    assert (seven.term, seven.vote, data_of(wal, 7)) == (0, None, ["7/1/0"])


def test_unsynced_records_are_lost_after_power_loss(disk):
    """Only a finished sync promises anything; appending or writing does not."""
    wal = started(disk)
    append(wal, 2)

    assert Wal.open(boot(disk), OPTIONS).recovered[1].entries == []


def test_a_lower_term_or_a_second_vote_is_an_error(disk):
    wal = started(disk)
    wal.set_hard_state(1, 4, None)
    wal.set_hard_state(1, 4, 11)

    with pytest.raises(ValueError, match="goes back"):
        wal.set_hard_state(1, 3, 11)
    with pytest.raises(ValueError, match="goes back"):
        wal.set_hard_state(1, 4, 12)
    with pytest.raises(ValueError, match="goes back"):
        wal.set_hard_state(1, 4, None)


def test_an_unchanged_hard_state_returns_the_lsn_of_its_record(disk):
    """Setting the same state again writes nothing, and returns the LSN to wait for."""
    wal = started(disk)
    lsn = wal.set_hard_state(1, 4, 11)

    assert wal.set_hard_state(1, 4, 11) == lsn == wal.appended_lsn


def test_truncated_entries_do_not_come_back(disk):
    """A truncation is a record, so only the entries after it are recovered."""
    wal = started(disk)
    append(wal, 4)
    wal.truncate(1, 8)
    append(wal, 1, first=8, term=3)
    sync(wal)

    assert data_of(Wal.open(boot(disk), OPTIONS)) == ["1/6/2", "1/7/2", "1/8/3"]


def test_only_set_hard_state_changes_term_and_vote(disk):
    """A truncation, a base or a dropped log does not."""
    wal = started(disk)
    wal.set_hard_state(1, 9, 12)
    append(wal, 3)
    wal.truncate(1, 7)
    wal.set_base(1, 6, 2, keep_suffix=True)
    wal.set_base(1, 50, 9, keep_suffix=False)
    sync(wal)

    found = Wal.open(boot(disk), OPTIONS).recovered[1]

    assert (found.term, found.vote, found.base, found.entries) == (9, 12, (50, 9), [])


def test_a_base_keeps_later_entries_only_with_keep_suffix(disk):
    """Without it the whole log is dropped."""
    wal = started(disk)
    append(wal, 4)
    wal.set_base(1, 7, 2, keep_suffix=True)
    sync(wal)
    wal = Wal.open(boot(disk), OPTIONS)
    assert data_of(wal) == ["1/8/2", "1/9/2"]

    wal.set_base(1, 8, 3, keep_suffix=False)
    append(wal, 1, first=9, term=3)
    job = wal.begin_sync()
    job.run()

    assert data_of(reopened(disk)) == ["1/9/3"]


def test_entries_must_be_consecutive(disk):
    """A gap, a repeated index, and an unknown or retired group are programming errors. Nothing is written."""
    wal = started(disk)
    before = wal.appended_lsn

    for index in (5, 7):
        with pytest.raises(ValueError, match="follows"):
            wal.append_entry(1, index, 2, b"x")
    with pytest.raises(KeyError):
        wal.append_entry(2, 1, 1, b"x")
    with pytest.raises(ValueError, match="unknown on this node"):
        wal.set_hard_state(2, 1, None)
    with pytest.raises(ValueError, match="outside"):
        wal.truncate(1, 6)
    with pytest.raises(ValueError, match="base goes back"):
        wal.set_base(1, 4, 2, keep_suffix=True)
    with pytest.raises(ValueError, match="already exists on this node"):
        wal.create_group(CREATED)
    assert wal.appended_lsn == before


def test_a_record_that_is_too_large_for_a_segment_is_refused(disk):
    """A record may use a quarter of a segment, so a new segment always has room."""
    wal = started(disk)

    with pytest.raises(ValueError, match="does not fit"):
        wal.append_entry(1, 6, 2, bytes(OPTIONS.segment_bytes // 4))


def test_a_retired_group_leaves_a_tombstone_for_ever(disk):
    """The tombstone survives new segments and restarts, and the group's id is never used again."""
    wal = started(disk)
    append(wal, 3)
    wal.retire(1)
    sync(wal)

    for _ in range(3):
        disk = boot(disk)
        wal = Wal.open(disk, OPTIONS)

    assert wal.recovered[1].retired
    assert wal.recovered[1].entries == []
    with pytest.raises(ValueError, match="already exists on this node"):
        wal.create_group(CREATED)
    with pytest.raises(ValueError, match="retired"):
        wal.set_hard_state(1, 99, None)


def test_a_retired_group_accepts_no_records(disk):
    """This holds from the tombstone on, not only after the next start."""
    wal = started(disk)
    wal.retire(1)

    with pytest.raises(ValueError, match="follows"):
        wal.append_entry(1, 6, 2, b"x")
    with pytest.raises(ValueError, match="retired"):
        wal.truncate(1, 6)


def test_a_sync_covers_the_records_appended_before_it_began(disk):
    """Records that are appended during a sync are not durable when it ends."""
    wal = started(disk)
    first = append(wal, 1)
    job = wal.begin_sync()
    second = append(wal, 1, first=7)
    job.run()

    assert wal.end_sync(job) == wal.durable_lsn == first < second == wal.appended_lsn


def test_only_one_sync_runs_at_a_time(disk):
    """No sync begins while another one is running, or after one failed."""
    wal = started(disk)
    assert wal.begin_sync() is None

    append(wal, 1)
    job = wal.begin_sync()
    append(wal, 1, first=7)
    assert wal.begin_sync() is None

    disk.fail(Fault("sync"))
    with pytest.raises(OSError, match="Input/output"):
        job.run()
    assert wal.begin_sync() is None
    assert wal.durable_lsn < wal.appended_lsn


def test_each_batch_begins_with_a_mark_of_the_synced_lsn(disk):
    """The mark contains the last LSN of the previous batch, whose sync had finished."""
    wal = started(disk)
    first = append(wal, 2)
    sync(wal)
    append(wal, 2, first=8)
    sync(wal)

    assert lines(disk, "mark")[-1].fields == {"synced_to": first}


def test_a_batch_has_one_mark(disk):
    """If the batch already begins with a mark, asking for another one appends nothing."""
    wal = started(disk)
    before = len(lines(disk, "mark"))
    lsn = append(wal, 1)
    wal.append_mark()
    append(wal, 1, first=7)
    sync(wal)

    assert len(lines(disk, "mark")) == before + 1
    assert lines(disk, "mark")[-1].fields == {"synced_to": lsn - 1}


def test_an_idle_node_marks_its_last_sync(disk):
    """After a sync, `needs_mark` is true until a mark for it has been written."""
    wal = started(disk)
    assert not wal.needs_mark

    lsn = append(wal, 1)
    assert not wal.needs_mark
    sync(wal)
    assert wal.needs_mark
    wal.append_mark()
    assert not wal.needs_mark
    sync(wal)

    assert not wal.needs_mark
    assert lines(disk, "mark")[-1].fields == {"synced_to": lsn}


def test_each_wal_has_its_own_permanent_id(disk, tmp_path):
    """With a stored copy of the id, the owner recognises its own WAL."""
    first = Wal.open(disk, OPTIONS)
    again = Wal.open(boot(disk), OPTIONS)

    assert again.wal_id == first.wal_id != Wal.open(UnsyncedDisk(tmp_path / "other"), OPTIONS).wal_id
