"""The simulated disk: synced data survives a power loss, and for all other data chance decides.

Model:
- A file has written contents (the page cache, which survives the end of a process) and synced contents. A
  power loss decides for each unsynced write: it is kept, lost, or kept in part from its start.
- Names are journaled: of the changes in a folder since its last sync_dir, a power loss keeps the first few.
  So a name may survive while the file's bytes do not; these are then zeros up to the size given at creation.
- A failed sync writes some of the data and marks the rest as written, so no later sync writes it (Rebello et
  al., ATC 2020).
- The space is limited, any call can be made to fail, and no call returns without power.
"""

from __future__ import annotations

import errno
import random
from collections import defaultdict
from collections.abc import Callable, Sequence

from holdfast_raft.simulation.world import MachineGone


class _SimFile:
    """A simulated file's written and synced contents. Trailing zeros up to its size are implicit."""

    __slots__ = ("size", "synced", "synced_size", "unsynced", "written")

    def __init__(self, size: int) -> None:
        self.size = self.synced_size = size
        self.written = bytearray()
        self.synced = bytearray()
        self.unsynced: list[tuple[int, bytes]] = []

    def write(self, offset: int, data: bytes) -> None:
        _put(self.written, offset, data)
        self.unsynced.append((offset, data))
        self.size = max(self.size, len(self.written))

    def sync(self) -> None:
        for offset, data in self.unsynced:
            _put(self.synced, offset, data)
        self.unsynced.clear()
        self.synced_size = self.size

    def sync_some(self, rng: random.Random) -> None:
        """Randomly keeps, loses or truncates each unsynced write, and then treats all as synced."""
        for offset, data in self.unsynced:
            fate = rng.randrange(3)
            if fate:
                _put(self.synced, offset, data if fate == 1 else data[: rng.randrange(len(data) + 1)])
        self.unsynced.clear()
        self.synced_size = max(self.synced_size, len(self.synced))

    def lose_power(self, rng: random.Random) -> None:
        if self.unsynced:
            self.sync_some(rng)
        self.written = bytearray(self.synced)
        self.size = self.synced_size


def _put(content: bytearray, offset: int, data: bytes) -> None:
    if len(content) < offset:
        content.extend(bytes(offset - len(content)))
    content[offset : offset + len(data)] = data


def _folder_of(path: str) -> str:
    return path.rpartition("/")[0]


class SimDisk:
    """An in-memory implementation of `disk.Disk` with fault injection.

    Attributes:
        fail: Called with (what, path) before each call takes effect. It may raise OSError or MachineGone.
        after: Called with (what, path) after each call that changed something. It may raise MachineGone.
        powered: While this is False, every call except `close` raises MachineGone.
        space: The size limit of all files together, in bytes.
        refusals: The number of calls that failed for lack of space.
    """

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._files: dict[str, _SimFile] = {}  # names as the process sees them
        self._durable: dict[str, _SimFile] = {}  # names as of the last sync_dir of their folder
        # The changes since then, by folder. Each call has a list of names with their new file, or None if
        # removed.
        self._unsynced: defaultdict[str, list[list[tuple[str, _SimFile | None]]]] = defaultdict(list)
        self.fail: Callable[[str, str], None] | None = None
        self.after: Callable[[str, str], None] | None = None
        self.powered = True
        self.space = 1 << 40
        self.refusals = 0

    # ---- for tests -----------------------------------------------------------------------------------

    def used(self) -> int:
        return sum(file.size for file in self._files.values())

    def damage(self, suffix: str, offset: int) -> None:
        """Flips one bit in each file whose name ends with `suffix`."""
        for path, file in self._files.items():
            if path.endswith(suffix):
                file.written[offset] ^= 1
                if offset < len(file.synced):
                    file.synced[offset] ^= 1

    def durable_contains(self, folder_prefix: str, data: bytes) -> bool:
        """Returns whether `data` is sure to survive a power loss, in a durable file under this prefix."""
        return any(
            data in file.synced for name, file in self._durable.items() if name.startswith(folder_prefix)
        )

    def durable_names(self, prefix: str) -> list[str]:
        """Returns the names with this prefix that are sure to survive a power loss."""
        return sorted(name for name in self._durable if name.startswith(prefix))

    def lose_power(self) -> None:
        """Simulates a power loss, which keeps a random part of the unsynced names and data."""
        for calls in self._unsynced.values():
            self._make_durable(calls[: self._rng.randint(0, len(calls))])
        self._unsynced.clear()
        self._files = dict(self._durable)
        for file in self._files.values():
            file.lose_power(self._rng)

    def power_on(self) -> None:
        self.powered = True

    # ---- disk.Disk -----------------------------------------------------------------------------------

    def make_dir(self, path: str) -> None:
        self.need_power(path)

    def names(self, folder: str) -> list[str]:
        self.need_power(folder)
        prefix = folder.rstrip("/") + "/" if folder not in ("", ".") else ""
        children = {name[len(prefix) :].split("/")[0] for name in self._files if name.startswith(prefix)}
        return sorted(children)

    def create(self, path: str, size: int) -> SimOpenFile:
        self.begin("create", path)
        if path in self._files:
            raise FileExistsError(path)
        self.check_space(size, path)
        file = _SimFile(size)
        self._change("create", path, (path, file))
        return SimOpenFile(self, path, file)

    def open(self, path: str) -> SimOpenFile:
        self.begin("open", path)
        if path not in self._files:
            raise FileNotFoundError(path)
        return SimOpenFile(self, path, self._files[path])

    def rename(self, old: str, new: str) -> None:
        self.begin("rename", new)
        if old not in self._files:
            raise FileNotFoundError(old)
        assert _folder_of(old) == _folder_of(new), "a file that moves to another folder is not modelled"
        self._change("rename", new, (new, self._files[old]), (old, None))

    def unlink(self, path: str) -> None:
        self.begin("unlink", path)
        if path not in self._files:
            raise FileNotFoundError(path)
        self._change("unlink", path, (path, None))

    def remove_dir(self, path: str) -> None:
        self.need_power(path)

    def sync_dir(self, folder: str) -> None:
        self.begin("sync_dir", folder)
        self._make_durable(self._unsynced.pop("" if folder == "." else folder.rstrip("/"), []))
        self.done("sync_dir", folder)

    def free_bytes(self) -> int:
        self.need_power("")
        return self.space - self.used()

    def used_bytes(self) -> int:
        return self.used()

    # ---- for SimOpenFile -----------------------------------------------------------------------------

    def begin(self, what: str, path: str) -> None:
        """Checks the power and runs the `fail` hook before a call takes effect."""
        if not self.powered:
            raise MachineGone(what, path)
        if self.fail is not None:
            self.fail(what, path)

    def done(self, what: str, path: str) -> None:
        """Runs the `after` hook once a call has taken effect."""
        if self.after is not None:
            self.after(what, path)

    def check_space(self, more: int, path: str) -> None:
        """Raises OSError if the disk has no space for `more` bytes."""
        if more > 0 and more > self.free_bytes():
            self.refusals += 1
            raise OSError(errno.ENOSPC, "No space left on device", path)

    def sync(self, path: str, file: _SimFile) -> None:
        try:
            self.begin("sync", path)
        except OSError:
            file.sync_some(self._rng)
            raise
        file.sync()
        self.done("sync", path)

    def need_power(self, path: str) -> None:
        """Raises MachineGone if the simulated disk has lost power."""
        if not self.powered:
            raise MachineGone(path)

    def _change(self, what: str, path: str, *names: tuple[str, _SimFile | None]) -> None:
        _apply(self._files, names)
        self._unsynced[_folder_of(path)].append(list(names))
        self.done(what, path)

    def _make_durable(self, calls: list[list[tuple[str, _SimFile | None]]]) -> None:
        for names in calls:
            _apply(self._durable, names)


def _apply(files: dict[str, _SimFile], names: Sequence[tuple[str, _SimFile | None]]) -> None:
    for name, file in names:
        if file is None:
            files.pop(name, None)
        else:
            files[name] = file


class SimOpenFile:
    """An open file of a `SimDisk`. Implements `disk.File`."""

    def __init__(self, disk: SimDisk, path: str, file: _SimFile) -> None:
        self._disk = disk
        self._path = path
        self._file = file

    def write_at(self, offset: int, chunks: Sequence[bytes]) -> None:
        self._disk.begin("write", self._path)
        data = b"".join(chunks)
        self._disk.check_space(offset + len(data) - self._file.size, self._path)
        self._file.write(offset, data)
        self._disk.done("write", self._path)

    def read_at(self, offset: int, size: int) -> bytes:
        self._disk.begin("read", self._path)
        end = min(offset + size, self._file.size)
        data = bytes(memoryview(self._file.written)[offset:end])
        missing = end - offset - len(data)
        return data + bytes(missing) if missing > 0 else data

    def size(self) -> int:
        self._disk.need_power(self._path)
        return self._file.size

    def sync(self) -> None:
        self._disk.sync(self._path, self._file)

    def close(self) -> None: ...
