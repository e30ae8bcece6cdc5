"""Snapshot files: they are complete or absent, and every read checks the CRCs."""

from __future__ import annotations

from pathlib import Path

import pytest
from holdfast_chaos.node.unsynced_disk import Fault, UnsyncedDisk
from holdfast_raft.snapshots.files import SnapshotDamaged, SnapshotInfo, SnapshotStore

from tests.wals import append, reopened, started, sync

CHUNKS = [b"first", b"x" * 5000, b"\0", b"last"]


@pytest.fixture
def disk(tmp_path: Path) -> UnsyncedDisk:
    return UnsyncedDisk(tmp_path)


def write(
    store: SnapshotStore, group: int = 1, index: int = 10, term: int = 2, chunks=CHUNKS
) -> SnapshotInfo:
    writer = store.begin(group, index, term)
    for chunk in chunks:
        writer.add(chunk)
        writer.write_job()()
    return writer.finish()


def read(store: SnapshotStore, info: SnapshotInfo) -> list[bytes]:
    reader = store.open(info)
    try:
        return list(reader.chunks())
    finally:
        reader.close()


def boot(disk: UnsyncedDisk, *, torn: bool = False) -> UnsyncedDisk:
    disk.power_off(torn=torn)
    return UnsyncedDisk(disk.root)


def flip(disk: UnsyncedDisk, path: str, at: int) -> None:
    content = bytearray((disk.root / path).read_bytes())
    content[at] ^= 1
    (disk.root / path).write_bytes(content)


def test_a_finished_snapshot_survives_power_loss(disk):
    """`finish` returns only when the file, its name and the directory are durable."""
    info = write(SnapshotStore(disk))

    store = SnapshotStore(boot(disk))

    assert store.latest(1) == info
    assert (info.group, info.index, info.term, info.chunk_count) == (1, 10, 2, 4)
    assert info.path == "snapshots/1/10-2.snap"
    assert info.bytes == sum(map(len, CHUNKS))
    assert read(store, info) == CHUNKS


def test_nothing_is_written_by_add(disk):
    """The loop thread does no I/O: only the jobs do."""
    store = SnapshotStore(disk)
    writer = store.begin(1, 10, 2)
    writer.add(b"chunk")

    assert disk.names("snapshots") == []
    writer.write_job()()
    assert len(disk.names("snapshots/1")) == 1
    writer.abort()


def test_chunks_added_since_the_last_job_are_in_the_file(disk):
    """`finish` writes the buffered chunks, even if no job ran before."""
    store = SnapshotStore(disk)
    writer = store.begin(1, 10, 2)
    writer.add(b"one")
    writer.add(b"two")

    assert read(store, writer.finish()) == [b"one", b"two"]


def test_an_empty_state_has_a_snapshot_too(disk):
    """A snapshot without chunks is valid, and different from a missing one."""
    info = write(SnapshotStore(disk), chunks=[])
    store = SnapshotStore(boot(disk))

    assert store.latest(1) == info
    assert read(store, info) == []


@pytest.mark.parametrize("operation", ["create", "write", "sync", "rename", "sync_dir"])
def test_a_snapshot_that_is_not_durable_does_not_count(disk, operation):
    """Whichever step fails, `finish` raises, the older snapshot remains, and no temporary file is left."""
    older = write(SnapshotStore(disk), index=5)
    disk = boot(disk)
    store = SnapshotStore(disk)
    writer = store.begin(1, 10, 2)
    writer.add(b"chunk")
    disk.fail(Fault(operation))
    with pytest.raises(OSError, match="Input/output"):
        writer.finish()
    assert store.latest(1) == older

    store = SnapshotStore(boot(disk))

    assert store.latest(1) == older
    assert disk.root.joinpath("snapshots/1").is_dir()
    assert [path.name for path in (disk.root / "snapshots/1").iterdir()] == ["5-2.snap"]


def test_a_failed_write_job_invalidates_the_snapshot(disk):
    """A file with a gap never gets its final name, even if later writes succeed."""
    store = SnapshotStore(disk)
    writer = store.begin(1, 10, 2)
    writer.add(b"one")
    disk.fail(Fault("write"))
    with pytest.raises(OSError, match="Input/output"):
        writer.write_job()()

    writer.add(b"two")
    with pytest.raises(OSError, match="was stopped"):
        writer.write_job()()
    with pytest.raises(OSError, match="was stopped"):
        writer.finish()
    writer.abort()
    assert store.latest(1) is None
    assert disk.names("snapshots/1") == []


def test_an_aborted_snapshot_leaves_nothing(disk):
    """`abort` removes the file. It can be called at any time and repeatedly, and does nothing after
    `finish`.
    """
    store = SnapshotStore(disk)
    store.begin(1, 4, 1).abort()
    writer = store.begin(1, 5, 1)
    writer.add(b"chunk")
    writer.write_job()()
    writer.abort()
    writer.abort()
    assert disk.names("snapshots/1") == []

    writer = store.begin(1, 6, 1)
    info = writer.finish()
    writer.abort()

    assert store.latest(1) == info


def test_unfinished_files_of_a_crash_are_removed_at_open(disk):
    """After the next start the unfinished file is gone, and the finished one is still there."""
    store = SnapshotStore(disk)
    info = write(store)
    writer = store.begin(1, 20, 2)
    writer.add(b"chunk")
    writer.write_job()()
    disk.sync_dir("snapshots/1")
    disk = boot(disk)

    store = SnapshotStore(disk)

    assert disk.names("snapshots/1") == ["10-2.snap"]
    assert store.latest(1) == info


def test_a_name_that_a_start_relies_on_survives_power_loss(disk):
    """After a crash before sync_dir, the name may exist only in the page cache, but the log is
    trimmed to it.
    """
    store = SnapshotStore(disk)
    disk.fail(Fault("sync_dir", path="snapshots/1"))
    with pytest.raises(OSError, match="Input/output"):
        write(store)
    info = SnapshotStore(disk).latest(1)  # the same disk: the process restarts without a power loss
    wal = started(disk)
    append(wal, 5)
    wal.set_base(1, info.index, info.term, keep_suffix=True)
    sync(wal)

    disk = boot(disk)

    assert reopened(disk).recovered[1].base == (10, 2)
    assert SnapshotStore(disk).latest(1) == info


def test_the_latest_is_the_one_with_the_highest_index(disk):
    """Indexes are compared as numbers, and separately for each group."""
    store = SnapshotStore(disk)
    write(store, index=9)
    info = write(store, index=10)
    write(store, group=2, index=30)

    assert store.latest(1) == info
    assert SnapshotStore(boot(disk)).latest(1) == info
    assert store.latest(3) is None


def test_older_snapshots_are_removed_on_request_only(disk):
    """`remove_older` keeps the given index and newer ones. The removal is durable."""
    store = SnapshotStore(disk)
    for index in (5, 10, 15):
        write(store, index=index)
    assert len(disk.names("snapshots/1")) == 3

    store.remove_older(1, 10)

    disk = boot(disk)
    assert disk.names("snapshots/1") == ["10-2.snap", "15-2.snap"]


def test_removing_a_group_removes_only_its_snapshots(disk):
    store = SnapshotStore(disk)
    write(store)
    other = write(store, group=2)

    store.remove_group(1)

    assert store.latest(1) is None
    store = SnapshotStore(boot(disk))
    assert store.latest(1) is None
    assert store.latest(2) == other


def test_a_removed_snapshot_stays_readable_while_it_is_open(disk):
    """A slow follower receives the complete snapshot."""
    store = SnapshotStore(disk)
    reader = store.open(write(store))
    store.remove_group(1)

    assert list(reader.chunks()) == CHUNKS
    reader.close()


def test_chunks_can_be_read_in_any_order(disk):
    store = SnapshotStore(disk)
    reader = store.open(write(store))

    assert [reader.chunk(n) for n in (2, 0, 3, 1, 1)] == [CHUNKS[n] for n in (2, 0, 3, 1, 1)]
    reader.close()


def test_equal_chunks_have_an_equal_crc_on_every_node(disk):
    """So nodes can compare snapshots by CRC. It depends on the order of the chunks, not on group, index and
    term.
    """
    store = SnapshotStore(disk)

    one = write(store)
    same = write(store, group=2, index=99, term=7)
    swapped = write(store, group=3, chunks=CHUNKS[::-1])

    assert one.crc == same.crc != swapped.crc


def test_every_flipped_byte_is_detected(disk):
    """Whichever byte of the file changes, `latest` or the reader raises SnapshotDamaged."""
    info = write(SnapshotStore(disk), chunks=[b"abc", b"defgh"])
    disk = boot(disk)

    for at in range((disk.root / info.path).stat().st_size):
        flip(disk, info.path, at)
        store = SnapshotStore(UnsyncedDisk(disk.root))
        with pytest.raises(SnapshotDamaged) as caught:
            read(store, store.latest(1))
        assert caught.value.file == info.path
        assert f"{info.path} is damaged at offset {caught.value.offset}" in str(caught.value)
        flip(disk, info.path, at)


def test_chunks_and_footer_must_belong_together(disk):
    """Parts of two snapshots of equal size do not form a valid third one."""
    store = SnapshotStore(disk)
    one = write(store, chunks=[b"abc"])
    two = write(store, group=2, chunks=[b"xyz"])
    disk = boot(disk)
    first, second = ((disk.root / info.path).read_bytes() for info in (one, two))
    (disk.root / one.path).write_bytes(first[:-24] + second[-24:])

    store = SnapshotStore(UnsyncedDisk(disk.root))
    with pytest.raises(SnapshotDamaged, match="does not match the footer"):
        read(store, store.latest(1))


def test_a_shortened_file_is_detected(disk):
    """A truncated snapshot is damaged, never a smaller state."""
    info = write(SnapshotStore(disk), chunks=[b"abc", b"defgh"])
    disk = boot(disk)
    path = disk.root / info.path
    whole = path.read_bytes()

    for size in range(len(whole)):
        path.write_bytes(whole[:size])
        store = SnapshotStore(UnsyncedDisk(disk.root))
        with pytest.raises(SnapshotDamaged):
            read(store, store.latest(1))


def test_a_snapshot_with_a_wrong_name_is_detected(disk):
    """The header contains group, index and term, so a renamed file is not accepted."""
    info = write(SnapshotStore(disk))
    disk = boot(disk)
    (disk.root / info.path).rename(disk.root / "snapshots/1/11-2.snap")

    with pytest.raises(SnapshotDamaged, match="the header belongs to group 1 at index 10"):
        SnapshotStore(UnsyncedDisk(disk.root)).latest(1)


def test_a_large_snapshot_is_synced_while_it_grows(disk):
    """No single sync has more than a few MiB to write, so it does not delay the WAL's syncs."""
    store = SnapshotStore(disk)
    before = disk.syncs

    info = write(store, chunks=[bytes([n]) * (1 << 20) for n in range(9)])

    assert disk.syncs - before >= 3
    assert sum(map(len, read(store, info))) == 9 << 20


def test_the_folder_of_a_group_goes_with_its_snapshots(disk):
    store = SnapshotStore(disk)
    write(store, group=1)
    write(store, group=2)

    store.remove_group(1)
    store.remove_group(3)

    assert disk.names("snapshots") == ["2"]
    assert read(store, write(store, group=1)) == CHUNKS


def test_a_start_removes_the_folders_that_hold_nothing(disk):
    store = SnapshotStore(disk)
    store.begin(1, 10, 2).write_job()()
    for group in (2, 3):
        disk.make_dir(f"snapshots/{group}")
    (disk.root / "snapshots/3/notes.txt").write_text("of an operator")

    SnapshotStore(disk)

    assert disk.names("snapshots") == ["3"]
