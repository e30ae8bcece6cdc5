"""The disk interface on a real directory.

Invariants:
- A call returns only after the operating system has confirmed all of it. A partial write raises OSError.
- Names change only in the directory that was opened, not in another one that has taken its path.
- Preallocated files are overwritten in place, also on btrfs. By default btrfs writes changed blocks to a new
  place, which can fail on a full disk although the file has its size.

This module never retries a failed sync, because the kernel may have dropped the data (Rebello et al., "Can
Applications Recover from fsync Failures?", ATC 2020). It does not lock the directory; the node does.
"""

from __future__ import annotations

import contextlib
import errno
import os
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from holdfast_raft.platform import operating_system
from holdfast_raft.platform.disk_errors import NO_SPACE
from holdfast_raft.platform.file_removal import LARGE_BYTES, FileRemoval, keep_while_open

GONE = "gone"
"""Folder for files that are being removed."""
# Assumed for a file system that reports no size. Only a failed write shows its limit.
_UNLIMITED_BYTES = 1 << 50
_OWN_FOLDERS = ("wal", "snapshots", "reserve", GONE)  # other nodes may have their directories in this one
_HURRY_BELOW_BYTES = 1 << 30  # with less free space, the next file may need the room of a removed one now
_JOIN_BYTES_MAX = 1 << 20  # below this size, one copy is cheaper than a vector of many small chunks
_VECTOR_CHUNKS_MAX = 512  # IOV_MAX is 1024 on Linux


class RealFile:
    """An open file descriptor."""

    def __init__(self, descriptor: int, path: Path) -> None:
        self._descriptor = descriptor
        self._path = path

    def __repr__(self) -> str:
        state = "closed" if self._descriptor < 0 else f"fd {self._descriptor}"
        return f"<RealFile {self._path} {state}>"

    def write_at(self, offset: int, chunks: Sequence[bytes]) -> None:
        total = sum(map(len, chunks))
        if total <= _JOIN_BYTES_MAX:
            self._write(offset, [b"".join(chunks)])
            return
        for start in range(0, len(chunks), _VECTOR_CHUNKS_MAX):
            vector = chunks[start : start + _VECTOR_CHUNKS_MAX]
            self._write(offset, vector)
            offset += sum(map(len, vector))

    def _write(self, offset: int, vector: Sequence[bytes]) -> None:
        size = sum(map(len, vector))
        try:
            written = os.pwritev(self._descriptor, vector, offset)
            # A full disk or a signal can shorten a write. Writing the rest shows the reason.
            rest = memoryview(b"".join(vector))[written:] if written < size else b""
            while rest:
                count = os.pwrite(self._descriptor, rest, offset + size - len(rest))
                if count == 0:
                    break
                rest = rest[count:]
        except OSError as error:
            raise _naming(self._path, error) from error
        if rest:
            raise OSError(errno.EIO, "the file system wrote no bytes", str(self._path))

    def read_at(self, offset: int, size: int) -> bytes:
        parts: list[bytes] = []
        while size > 0:
            part = os.pread(self._descriptor, size, offset)
            if not part:
                break
            parts.append(part)
            offset += len(part)
            size -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def size(self) -> int:
        return os.fstat(self._descriptor).st_size

    def sync(self) -> None:
        try:
            operating_system.sync_data(self._descriptor)
        except OSError as error:
            raise _naming(self._path, error) from error

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


class SameDirectory:
    """Resolves paths within a directory, and fails if that directory was removed or replaced."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._opened = root.stat()

    def path_of(self, name: str) -> Path:
        """Returns the full path of `name`. Raises OSError if the directory is gone or was replaced."""
        with contextlib.suppress(FileNotFoundError):  # callers take that for a file which is already removed
            if os.path.samestat(self._root.stat(), self._opened):
                return self._root / name
        raise OSError(errno.ESTALE, "the data directory is gone or was replaced", str(self._root))


class _Allocations:
    """Tracks running allocations and deletions, whose blocks count as neither used nor free."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._begun = self._ended = 0

    @contextlib.contextmanager
    def one(self) -> Iterator[None]:
        with self._changed:
            self._begun += 1
        try:
            yield
        finally:
            with self._changed:
                self._ended += 1
                self._changed.notify_all()

    def between(self, measure: Callable[[], int]) -> int:
        """Repeats `measure` until no allocation overlaps it. Allocations never wait for a measurement."""
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._begun == self._ended)
                begun = self._begun
            result = measure()
            if self._begun == begun:
                return result


class FileDisk:
    """Implements `Disk` on a real directory, which it creates with its parents if necessary."""

    def __init__(self, root: Path) -> None:
        self.root = root
        _make_durably(root)
        self._to_change = SameDirectory(root).path_of
        self._removal = FileRemoval(root / GONE)
        self._allocations = _Allocations()

    def __repr__(self) -> str:
        return f"<FileDisk {self.root}>"

    def make_dir(self, path: str) -> None:
        _make_durably(self._to_change(path))

    def names(self, folder: str) -> list[str]:
        return sorted(path.name for path in (self.root / folder).iterdir())

    def create(self, path: str, size: int) -> RealFile:
        full = self._to_change(path)
        descriptor = os.open(full, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            if size:
                with self._allocations.one():
                    operating_system.allocate(descriptor, size)
        except OSError as error:
            os.close(descriptor)
            full.unlink()
            raise _naming(full, error) from error
        return RealFile(descriptor, full)

    def open(self, path: str) -> RealFile:
        full = self.root / path
        descriptor = os.open(full, os.O_RDWR | os.O_CLOEXEC)
        keep_while_open(descriptor)
        return RealFile(descriptor, full)

    def rename(self, old: str, new: str) -> None:
        self._to_change(old).replace(self.root / new)

    def unlink(self, path: str) -> None:
        full = self._to_change(path)
        size = full.stat().st_size
        with self._allocations.one():
            if size > LARGE_BYTES and self.free_bytes() > size + _HURRY_BELOW_BYTES:
                try:
                    self._removal.remove(full)
                except OSError as error:
                    if error.errno not in NO_SPACE:
                        raise
                    full.unlink()  # a full disk may have no room for the new name
            else:
                full.unlink()

    def remove_dir(self, path: str) -> None:
        self._to_change(path).rmdir()

    def sync_dir(self, folder: str) -> None:
        _sync_folder(self.root / folder)

    def free_bytes(self) -> int:
        stats = os.statvfs(self.root)
        return stats.f_bavail * stats.f_frsize if stats.f_blocks else _UNLIMITED_BYTES

    def used_bytes(self) -> int:
        return self._allocations.between(lambda: sum(_size_of(self.root / name) for name in _OWN_FOLDERS))


class ReadOnlyDisk(FileDisk):
    """A `FileDisk` that is opened for reading only."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._allocations = _Allocations()

    def open(self, path: str) -> RealFile:
        full = self.root / path
        return RealFile(os.open(full, os.O_RDONLY | os.O_CLOEXEC), full)

    def make_dir(self, path: str) -> None:
        raise OSError(errno.EROFS, "opened for inspection only", path)

    def create(self, path: str, size: int) -> RealFile:
        raise OSError(errno.EROFS, f"opened for inspection only, no file of {size} bytes", path)

    def rename(self, old: str, new: str) -> None:
        raise OSError(errno.EROFS, f"opened for inspection only, no renaming to {new}", old)

    def unlink(self, path: str) -> None:
        raise OSError(errno.EROFS, "opened for inspection only", path)

    def remove_dir(self, path: str) -> None:
        raise OSError(errno.EROFS, "opened for inspection only", path)


def _size_of(folder: str | Path) -> int:
    """Returns the total size of the files in a folder, skipping any that are removed meanwhile."""
    total = 0
    with contextlib.suppress(FileNotFoundError), os.scandir(folder) as entries:
        for entry in entries:
            with contextlib.suppress(FileNotFoundError):
                total += _size_of(entry.path) if entry.is_dir() else entry.stat().st_size
    return total


def _naming(path: Path, error: OSError) -> OSError:
    """Adds the file name to an error, because calls on a descriptor do not know it."""
    return OSError(error.errno, error.strerror, str(path))


def _make_durably(path: Path) -> None:
    if path.is_dir():
        return
    _make_durably(path.parent)
    path.mkdir(mode=0o700, exist_ok=True)
    _sync_folder(path.parent)


def _sync_folder(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        operating_system.sync(descriptor)
    finally:
        os.close(descriptor)
