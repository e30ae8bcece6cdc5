"""A disk that becomes slow, hangs, fails, is full, or ends its process at a failpoint, on command.

It wraps another disk: the operating system's, or one that forgets unsynced data. A failpoint is before or
after an operation on a folder: `before sync wal`, `after rename snapshots`. Commands come from another
thread, so each call reads the active faults only once.

Not modelled here: a sync that lies (`unsynced_disk.py` does), and bit rot (the harness changes bytes in the
files).
"""

from __future__ import annotations

import errno
import math
import os
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from holdfast_raft.platform.disk import Disk, File

OPERATIONS: Final = ("create", "write", "sync", "rename", "unlink", "sync_dir")
MOMENTS: Final = ("before", "after")
FOLDERS: Final = ("wal", "snapshots")
HUNG_POLL_S: Final = 0.02
KILLED_STATUS: Final = 137
"""The exit status of a process that ended at a failpoint, which is the same as after kill -9."""


class Failpoint(NamedTuple):
    """A step of a disk operation at which the process exits or stalls the next time it gets there."""

    moment: str
    operation: str
    folder: str

    @classmethod
    def named(cls, text: str) -> Failpoint:
        """Parses a failpoint such as "before sync wal". Raises ValueError if a word is unknown."""
        point = cls(*text.split())
        known = (MOMENTS, OPERATIONS, FOLDERS)
        if any(word not in words for word, words in zip(point, known, strict=True)):
            raise ValueError(f"unknown failpoint {text!r}")
        return point


@dataclass
class DiskFaults:
    """The disk faults that are currently active.

    Attributes:
        slow_s: The extra time that each sync takes. If it is infinite, syncs hang until it changes.
        errors: For each operation, the errno with which its calls fail, until one on the WAL has failed.
        is_full: Whether creating a file fails for lack of space.
        point: The armed failpoint, if any.
        stall_s: How long the process stalls at the failpoint, or 0 to make it exit there.
        fired: How often each fault took effect, by name.
    """

    slow_s: float = 0.0
    errors: dict[str, int] = field(default_factory=dict)
    is_full: bool = False
    point: Failpoint | None = None
    stall_s: float = 0.0
    fired: Counter[str] = field(default_factory=Counter)


class FaultyDisk:
    """A wrapper that injects faults into another disk."""

    def __init__(
        self,
        under: Disk,
        end: Callable[[], None] = lambda: os._exit(KILLED_STATUS),
        rest: Callable[[float], object] | None = None,
    ) -> None:
        """Wraps the disk `under`, using `end` to exit the process and `rest` to sleep."""
        self.under = under
        self.faults = DiskFaults()
        self._end = end
        self._rest = rest or threading.Event().wait

    def __repr__(self) -> str:
        return f"<FaultyDisk over {self.under!r}, {self.faults}>"

    # ---- the interface of Disk ----

    def make_dir(self, path: str) -> None:
        self.under.make_dir(path)

    def names(self, folder: str) -> list[str]:
        return self.under.names(folder)

    def create(self, path: str, size: int) -> FaultyFile:
        if self.faults.is_full:
            self.faults.fired["full"] += 1
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
        self.before("create", path)
        file = FaultyFile(self, self.under.create(path, size), path)
        self.after("create", path)
        return file

    def open(self, path: str) -> FaultyFile:
        return FaultyFile(self, self.under.open(path), path)

    def rename(self, old: str, new: str) -> None:
        self.before("rename", new)
        self.under.rename(old, new)
        self.after("rename", new)

    def unlink(self, path: str) -> None:
        self.before("unlink", path)
        self.under.unlink(path)
        self.after("unlink", path)

    def remove_dir(self, path: str) -> None:
        self.under.remove_dir(path)

    def sync_dir(self, folder: str) -> None:
        self.before("sync_dir", folder)
        self.under.sync_dir(folder)
        self.after("sync_dir", folder)

    def free_bytes(self) -> int:
        if self.faults.is_full:
            self.faults.fired["no space"] += 1
            return 0
        return self.under.free_bytes()

    def used_bytes(self) -> int:
        return self.under.used_bytes()

    # ---- faults ----

    def before(self, operation: str, path: str) -> None:
        """Injects the active faults before a disk operation, and raises OSError if it must fail."""
        faults = self.faults
        self._at("before", operation, path)
        if operation == "sync" and faults.slow_s:
            faults.fired["slow"] += 1
            while self.faults.slow_s == math.inf:  # healing replaces the faults
                self._rest(HUNG_POLL_S)
            if (slow_s := faults.slow_s) < math.inf:
                self._rest(slow_s)
        error = faults.errors.get(operation)
        if error is not None:
            if path.startswith("wal"):  # a node survives the failure of other files
                del faults.errors[operation]
            faults.fired["error"] += 1
            raise OSError(error, os.strerror(error), path)

    def after(self, operation: str, path: str) -> None:
        """Triggers the armed failpoint if it is set to fire after this disk operation."""
        self._at("after", operation, path)

    def _at(self, moment: str, operation: str, path: str) -> None:
        faults = self.faults
        wanted = faults.point
        if wanted is None or (moment, operation) != wanted[:2] or not path.startswith(wanted.folder):
            return
        faults.point = None
        faults.fired["point"] += 1
        if faults.stall_s:
            self._rest(faults.stall_s)
        else:
            self._end()


class FaultyFile:
    """An open file of a FaultyDisk."""

    def __init__(self, disk: FaultyDisk, under: File, path: str) -> None:
        self._disk = disk
        self._under = under
        self._path = path

    def write_at(self, offset: int, chunks: Sequence[bytes]) -> None:
        self._disk.before("write", self._path)
        self._under.write_at(offset, chunks)
        self._disk.after("write", self._path)

    def read_at(self, offset: int, size: int) -> bytes:
        return self._under.read_at(offset, size)

    def size(self) -> int:
        return self._under.size()

    def sync(self) -> None:
        self._disk.before("sync", self._path)
        self._under.sync()
        self._disk.after("sync", self._path)

    def close(self) -> None:
        self._under.close()

    def __repr__(self) -> str:
        return f"<FaultyFile {self._path}>"


class SkewedTime:
    """A wall clock with an offset and a drift. Replaces `time.time_ns`."""

    def __init__(self, real: Callable[[], int] = time.time_ns) -> None:
        self._real = real
        self._offset_ns = 0.0
        self._drift = 0.0
        self._since_ns = real()

    def __call__(self) -> int:
        """Returns the skewed Unix time in nanoseconds."""
        now = self._real()
        return int(now + self._off_ns(now))

    def _off_ns(self, now: int) -> float:
        return self._offset_ns + (now - self._since_ns) * self._drift

    def change(self, *, jump_ms: float = 0.0, drift: float = 0.0) -> None:
        """Shifts the clock by `jump_ms`, and makes it gain `drift` seconds per second from now on."""
        now = self._real()
        self._offset_ns = self._off_ns(now) + jump_ms * 1e6
        self._drift = drift
        self._since_ns = now

    def right(self) -> None:
        """Resets the clock to the real time, which is itself a jump."""
        self._offset_ns = self._drift = 0.0
        self._since_ns = self._real()

    @property
    def offset_ms(self) -> float:
        """How far the skewed clock is currently ahead of the real time."""
        return self._off_ns(self._real()) / 1e6
