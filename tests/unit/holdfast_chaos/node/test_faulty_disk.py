"""The disk with faults, and the clock with an error."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest
from holdfast_chaos.node.faulty_disk import Failpoint, FaultyDisk, SkewedTime
from holdfast_chaos.node.unsynced_disk import UnsyncedDisk
from holdfast_raft.platform.file_disk import FileDisk

pytestmark = pytest.mark.extended


class EndedError(Exception):
    """Replaces the end of the process."""


def end() -> None:
    raise EndedError


def made(folder: Path, rests: list[float] | None = None) -> FaultyDisk:
    disk = FaultyDisk(FileDisk(folder), end, (rests if rests is not None else []).append)
    disk.make_dir("wal")
    return disk


def test_without_faults_it_is_a_normal_disk(tmp_path: Path) -> None:
    disk = made(tmp_path)
    file = disk.create("wal/a.new", 8)
    file.write_at(0, [b"ab", b"c"])
    file.sync()
    disk.rename("wal/a.new", "wal/a")
    disk.sync_dir("wal")

    assert disk.names("wal") == ["a"]
    assert disk.open("wal/a").read_at(0, 3) == b"abc"
    assert disk.free_bytes() > 0
    assert not disk.faults.fired


def test_a_sync_fails_once(tmp_path: Path) -> None:
    """The next one succeeds."""
    disk = made(tmp_path)
    file = disk.create("wal/a", 8)
    disk.faults.errors["sync"] = errno.EIO

    with pytest.raises(OSError, match="Input/output"):
        file.sync()
    file.sync()
    assert disk.faults.fired == {"error": 1}


def test_a_full_disk_creates_no_files(tmp_path: Path) -> None:
    """Existing files can still be written."""
    disk = made(tmp_path)
    file = disk.create("wal/a", 8)
    disk.faults.is_full = True

    with pytest.raises(OSError, match="No space"):
        disk.create("wal/b", 8)
    file.write_at(0, [b"x"])
    assert disk.free_bytes() == 0
    assert disk.faults.fired == {"full": 1, "no space": 1}


def test_a_slow_disk_delays_each_sync(tmp_path: Path) -> None:
    rests: list[float] = []
    disk = made(tmp_path, rests)
    file = disk.create("wal/a", 8)
    disk.faults.slow_s = 0.2
    file.write_at(0, [b"x"])
    file.sync()
    file.sync()

    assert rests == [0.2, 0.2]


@pytest.mark.parametrize(("at", "is_there"), [("before rename wal", False), ("after rename wal", True)])
def test_a_failpoint_is_before_or_after_its_operation(tmp_path: Path, at: str, is_there: bool) -> None:
    """The process ends there once."""
    disk = made(tmp_path)
    disk.create("wal/a.new", 8)
    disk.faults.point = Failpoint.named(at)

    with pytest.raises(EndedError):
        disk.rename("wal/a.new", "wal/a")
    assert ("a" in disk.names("wal")) == is_there
    assert disk.faults.point is None


def test_a_failpoint_applies_to_its_folder(tmp_path: Path) -> None:
    """A failpoint of snapshots ignores the WAL."""
    disk = made(tmp_path)
    disk.faults.point = Failpoint.named("before sync snapshots")
    disk.create("wal/a", 8).sync()

    assert disk.faults.point is not None


def test_a_failpoint_can_stop_the_process_for_a_time(tmp_path: Path) -> None:
    """The process continues afterwards."""
    rests: list[float] = []
    disk = made(tmp_path, rests)
    disk.faults.point, disk.faults.stall_s = Failpoint.named("after write wal"), 1.5
    disk.create("wal/a", 8).write_at(0, [b"x"])

    assert rests == [1.5]


@pytest.mark.parametrize(
    "text", ["", "before sync", "during sync wal", "before think wal", "before sync home"]
)
def test_unknown_failpoints_are_refused(text: str) -> None:
    """A typo must not create a failpoint that is never reached."""
    with pytest.raises((ValueError, TypeError)):
        Failpoint.named(text)


def test_a_failpoint_on_a_forgetful_disk_is_a_loss_of_power(tmp_path: Path) -> None:
    """The next boot finds only synced data."""
    disk = FaultyDisk(UnsyncedDisk(tmp_path), end)
    disk.make_dir("wal")
    file = disk.create("wal/a", 8)
    disk.sync_dir("wal")
    file.write_at(0, [b"kept"])
    file.sync()
    disk.faults.point = Failpoint.named("before sync wal")
    file.write_at(0, [b"gone"])
    with pytest.raises(EndedError):
        file.sync()

    assert UnsyncedDisk(tmp_path).open("wal/a").read_at(0, 4) == b"kept"


def test_a_clock_jumps_drifts_and_is_corrected() -> None:
    """Jumps add up, and a drift grows with time."""
    now = [1_000_000_000]
    clock = SkewedTime(lambda: now[0])

    clock.change(jump_ms=500)
    assert clock.offset_ms == 500
    clock.change(drift=0.1)
    now[0] += 1_000_000_000
    assert clock.offset_ms == 600
    clock.change(jump_ms=-100)
    assert clock.offset_ms == 500
    clock.right()
    now[0] += 1_000_000_000
    assert clock() == now[0]
