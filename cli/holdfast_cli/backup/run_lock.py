"""A lock file that distinguishes a running backup from one whose process has died.

Invariants:
- The file has content only once its owner has locked it.
- Whoever removes the file decides what becomes of the folder: its owner completes it, and anybody else
  deletes it. So no complete backup is harmed even on a network file system whose hosts do not share locks.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

NAME: Final = "running.lock"


@contextlib.contextmanager
def held(folder: Path) -> Iterator[None]:
    """Creates the backup's lock file, and locks it during the block if the file system can."""
    with (folder / NAME).open("xb", buffering=0) as file:
        if _try_lock(file):
            file.write(b"\n")
        yield


def take_over(folder: Path) -> bool:
    """Removes the lock file if its owner is known to have exited, and returns whether it did."""
    with contextlib.suppress(OSError), (folder / NAME).open("r+b") as file:
        if file.read(1) and _try_lock(file):
            (folder / NAME).unlink()
            return True
    return False


def _try_lock(file: BinaryIO) -> bool:
    if sys.platform == "win32":
        return False
    import fcntl  # Windows lacks it

    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return False
    return True
