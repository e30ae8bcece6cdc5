"""Replaces files atomically, so that readers see the old or new contents even after a crash."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import IO

from holdfast._shared import atomic_files


@contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Locks a folder so that commands change its files one at a time, except on Windows."""
    if sys.platform == "win32":
        yield
        return
    import fcntl

    held = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(held, fcntl.LOCK_EX)
        yield
    finally:
        os.close(held)


def replace_file(path: Path, data: bytes, mode: int = 0o600, *, syncs: bool = True) -> None:
    """Replaces a file's contents atomically, or raises OSError.

    Pass `syncs=False` if the caller syncs many files together.
    """
    with replacing(path, mode, syncs=syncs) as file:
        file.write(data)


def replacing(path: Path, mode: int = 0o600, *, syncs: bool = True) -> AbstractContextManager[IO[bytes]]:
    """Provides a temporary file that replaces `path` if the block succeeds. May raise OSError."""
    from holdfast_raft.platform import operating_system  # late, because help pages load this module

    return atomic_files.replacing(path, mode=mode, sync=operating_system.sync if syncs else None)
