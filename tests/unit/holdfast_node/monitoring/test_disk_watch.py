"""The check of the data directory, and what a node does when it fails."""

from __future__ import annotations

import asyncio
import errno
import logging
import shutil
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from holdfast_node.monitoring import disk_watch
from holdfast_node.monitoring.disk_watch import DirectoryCheck, DirectoryLostError


@pytest.fixture
def check(tmp_path: Path) -> Iterator[DirectoryCheck]:
    data = tmp_path / "data"
    for folder in ("wal", "snapshots"):
        (data / folder).mkdir(parents=True)
    for file in ("node.json", "wal/1.wal"):
        (data / file).touch()
    made = DirectoryCheck(data, "node.json")
    made.run()
    yield made
    made.close()


def replace(folder: Path) -> None:
    copy = shutil.copytree(folder, folder.with_name("copy"))
    shutil.rmtree(folder)
    copy.rename(folder)


@pytest.mark.parametrize(
    ("damage", "text"),
    [
        (shutil.rmtree, "data is gone"),
        (replace, "data was replaced"),
        (lambda data: replace(data / "wal"), "wal was replaced"),
        (lambda data: shutil.rmtree(data / "snapshots"), "snapshots is gone"),
        (lambda data: (data / "wal/1.wal").unlink(), "wal are gone"),
        (lambda data: (data / "node.json").unlink(), "node.json is gone"),
    ],
)
def test_a_loss_is_named(check, damage, text):
    """The message says what is gone or replaced."""
    damage(check.path)

    with pytest.raises(DirectoryLostError, match=text):
        check.run()


class Disk:
    """Its probes end with the given results. It records what it is told."""

    def __init__(self, *results: BaseException | None) -> None:
        self.results = list(results)
        self.told: list[str] = []
        self.suspend = self.told.append

    def probe(self, _job, done) -> None:
        done(self.results.pop(0))

    def resume(self) -> None:
        self.told.append("resume")


def watched(check: DirectoryCheck, disk: Disk) -> list[str]:
    asyncio.run(disk_watch.watch_directory(check, disk, lambda why: disk.told.append(f"end: {why}")))
    return disk.told


def test_a_read_only_directory_is_used_again_and_a_lost_one_never(check, monkeypatch):
    """Anything may have happened to a directory that was away."""
    monkeypatch.setattr(disk_watch, "CHECK_S", 0)
    lost = DirectoryLostError("it is gone")

    disk = Disk(OSError(errno.EROFS, ""), None, lost, lost, None)
    read_only, *rest = watched(check, disk)

    assert f"the file system is read-only ({check.path})" in read_only
    why = "the data directory is lost: it is gone"
    assert (rest, disk.results) == (["resume", why, f"end: {why}"], [])


def test_a_node_ends_if_its_directory_does_not_return(check, monkeypatch):
    """The planner replaces only the replicas of a node that is down."""
    monkeypatch.setattr(disk_watch, "CHECK_S", 0)
    monkeypatch.setattr(disk_watch, "END_AFTER_S", 0)

    assert watched(check, Disk(DirectoryLostError("it is gone")))[-1].startswith("end: ")


def test_a_blocked_loop_is_logged_with_its_place(tmp_path, monkeypatch):
    """The line names the function that waits."""
    monkeypatch.setattr(disk_watch, "CHECK_S", 0.01)
    monkeypatch.setattr(disk_watch, "STALLED_AFTER", 0.2)

    def hanging_write() -> None:
        assert until_logged.acquire(timeout=60)

    def release(record: logging.LogRecord) -> bool:
        lines.append(record.getMessage())
        until_logged.release()
        return False

    until_logged, lines = threading.Lock(), []
    until_logged.acquire()
    monkeypatch.setattr(disk_watch.log, "filters", [release])

    async def run() -> None:
        task = asyncio.create_task(disk_watch.watch_loop(tmp_path))
        await asyncio.sleep(0)
        hanging_write()
        task.cancel()

    asyncio.run(run())

    assert "hanging_write" in lines[0]
