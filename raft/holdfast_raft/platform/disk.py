"""The disk interface, so that tests can replace the disk of a node.

The WAL and the snapshot store use only this interface for I/O. The simulator and the power-loss tests replace
it with a disk that loses unsynced data, fails or is full.

All calls may block and may raise OSError. Paths are relative to the root of the disk and use '/'.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol


class File(Protocol):
    """An open file."""

    def write_at(self, offset: int, chunks: Sequence[bytes]) -> None:
        """Writes the chunks consecutively from `offset`. Raises OSError unless all bytes are written."""
        ...

    def read_at(self, offset: int, size: int) -> bytes:
        """Reads `size` bytes, or fewer at the end of the file."""
        ...

    def size(self) -> int: ...

    def sync(self) -> None:
        """Makes everything written so far survive a power loss, like fdatasync."""
        ...

    def close(self) -> None: ...


class Disk(Protocol):
    """The interface for file operations within a node's data directory."""

    def make_dir(self, path: str) -> None:
        """Creates the directory durably, if it does not exist."""
        ...

    def names(self, folder: str) -> list[str]:
        """Returns the sorted names in the folder."""
        ...

    def create(self, path: str, size: int) -> File:
        """Creates a preallocated file of `size` zero bytes. Fails if it exists or the disk is full."""
        ...

    def open(self, path: str) -> File:
        """Opens an existing file for reading and writing."""
        ...

    def rename(self, old: str, new: str) -> None:
        """Renames atomically and replaces `new`. Durable after `sync_dir`."""
        ...

    def unlink(self, path: str) -> None: ...

    def remove_dir(self, path: str) -> None:
        """Removes an empty directory. It may be back after a power loss."""
        ...

    def sync_dir(self, folder: str) -> None:
        """Syncs the folder: its names survive a power loss once this returns."""
        ...

    def free_bytes(self) -> int: ...

    def used_bytes(self) -> int:
        """Returns the space that the WAL, the snapshots and their reserve use, by examining each file."""
        ...


def describe_path(disk: Disk, path: str) -> str:
    """Returns the full path for use in messages. Test disks may have no `root`."""
    return "/".join(filter(None, (str(getattr(disk, "root", "")), path)))
