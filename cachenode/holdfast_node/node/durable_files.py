"""Replaces a small file so that a crash leaves the old content or the new one. Blocks the calling thread."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Final

from holdfast_raft.platform import operating_system

TEMPORARY: Final = ".new"


def replace_durably(file: Path, data: bytes) -> None:
    """Replaces a file atomically and durably, or raises OSError.

    The temporary file is removed if writing it fails, but is left behind if the rename fails.
    """
    temporary = file.with_name(file.name + TEMPORARY)
    try:
        temporary.touch(mode=0o600)
        with temporary.open("wb") as out:
            out.write(data)
            out.flush()
            operating_system.sync(out.fileno())
    except OSError:
        temporary.unlink(missing_ok=True)
        raise
    temporary.replace(file)
    sync_folder(file.parent)


def sync_folder(folder: Path) -> None:
    """Syncs a directory, so that file creations, renames and removals in it survive a crash."""
    handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        with contextlib.suppress(PermissionError):
            operating_system.sync(handle)
    finally:
        os.close(handle)
