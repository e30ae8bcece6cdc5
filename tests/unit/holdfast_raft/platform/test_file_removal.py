"""Large files lose their name first and their blocks step by step."""

from __future__ import annotations

import queue
from pathlib import Path

import pytest
from holdfast_raft.platform import file_removal
from holdfast_raft.platform.file_disk import GONE, FileDisk
from holdfast_raft.platform.file_removal import LARGE_BYTES, STEP_BYTES


@pytest.fixture
def steps(monkeypatch) -> queue.SimpleQueue[tuple[str, list[int]]]:
    """Records which files are removed, and in which steps."""
    seen: queue.SimpleQueue[tuple[str, list[int]]] = queue.SimpleQueue()
    shrink = file_removal._shrink
    sizes: list[int] = []
    monkeypatch.setattr(file_removal.time, "sleep", lambda _: sizes.append(_size_of_the_only_one()))
    watched: list[Path] = []

    def _size_of_the_only_one() -> int:
        return watched[-1].stat().st_size

    def spy(path: Path) -> None:
        watched.append(path)
        shrink(path)
        seen.put((path.name, list(sizes)))
        sizes.clear()

    monkeypatch.setattr(file_removal, "_shrink", spy)
    return seen


def large(disk: FileDisk, name: str, size: int = LARGE_BYTES + STEP_BYTES) -> None:
    disk.create(name, size).close()


def test_a_large_file_loses_its_name_immediately_and_its_blocks_step_by_step(tmp_path, steps):
    """So no sync on the same file system waits until all blocks are freed."""
    disk = FileDisk(tmp_path)
    large(disk, "x")

    disk.unlink("x")

    assert "x" not in disk.names("")
    _, sizes = steps.get(timeout=30)
    assert sizes == list(range(LARGE_BYTES, 0, -STEP_BYTES))
    assert disk.names(GONE) == []


def test_a_name_is_free_again_while_its_old_file_is_removed(tmp_path, steps):
    """A new snapshot can use the name immediately, and two removed files with one name do not collide."""
    disk = FileDisk(tmp_path)
    for _ in range(3):
        large(disk, "x")
        disk.unlink("x")

    assert len({steps.get(timeout=30)[0] for _ in range(3)}) == 3


def test_a_hard_link_to_a_removed_file_keeps_its_content(tmp_path, steps):
    disk = FileDisk(tmp_path)
    large(disk, "x")
    (tmp_path / "link").hardlink_to(tmp_path / "x")

    disk.unlink("x")

    steps.get(timeout=30)
    assert (tmp_path / "link").stat().st_size == LARGE_BYTES + STEP_BYTES


def test_a_small_file_is_removed_directly(tmp_path):
    """Freeing its few blocks delays nothing."""
    disk = FileDisk(tmp_path)
    large(disk, "x", LARGE_BYTES)

    disk.unlink("x")

    assert disk.names("") == []


def test_files_of_an_earlier_process_are_removed(tmp_path, steps):
    """That process ended between two steps."""
    (tmp_path / GONE).mkdir()
    (tmp_path / GONE / "left").write_bytes(bytes(2 * STEP_BYTES))

    disk = FileDisk(tmp_path)

    assert steps.get(timeout=30) == ("left", [STEP_BYTES])
    assert disk.names(GONE) == []


def test_removing_a_missing_file_fails(tmp_path):
    """Large files behave like small ones here, because the caller has made a mistake."""
    with pytest.raises(FileNotFoundError):
        FileDisk(tmp_path).unlink("x")


def test_a_removed_file_stays_whole_for_its_reader_and_holds_up_no_other(tmp_path, steps):
    """A follower may still be receiving a snapshot when the next one replaces it."""
    disk = FileDisk(tmp_path)
    large(disk, "read")
    large(disk, "other")
    reader = disk.open("read")

    disk.unlink("read")
    disk.unlink("other")

    steps.get(timeout=30)
    assert reader.size() == LARGE_BYTES + STEP_BYTES
    reader.close()
    steps.get(timeout=30)
    assert disk.names(GONE) == []
