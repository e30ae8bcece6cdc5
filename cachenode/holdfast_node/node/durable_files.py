"""Replaces a small file so that a crash leaves the old content or the new one. Blocks the calling thread."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from holdfast._shared import atomic_files
from holdfast_raft.platform import operating_system


def replace_durably(file: Path, data: bytes) -> None:
    """Replaces a file atomically and durably, or raises OSError."""
    with atomic_files.replacing(file, sync=operating_system.sync, is_only_writer=True) as new:
        new.write(data)
    sync_folder(file.parent)


def sync_folder(folder: Path) -> None:
    """Syncs a directory, so that file creations, renames and removals in it survive a crash."""
    handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        with contextlib.suppress(PermissionError):
            operating_system.sync(handle)
    finally:
        os.close(handle)
