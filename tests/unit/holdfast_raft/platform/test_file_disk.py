"""The disk interface on a real directory: each call does what it promises, or raises."""

from __future__ import annotations

import errno
import os
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest
from holdfast_raft.platform import file_disk
from holdfast_raft.platform.file_disk import FileDisk
from holdfast_raft.platform.file_removal import LARGE_BYTES


@pytest.fixture
def disk(tmp_path: Path) -> FileDisk:
    return FileDisk(tmp_path / "data")


def test_only_the_owner_can_read_the_root(tmp_path):
    """Missing parent directories are created. No other user may read the clients' data."""
    FileDisk(tmp_path / "a" / "b")

    assert (tmp_path / "a" / "b").stat().st_mode & 0o777 == 0o700


def test_created_files_are_preallocated_zeros(disk):
    """A created file has its size and its blocks immediately."""
    file = disk.create("x", 100_000)

    assert file.size() == 100_000
    assert file.read_at(0, 100_000) == bytes(100_000)
    assert (disk.root / "x").stat().st_blocks * 512 >= 100_000
    file.close()


def test_creating_an_existing_file_fails(disk):
    disk.create("x", 10).close()

    with pytest.raises(FileExistsError):
        disk.create("x", 20)
    assert (disk.root / "x").stat().st_size == 10


def test_a_failed_preallocation_leaves_no_file(disk, monkeypatch):
    """The next attempt can use the same name."""

    def full(_descriptor: int, _offset: int, _size: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "posix_fallocate", full)

    with pytest.raises(OSError, match="No space"):
        disk.create("x", 10)
    assert disk.names("") == []


@pytest.mark.parametrize(
    "pieces",
    [[b"one", b"", b"two"], [b"x"] * 5000, [bytes([n % 251]) * 3000 for n in range(1500)]],
    ids=["few", "many", "large"],
)
def test_pieces_are_written_in_order(disk, pieces):
    """Any number of pieces is written without gaps from the offset on. The bytes before it do not change."""
    file = disk.create("x", 20)
    file.write_at(7, pieces)
    file.sync()

    whole = b"".join(pieces)
    assert file.read_at(0, len(whole) + 100) == (bytes(7) + whole).ljust(20, b"\0")
    assert file.read_at(8, 2) == whole[1:3]
    file.close()


def test_a_short_write_is_continued(disk, monkeypatch):
    """If the system accepts only a part, the rest is written too."""
    real = os.pwritev
    monkeypatch.setattr(os, "pwritev", lambda fd, pieces, at: real(fd, [b"".join(pieces)[:3]], at))
    file = disk.create("x", 0)
    file.write_at(0, [b"hello ", b"world"])

    assert file.read_at(0, 99) == b"hello world"
    file.close()


def test_a_write_without_progress_is_an_error(disk, monkeypatch):
    """If the system writes nothing and reports no error, the call raises instead of looping."""
    monkeypatch.setattr(os, "pwritev", lambda *_: 0)
    monkeypatch.setattr(os, "pwrite", lambda *_: 0)
    file = disk.create("x", 0)

    with pytest.raises(OSError, match="wrote no bytes"):
        file.write_at(0, [b"hello"])
    file.close()


def test_names_are_sorted_and_renames_replace(disk):
    """`names`, `rename`, `unlink` and folders behave as the interface requires."""
    disk.make_dir("folder/deeper")
    disk.make_dir("folder/deeper")
    for name in ("b", "a", "c"):
        file = disk.create(f"folder/{name}", 0)
        file.write_at(0, [name.encode()])
        file.close()
    disk.rename("folder/b", "folder/a")
    disk.unlink("folder/c")
    disk.sync_dir("folder")

    assert disk.names("folder") == ["a", "deeper"]
    file = disk.open("folder/a")
    assert file.read_at(0, 10) == b"b"
    file.close()
    file.close()


def test_opening_a_missing_file_fails(disk):
    with pytest.raises(FileNotFoundError):
        disk.open("nothing")


def test_free_bytes_are_the_file_systems(disk):
    """The result is the number of bytes that a normal process may use."""
    assert disk.free_bytes() > 0


def test_errors_name_the_file(disk, monkeypatch):
    """Errors of calls on descriptors do not contain the file name, but the reader of the message needs it."""

    def fail(*_: object) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    file = disk.create("x", 10)
    monkeypatch.setattr(os, "pwritev", fail)
    monkeypatch.setattr(os, "fdatasync", fail)
    for call in (lambda: file.write_at(0, [b"x"]), file.sync):
        with pytest.raises(OSError, match="Input/output") as failure:
            call()
        assert failure.value.filename == str(disk.root / "x")
    file.close()


def test_a_large_file_is_removed_without_room_for_its_temporary_name(disk, monkeypatch):
    """Removing files must work on a full disk in particular."""

    def refuse(number: int):
        def take(_path: Path) -> None:
            raise OSError(number, os.strerror(number))

        return take

    disk.create("large", LARGE_BYTES + 1).close()
    monkeypatch.setattr(disk._removal, "remove", refuse(errno.EIO))
    with pytest.raises(OSError, match="Input/output"):
        disk.unlink("large")
    monkeypatch.setattr(disk._removal, "remove", refuse(errno.ENOSPC))
    disk.unlink("large")

    assert disk.names("") == []


@pytest.mark.parametrize("is_replaced", [False, True])
def test_nothing_changes_at_the_path_of_a_root_that_was_moved_away(disk, is_replaced):
    """A snapshot would be missing from the directory whose WAL relies on it."""
    disk.root.rename(disk.root.with_name("aside"))
    if is_replaced:
        disk.root.mkdir()
        (disk.root / "a").touch()
    calls = (disk.make_dir, "b"), (disk.create, "b", 0), (disk.rename, "a", "b"), (disk.unlink, "a")

    for call, *arguments in calls:
        with pytest.raises(OSError, match="gone or was replaced"):
            call(*arguments)

    assert [path.name for path in disk.root.glob("*")] == ["a"] * is_replaced


@pytest.mark.parametrize(("blocks", "is_full"), [(0, False), (100, True)])
def test_a_file_system_without_a_size_is_not_full(tmp_path, monkeypatch, blocks, is_full):
    """A tmpfs without a limit, a ramfs and some of FUSE report zero for all their figures."""
    facts = os.statvfs_result((4096, 4096, blocks, 0, 0, 0, 0, 0, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda _path: facts)

    assert (FileDisk(tmp_path).free_bytes() < 1 << 40) == is_full


def test_used_space_includes_a_file_that_is_being_allocated(disk, monkeypatch):
    """Its blocks are no longer free, but it has no size yet. Without it, the disk would seem to shrink."""
    disk.make_dir("wal")
    allocate, asked = os.posix_fallocate, []

    def allocate_slowly(*arguments):
        asked.append(other_thread.submit(disk.used_bytes))
        wait(asked, timeout=0.1)
        allocate(*arguments)

    monkeypatch.setattr(os, "posix_fallocate", allocate_slowly)
    with ThreadPoolExecutor(1) as other_thread:
        disk.create("wal/1", 8192).close()

    assert asked[0].result() == 8192


def test_used_space_is_measured_again_if_a_file_was_replaced_meanwhile(disk, monkeypatch):
    """The free space is the same afterwards, so nothing else would show that both files were missed."""
    disk.make_dir("wal")
    disk.create("wal/1", 8192).close()
    size_of = file_disk._size_of

    def between_the_two(folder):
        monkeypatch.setattr(file_disk, "_size_of", size_of)
        disk.unlink("wal/1")
        size = size_of(folder)
        disk.create("wal/2", 8192).close()
        return size

    monkeypatch.setattr(file_disk, "_size_of", between_the_two)

    assert disk.used_bytes() == 8192
