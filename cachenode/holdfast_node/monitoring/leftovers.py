"""Finds the folders that `holdfast node reset` has set aside. They may hold the last copy of some data."""

from __future__ import annotations

import contextlib
import glob
import os
from pathlib import Path


class Leftovers:
    """The folders that earlier resets left behind.

    Only a stopped node can be reset, so they are searched for only once, at startup.
    """

    def __init__(self, data_dir: Path) -> None:
        data_dir = data_dir.absolute()
        self._folders: list[Path] = []
        with contextlib.suppress(OSError):  # the node need not be allowed to list the parent folder
            self._folders += data_dir.glob("reset-[0-9]*")
            self._folders += data_dir.parent.glob(f"{glob.escape(data_dir.name)}.reset-[0-9]*")

    def problems(self, *, may_use_disk: bool) -> list[str]:
        """Returns a warning about the folders that still exist, or an empty list.

        Without `may_use_disk`, as when the disk hangs, it repeats the last result.
        """
        if may_use_disk:
            self._folders = [folder for folder in self._folders if os.path.lexists(folder)]
        if not self._folders:
            return []
        more = f" and {len(self._folders) - 1} more" if len(self._folders) > 1 else ""
        return [f"data from before a reset still takes up disk space in {min(self._folders)}{more}"]
