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

    def __init__(self, disk: Disk, chunk_bytes: int) -> None:
        """Creates the disk space reserve, reusing the placeholder files that an earlier process left."""
        self.chunk_bytes = chunk_bytes
        self._disk = disk
        self._chunks: set[int] = set()
        with contextlib.suppress(FileNotFoundError):
            for name in disk.names(FOLDER):
                self._adopt(name)

    def _adopt(self, name: str) -> None:
        if not name.isdecimal():
            return
        with contextlib.closing(self._disk.open(f"{FOLDER}/{name}")) as file:
            size = file.size()
        if size == self.chunk_bytes:
            self._chunks.add(int(name))
        else:  # after a power loss, or a change of the segment size
            self._disk.unlink(f"{FOLDER}/{name}")

    @property
    def bytes(self) -> int:
        """The size of the reserved space."""
        return len(self._chunks) * self.chunk_bytes

    def resize(self, count: int) -> None:
        """Resizes the reserve to `count` files, or as many as fit. Other OSErrors are raised."""
        for number in sorted(self._chunks)[count:]:
            with contextlib.suppress(FileNotFoundError):
                self._disk.unlink(f"{FOLDER}/{number}")
            self._chunks.remove(number)
        try:
            for number in sorted(set(range(count)) - self._chunks)[: count - len(self._chunks)]:
                self._disk.make_dir(FOLDER)
                self._disk.create(f"{FOLDER}/{number}", self.chunk_bytes).close()
                self._chunks.add(number)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
