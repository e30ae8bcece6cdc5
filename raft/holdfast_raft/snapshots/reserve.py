"""Holds disk space for snapshots, so that no other program can take it: empty files `reserve/<number>`.

The files have no content and are never synced. Nothing is lost if they are deleted.
"""

from __future__ import annotations

import contextlib

from holdfast_raft.platform.disk import Disk
from holdfast_raft.platform.disk_errors import NO_SPACE

FOLDER = "reserve"


class Reserve:
    """A resizable set of placeholder files that hold disk space.

    The methods block. Use them on one thread at a time; any thread may read `bytes`.
    """

    def __init__(self, disk: Disk, piece_bytes: int) -> None:
        """Adopts the files of an earlier process."""
        self.piece_bytes = piece_bytes
        self._disk = disk
        self._pieces: set[int] = set()
        with contextlib.suppress(FileNotFoundError):
            for name in disk.names(FOLDER):
                self._adopt(name)

    def _adopt(self, name: str) -> None:
        if not name.isdecimal():
            return
        with contextlib.closing(self._disk.open(f"{FOLDER}/{name}")) as file:
            size = file.size()
        if size == self.piece_bytes:
            self._pieces.add(int(name))
        else:  # after a power loss, or with other segments
            self._disk.unlink(f"{FOLDER}/{name}")

    @property
    def bytes(self) -> int:
        """The size of the reserved space."""
        return len(self._pieces) * self.piece_bytes

    def resize(self, count: int) -> None:
        """Resizes the reserve to `count` files, or as many as fit. Other OSErrors are raised."""
        for number in sorted(self._pieces)[count:]:
            with contextlib.suppress(FileNotFoundError):
                self._disk.unlink(f"{FOLDER}/{number}")
            self._pieces.remove(number)
        try:
            for number in sorted(set(range(count)) - self._pieces)[: count - len(self._pieces)]:
                self._disk.make_dir(FOLDER)
                self._disk.create(f"{FOLDER}/{number}", self.piece_bytes).close()
                self._pieces.add(number)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
