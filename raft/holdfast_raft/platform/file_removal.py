"""Removes large files in small steps.

Deleting some hundred MiB in one step delays every sync on the same file system, by 0.1 to 0.25 s in a
measurement. The file system frees all blocks in one journal transaction, and the WAL's
sync waits for it. If the file is truncated step by step, no sync is delayed by more than a few ms. RocksDB
limits its deletion rate for the same reason (delete_scheduler.cc).

Invariants:
- A file that is being removed has already lost its old name, and stays whole for as long as it is open
  (`keep_while_open`). One that has another name, a hard link, keeps its content.
- The next process removes the files that are left when this one ends.

Small files are deleted directly. The caller makes the removal of a name durable (`Disk.sync_dir`).
"""

from __future__ import annotations

import contextlib
import fcntl
import logging
import os
import queue
import threading
import time
from pathlib import Path

logger = logging.getLogger(__name__)

LARGE_BYTES = 4 << 20
STEP_BYTES = 1 << 20
STEP_EVERY = 0.01
"""Seconds between steps. This frees 100 MiB a second, several times the growth of a node's log."""
RETRY_EVERY = 0.05
"""Seconds between attempts to remove a file that is still open."""


def keep_while_open(descriptor: int) -> None:
    """Puts off the removal of this file's content until the descriptor is closed."""
    with contextlib.suppress(BlockingIOError):  # it has been removed since it was opened, so reads will fail
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)


class FileRemoval:
    """Removes files one after the other on its own thread."""

    def __init__(self, folder: Path) -> None:
        """Uses `folder`, which must be on the same file system, to hold files until they are removed."""
        self._folder = folder
        self._numbers = 0
        self._waiting: queue.SimpleQueue[Path] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None
        for left in sorted(folder.iterdir()) if folder.is_dir() else ():
            self._add(left)

    def remove(self, path: Path) -> None:
        """Renames the file into the removal folder immediately, and frees its blocks in the background."""
        self._folder.mkdir(mode=0o700, exist_ok=True)
        self._numbers += 1
        gone = self._folder / f"{time.time_ns()}-{os.getpid()}-{self._numbers}"
        path.replace(gone)
        self._add(gone)

    def _add(self, path: Path) -> None:
        self._waiting.put(path)
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="file-removal", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        while True:
            path = self._waiting.get()
            try:
                _shrink(path)
            except BlockingIOError:
                time.sleep(RETRY_EVERY)
                self._waiting.put(path)
            except OSError as error:
                logger.warning("%s could not be removed, the next start will try again: %s", path, error)

    def __repr__(self) -> str:
        return f"<FileRemoval {self._folder}, {self._waiting.qsize()} wait>"


def _shrink(path: Path) -> None:
    """Truncates a file in steps and unlinks it. Raises BlockingIOError if it is still open."""
    if path.stat().st_nlink == 1:
        with path.open("r+b", buffering=0) as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            for size in range(file.seek(0, os.SEEK_END) - STEP_BYTES, 0, -STEP_BYTES):
                file.truncate(size)
                time.sleep(STEP_EVERY)
    path.unlink()
