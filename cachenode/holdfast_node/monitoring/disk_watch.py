"""Checks once a second that the data directory is still there, the same, and writable.

Open files keep working after their directory was deleted or moved, so no write would show it. While the check
fails, the disk is suspended (holdfast_raft/node/disk_supervisor.py), as if it hung.

- A directory that cannot be written is used again as soon as it can.
- One that was gone or replaced is never used again, because anything may have happened to it. The process
  ends when the directory is back, so that a start checks it. Otherwise it ends after END_AFTER_S: alerts have
  named the cause by then, and the planner replaces only the replicas of a node that is down.

The event loop makes a few calls on files itself. If one of them hangs, the node is silent, as if it were
paused. A thread that touches no file then logs where the loop is stuck.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final

from holdfast_raft.node.disk_supervisor import STALLED_AFTER, DiskSupervisor
from holdfast_raft.platform.disk_errors import explain
from holdfast_raft.snapshots import files as snapshots
from holdfast_raft.wal import wal

log = logging.getLogger(__name__)

CHECK_S: Final = 1.0
END_AFTER_S: Final = 120.0
_NOT_THE_DISK: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
_GONE: Final = (errno.ENOENT, errno.ENOTDIR, errno.ESTALE)


class DirectoryLostError(Exception):
    """Raised when the data directory, or a part of it, was removed or replaced while the node ran."""


class DirectoryCheck:
    """Detects a data directory that is gone, replaced or unwritable. All methods block."""

    def __init__(self, path: Path, identity_file: str) -> None:
        self.path = path
        self._identity_file = path / identity_file
        folders = (path, path / wal.FOLDER, path / snapshots.FOLDER)
        # The folders stay open so that no new folder reuses an inode. Another `Disk` may have no folders
        # here.
        self._folders = {each: os.open(each, os.O_RDONLY | os.O_CLOEXEC) for each in folders if each.is_dir()}

    def run(self) -> None:
        """Checks that the directory is still the same one, and is writable.

        Raises:
            DirectoryLostError: The directory or a part of it is gone or was replaced.
            OSError: The directory cannot be written at present.
        """
        try:
            for folder, descriptor in self._folders.items():
                if not os.path.samestat(folder.stat(), os.fstat(descriptor)):
                    raise DirectoryLostError(f"{folder} was replaced by another directory")
                if folder.name == wal.FOLDER and folder != self.path and not any(folder.iterdir()):
                    raise DirectoryLostError(f"the files in {folder} are gone")
            self._identity_file.stat()
        except OSError as error:
            if error.errno in _GONE:
                raise DirectoryLostError(f"{error.filename or self.path} is gone") from None
            if error.errno not in _NOT_THE_DISK:
                raise
        for folder in self._folders:
            if not os.access(folder, os.W_OK | os.X_OK):
                number = errno.EROFS if os.statvfs(folder).f_flag & os.ST_RDONLY else errno.EACCES
                raise OSError(number, os.strerror(number), str(folder))

    def close(self) -> None:
        while self._folders:
            os.close(self._folders.popitem()[1])


async def watch_directory(
    check: DirectoryCheck, disk: DiskSupervisor, fatal: Callable[[BaseException], None]
) -> None:
    """Checks the directory periodically, and suspends the disk while the check fails.

    Runs until it is cancelled, or until it has called `fatal` because the directory is lost.
    """
    loop = asyncio.get_running_loop()
    ends: asyncio.Queue[BaseException | None] = asyncio.Queue()

    async def next_error() -> BaseException | None:
        await asyncio.sleep(CHECK_S)
        disk.probe(check.run, ends.put_nowait)
        return await ends.get()

    while not isinstance(error := await next_error(), DirectoryLostError):
        if isinstance(error, OSError):
            disk.suspend(f"the data directory cannot be written: {explain(error, str(check.path))}")
        else:
            disk.resume()
    lost = DirectoryLostError(f"the data directory is lost: {error}")
    disk.suspend(str(lost))
    end = loop.time() + END_AFTER_S
    while loop.time() < end and await next_error() is not None:
        pass
    fatal(lost)


async def watch_loop(path: Path) -> None:
    """Logs once whenever the calling event loop is blocked for STALLED_AFTER. Runs until it is cancelled."""
    loop_thread, has_turned, ended = threading.get_ident(), threading.Event(), threading.Event()

    def watch() -> None:
        missed = 0  # counted, not timed: a process that was paused has missed only one
        while not ended.wait(CHECK_S):
            missed = 0 if has_turned.is_set() else missed + 1
            has_turned.clear()
            if missed == round(STALLED_AFTER / CHECK_S) and (frame := sys._current_frames().get(loop_thread)):
                log.error(
                    "node.loop_blocked: the node has not answered for %g s, and waits in %s.%s. If that is a"
                    " call on a file, the disk of %s hangs",
                    STALLED_AFTER, frame.f_globals.get("__name__"), frame.f_code.co_qualname, path,
                )  # fmt: skip

    threading.Thread(target=watch, name="holdfast-loop-watch", daemon=True).start()
    try:
        while True:
            has_turned.set()
            await asyncio.sleep(CHECK_S)
    finally:
        ended.set()
