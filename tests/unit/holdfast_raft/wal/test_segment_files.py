"""The segment files on a disk with little space: what waits, what gets shorter, and what ends the process."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest
from holdfast_chaos.node.unsynced_disk import Fault, UnsyncedDisk
from holdfast_raft.wal.segment_files import NoSpace
from holdfast_raft.wal.wal import Created, Wal

from tests.wals import OPTIONS, append, boot, data_of, started, sync


@pytest.fixture
def disk(tmp_path: Path) -> UnsyncedDisk:
    return UnsyncedDisk(tmp_path)


def test_a_write_without_room_can_be_repeated_but_a_failed_sync_cannot(disk):
    """After ENOSPC from a write nothing is in doubt, because no sync has covered it. After a failed sync the
    process ends.
    """
    wal = started(disk)
    append(wal, 1)
    job = wal.begin_sync()
    disk.fail(Fault("write", errno.ENOSPC, torn=True))
    with pytest.raises(NoSpace, match="are needed") as refusal:
        job.run()
    assert wal.postpone(job, refusal.value)
    assert wal.begin_sync() is None
    assert not wal.compact(lambda group, index: pytest.fail(f"copied {index} of {group}"))

    wal.retry_space_job()()
    assert wal.begin_sync() is job
    disk.fail(Fault("sync", errno.ENOSPC))
    with pytest.raises(OSError, match="No space") as failure:
        job.run()

    assert not wal.postpone(job, failure.value)


def test_a_batch_over_several_segments_continues_where_it_found_no_room(tmp_path):
    """Synced chunks are not written again. The rest follows when there is room for its segment."""
    disk = UnsyncedDisk(tmp_path, space_bytes=2 * 4096)
    wal = started(disk)
    append(wal, 80)
    job = wal.begin_sync()
    with pytest.raises(NoSpace) as refusal:
        job.run()
    assert wal.postpone(job, refusal.value)

    disk.space_bytes += 4 * 4096
    job.run()
    wal.end_sync(job)

    assert len(data_of(Wal.open(boot(disk), OPTIONS))) == 80


def test_without_room_for_a_whole_segment_a_shorter_one_is_used(tmp_path):
    """A little free space is enough to accept writes again."""
    disk = UnsyncedDisk(tmp_path, space_bytes=2 * 4096)
    wal = started(disk)
    append(wal, 30)
    sync(wal)
    assert wal.disk_full

    disk.space_bytes = 1500
    wal.retry_space_job()()
    assert not wal.disk_full
    append(wal, 30, first=36)
    sync(wal)
    assert [file.size for file in wal._segments.values()][:3] == [4096, 4096, 1024]

    assert len(data_of(Wal.open(boot(disk), OPTIONS))) == 60


def test_group_states_never_fill_a_short_segment(tmp_path):
    """With many groups the next segment has full size, and its file grows."""
    disk = UnsyncedDisk(tmp_path, space_bytes=2 * 4096)
    wal = started(disk)
    for group in range(2, 9):
        wal.create_group(Created(group, (10,), 0, 0, 0))
    append(wal, 30)
    sync(wal)
    disk.space_bytes = 1500
    wal.retry_space_job()()
    append(wal, 30, first=36)
    sync(wal)

    assert [file.size for file in wal._segments.values()] == [4096, 4096, 4096]
    assert len(data_of(Wal.open(boot(disk), OPTIONS))) == 60


def test_a_spare_is_removed_if_its_sync_finds_no_room(disk):
    """The file is empty, so nothing is in doubt, and the next attempt can use the name."""
    wal = started(disk)
    append(wal, 30)
    disk.fail(Fault("sync", errno.ENOSPC, path="0003"))
    disk.fail(Fault("create", errno.ENOSPC, after=1, times=2))
    sync(wal)
    assert wal.disk_full

    wal.retry_space_job()()

    assert not wal.disk_full


def test_a_failed_sync_of_the_folder_ends_the_process(disk):
    """Names that were created before may depend on it."""
    wal = started(disk)
    append(wal, 30)
    disk.fail(Fault("sync_dir", errno.ENOSPC))

    job = wal.begin_sync()
    with pytest.raises(OSError, match="No space") as failure:
        job.run()

    assert not wal.postpone(job, failure.value)


def test_writing_zeros_ahead_may_fail_without_space(disk):
    """The zeros only save time. Other errors of the same write still count."""
    wal = started(disk)
    append(wal, 1)
    disk.fail(Fault("write", errno.ENOSPC, after=1))
    sync(wal)
    assert len(data_of(Wal.open(boot(disk), OPTIONS))) == 1


def test_a_first_start_without_room_is_refused_with_the_reason(tmp_path):
    """There is no earlier segment to continue in, so nothing is created."""
    with pytest.raises(OSError, match="No space"):
        Wal.open(UnsyncedDisk(tmp_path, space_bytes=10), OPTIONS)
