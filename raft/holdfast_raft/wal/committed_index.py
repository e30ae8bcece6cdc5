"""Remembers across restarts which entries are committed, in a small file beside the WAL.

The WAL holds a replica's entries, but not which of them are committed: only a leader knows that. Without this
file, a node that starts without a majority could serve only its last snapshot. For each group the file stores
the index and term of one applied entry, and when the state was last complete.

After a restart, the log may be applied up to that entry without asking a leader. An index and a term identify
one entry for ever, together with all entries before it, and a committed entry stays committed. If the
recovered log does not contain exactly that entry, it has lost synced entries (node/intact_log.py).

Invariants:
- Only applied entries that are durable here are stored, or the position at which a replica was created. So
  after a crash the file is never ahead of a replica's log and snapshot.
- No node needs the file. Slots that are missing, damaged or from another WAL are ignored, and a failed
  write does not stop the node.

Durability: a slot is written with a sync of the WAL, usually within 20 ms, or if none is due, on
the file thread. From then on it survives kill -9. The loop never writes, because a disk that hangs would
block it. The file is synced about once a second while it changes, so a power loss can lose the last second.
During that sync (some ms) new values wait in memory, because a write would hold up the WAL. A lost value
means only that the node serves an older state until it hears from a leader, and it reports that state's age.
"""

from __future__ import annotations

import logging
import struct
from collections.abc import Container
from contextlib import closing
from functools import partial
from typing import NamedTuple
from zlib import crc32

from holdfast_raft.platform.disk import Disk, File
from holdfast_raft.platform.runner import Job, RunJob

logger = logging.getLogger(__name__)

PATH = "committed"
_HEADER = struct.Struct("<8s16s")  # magic, WAL id
_MAGIC = b"HFKNOWN\x01"  # the last byte is the version of the format
_SLOT = struct.Struct("<QQQQ")  # group, index, term, time of completeness (wall clock in ms, or 0)
_CRC = struct.Struct("<I")
_USED_BYTES = _SLOT.size + _CRC.size
_SLOT_BYTES = 64
_SLOTS_AT_FIRST = 63


class CommittedEntry(NamedTuple):
    """The position of an applied entry of a group.

    Attributes:
        complete_at_ms: The wall time at which the state had all acknowledged writes, or 0 if it is unknown.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    term: int
    complete_at_ms: int


class CommittedIndexes:
    """The stored commit index of each group. Call all methods on the loop thread."""

    def __init__(self, file: File | None = None, wal_id: bytes = b"", data: bytes = b"") -> None:
        """Parses the commit index file's `data`; callers use `open`. Without a file, nothing persists."""
        self._file = file
        self._seed = crc32(wal_id)  # the checksum includes the WAL id, so a slot of another WAL is invalid
        self._slots: dict[int, int] = {}  # group -> offset
        self._free: list[int] = []
        self._end = _SLOT_BYTES
        self._entries: dict[int, tuple[int, int, int]] = {}
        self._unsynced = False
        self._is_busy = self._has_failed = False
        self.unwritten: set[int] = set()  # the groups whose entry has changed since the last write
        self._image = bytearray(data)  # a copy of the file's contents
        for offset in range(_SLOT_BYTES, len(data) - _USED_BYTES + 1, _SLOT_BYTES):
            self._read_slot(offset, data)

    def _read_slot(self, offset: int, data: bytes) -> None:
        fields = data[offset : offset + _SLOT.size]
        group, index, term, complete_at_ms = _SLOT.unpack(fields)
        (crc,) = _CRC.unpack_from(data, offset + _SLOT.size)
        self._end = offset + _SLOT_BYTES
        if group and group not in self._slots and crc == crc32(fields, self._seed):
            self._slots[group] = offset
            self._entries[group] = index, term, complete_at_ms
        else:
            self._free.append(offset)

    @classmethod
    def open(cls, disk: Disk, wal_id: bytes) -> CommittedIndexes:
        """Opens or creates the commit index file, and reads the previous process's values. This blocks.

        There are no values if the file belongs to another WAL or the disk fails.
        """
        header = _HEADER.pack(_MAGIC, wal_id)
        try:
            if PATH in disk.names(""):
                file = disk.open(PATH)
                data = file.read_at(0, file.size())
                if data[: len(header)] == header:
                    return cls(file, wal_id, data)
                file.close()
                disk.unlink(PATH)
            file = disk.create(PATH, _SLOT_BYTES * (1 + _SLOTS_AT_FIRST))
            file.write_at(0, [header])
            disk.sync_dir("")
        except OSError as error:
            logger.warning("the committed indexes cannot be stored for the next start: %s", error)
            return cls()
        return cls(file, wal_id)

    @classmethod
    def read(cls, disk: Disk, wal_id: bytes) -> dict[int, CommittedEntry]:
        """Reads the stored commit index of each group. It blocks, and does not change the file."""
        try:
            with closing(disk.open(PATH)) as file:
                data = file.read_at(0, file.size())
        except OSError:
            return {}
        is_own = data.startswith(_HEADER.pack(_MAGIC, wal_id))
        return cls(None, wal_id, data).entries() if is_own else {}

    def __repr__(self) -> str:
        return f"<Committed of {len(self._entries)} groups{'' if self._file else ', not kept'}>"

    def get(self, group: int) -> CommittedEntry | None:
        """Returns the group's last recorded commit position, which may be from the previous process."""
        return CommittedEntry(*self._entries[group]) if group in self._entries else None

    def entries(self) -> dict[int, CommittedEntry]:
        """Returns the last recorded commit position of every group."""
        return {group: CommittedEntry(*fields) for group, fields in self._entries.items()}

    def record(self, group: int, index: int, term: int, complete_at_ms: int) -> None:
        """Records a group's latest applied and durable entry, for the next write of the file."""
        self._entries[group] = index, term, complete_at_ms
        self.unwritten.add(group)

    def write(self) -> None:
        """Writes the changed commit indexes to their file. It blocks, and no other job may be running."""
        self._is_busy = False  # a node that stops does not hear of the end of its last job
        if (job := self.write_job()) is not None:
            job()

    def write_job(self) -> Job | None:
        """Returns a job that writes the changed commit indexes in one call, or None if it cannot.

        The job may run on any thread, and never fails.
        """
        if self._is_busy:
            return None
        groups, self.unwritten = self.unwritten, set()
        if self._file is None or self._has_failed or not groups:
            return None
        image, slots = self._image, self._slots
        offsets = [slots[group] if group in slots else self._new_slot(group) for group in groups]
        for group, offset in zip(groups, offsets, strict=True):
            fields = _SLOT.pack(group, *self._entries[group])
            image[offset : offset + _USED_BYTES] = fields + _CRC.pack(crc32(fields, self._seed))
        self._unsynced = True
        return partial(_write, self._file, image, min(offsets), max(offsets) + _USED_BYTES)

    def _new_slot(self, group: int) -> int:
        if not self._free:
            self._free.append(self._end)
            self._end += _SLOT_BYTES
            self._image += bytes(max(0, self._end - len(self._image)))
        self._slots[group] = self._free.pop()
        return self._slots[group]

    def keep_only(self, groups: Container[int]) -> None:
        """Forgets every group that is not in `groups`, and frees its slot in the file."""
        for group in [group for group in self._entries if group not in groups]:
            del self._entries[group]
            self.unwritten.discard(group)
            offset = self._slots.pop(group, None)
            if offset is not None:
                self._free.append(offset)

    def save(self, on_file_thread: RunJob, *, syncs: bool = True) -> None:
        """Writes the commit index file if it has changed, and syncs it if `syncs`. Call it once a second."""
        file, write = self._file, self.write_job()
        if file is None or self._is_busy or not (write or (syncs and self._unsynced)):
            return

        def job() -> None:
            if write is not None:
                write()
            if syncs:
                file.sync()

        self._unsynced, self._is_busy = not syncs, True
        on_file_thread(job, self._saved)

    def _saved(self, error: BaseException | None) -> None:
        """Handles the end of a commit index save. A failed sync makes the file unreliable and disables it."""
        self._is_busy = False
        if error is not None:
            logger.warning("the committed indexes are not stored for the next start any more: %s", error)
            self._has_failed = True

    def close(self) -> None:
        """Closes the file. No job may be running."""
        if self._file is not None:
            self._file.close()
            self._file = None


def _write(file: File, image: bytearray, start: int, end: int) -> None:
    """Writes a byte range of the in-memory copy of the commit index file to disk.

    The bytes are copied only now, so that a job which has waited does not undo the other thread's write.
    """
    try:
        file.write_at(start, (bytes(image[start:end]),))
    except OSError as error:  # on a full disk the older values remain, and are still true
        logger.debug("the committed indexes were not noted: %s", error)
