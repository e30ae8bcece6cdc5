"""The segment files that the WAL writes: the current one and one preallocated spare.

Invariants:
- The spare exists, preallocated and in a synced directory, before its first record is written. So a full disk
  is noticed one segment early, and there is still room for votes.
- A write that lacked space can be retried (`NoSpace`), because no sync has covered it. A failed sync is never
  retried.
- A record is written only within the durable size of its file. So no crash leaves a file that ends within a
  record.

The methods run on the sync thread. The loop thread decides which bytes go where.
"""

from __future__ import annotations

import contextlib
import errno
import os
from typing import NamedTuple

from holdfast_raft.platform.disk import Disk, File, describe_path
from holdfast_raft.platform.disk_errors import NO_SPACE, explain_shortage
from holdfast_raft.wal.records import is_blank, segment_name
from holdfast_raft.wal.replay import read_segment_bytes

SHORT_SPARES = (1, 4, 16)
"""The factors by which a spare is shortened if the disk has no space for a whole segment."""

# The first sync of a preallocated but unwritten block also changes the file's extents. Writing zeros ahead,
# this many bytes at a time, limits that to one sync in hundreds: 125 us instead of 190 us for a sync,
# measured on ext4.
_ZEROS = bytes(1 << 20)


class SegmentWrite(NamedTuple):
    """Bytes to write to one segment."""

    segment: int
    offset: int
    buffers: list[bytes]


class NoSpace(OSError):
    """The disk had no space for a write. Everything synced before is safe, and the write can be retried."""


class SegmentFiles:
    """Writes, preallocates and deletes the WAL's segment files.

    Use the methods on one thread at a time. Any thread may read the attributes.

    Attributes:
        shortage: A sentence that says why there is no spare, or '' if there is one.
        next_bytes: The size of the next segment.
        newest: The number of the newest segment that has a file.
        wants_spare: Whether a spare is replaced once it is used. The loop thread sets this.
    """

    def __init__(self, disk: Disk, folder: str, segment_bytes: int, current: int, file: File) -> None:
        self._disk = disk
        self._folder = folder
        self._segment_bytes = segment_bytes
        self._current = current
        self._file = file
        self._zeroed_to = 0  # blocks of the current file up to this offset have been written before
        self._spare: File | None = None
        self._freed: list[int] = []  # segments to delete, oldest first
        self.shortage = ""
        self.next_bytes = segment_bytes
        self.newest = current
        self.wants_spare = True

    @classmethod
    def begin(
        cls, disk: Disk, folder: str, segment_bytes: int, number: int, file: File, buffers: list[bytes]
    ) -> SegmentFiles:
        """Writes the first segment of this process to `file`, then renames it from its temporary name."""
        try:
            file.write_at(0, buffers)
            file.sync()
            disk.rename(temporary_name(folder, number), f"{folder}/{segment_name(number)}")
            disk.sync_dir(folder)
        except BaseException:
            file.close()
            raise
        return cls(disk, folder, segment_bytes, number, file)

    def path(self, segment: int) -> str:
        return f"{self._folder}/{segment_name(segment)}"

    def finish_open(self, unused: list[int]) -> SegmentFiles:
        """Deletes unused segments after the WAL is opened, except a blank spare, and returns `self`."""
        earlier = [number for number in unused if number < self._current]
        # The last one first: after a crash, a spare without the segment before it would look like a loss.
        later = sorted((number for number in unused if number > self._current), reverse=True)
        try:
            for number in (*earlier, *later):
                if number != self._current + 1 or not self._adopt_spare(number):
                    self._disk.unlink(self.path(number))
            self.keep_spare()
        except BaseException:
            self.close()
            raise
        return self

    def _adopt_spare(self, number: int) -> bool:
        """Uses the next segment's file as the spare, if an earlier process left it blank."""
        if not is_blank(read_segment_bytes(self._disk, self._folder, number), 0):
            return False
        self._spare = self._disk.open(self.path(number))
        self.next_bytes, self.newest = self._spare.size(), number
        return True

    def write(self, chunks: list[SegmentWrite]) -> None:
        """Writes and syncs the chunks one by one, and removes each finished chunk from the list.

        They are synced in order because the header of a later segment declares the earlier ones synced. After
        `NoSpace`, call this again with the rest once there is space.
        """
        while chunks:
            chunk = chunks[0]
            if chunk.segment != self._current:
                self._advance(chunk.segment)
            end = chunk.offset + sum(map(len, chunk.buffers))
            if end > self._zeroed_to:
                self._grow_to(end)
            self._write_at(chunk.offset, chunk.buffers)
            if end > self._zeroed_to:
                self._zero_ahead(end)
            self._file.sync()
            del chunks[0]

    def _grow_to(self, end: int) -> None:
        """Durably extends the file with zeros up to `end`, so that it never ends within a torn write."""
        size = self._file.size()
        if end > size:
            self._write_at(size, [bytes(end - size)])
            self._file.sync()

    def _write_at(self, offset: int, buffers: list[bytes]) -> None:
        try:
            self._file.write_at(offset, buffers)
        except OSError as error:
            raise self._as_no_space(error, sum(map(len, buffers))) from error

    def _as_no_space(self, error: OSError, needed: int) -> OSError:
        """Converts an error caused by lack of space to `NoSpace`. Returns other errors unchanged."""
        if error.errno not in NO_SPACE:
            return error
        where = describe_path(self._disk, self._folder)
        return NoSpace(error.errno, explain_shortage(error, where, needed, self._disk.free_bytes()))

    def _advance(self, segment: int) -> None:
        if self._spare is None:
            self._spare = self._preallocate(segment)
        self._file.close()
        self._file, self._spare, self._current = self._spare, None, segment
        self._zeroed_to = 0
        self.next_bytes = self._segment_bytes

    def _zero_ahead(self, end: int) -> None:
        length = min(len(_ZEROS), self._file.size() - end)
        if length > 0:
            try:
                self._file.write_at(end, [_ZEROS[:length]])
            except OSError as error:
                # The zeros only save time, and a copy-on-write disk may have no room for them.
                if error.errno not in NO_SPACE:
                    raise
        self._zeroed_to = end + length

    def keep_spare(self) -> None:
        """Preallocates a spare segment if needed. A full disk is not an error: `shortage` reports it."""
        if self._spare is not None or not self.wants_spare:
            return
        try:
            self._spare = self._preallocate(self._current + 1)
        except NoSpace as error:
            self.shortage = error.strerror or str(error)
        else:
            self.shortage = ""

    def _preallocate(self, segment: int) -> File:
        """Creates a segment file of full size, or shorter if the disk lacks space. Raises `NoSpace`."""
        free = self._disk.free_bytes()
        sizes = [self._segment_bytes // part for part in SHORT_SPARES]
        refusal = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        # Do not try a size that does not fit: for a moment it would use all free space. If the disk reports
        # no space at all, try the shortest size.
        fitting = [size for size in sizes if size <= free]
        for size in fitting or (sizes[-1:] if free < sizes[-1] else []):
            try:
                file = self._create(segment, size)
            except OSError as error:
                if error.errno not in NO_SPACE:
                    raise
                refusal = error
                continue
            try:
                self._disk.sync_dir(self._folder)
            except BaseException:
                file.close()
                raise
            self.next_bytes, self.newest = size, segment
            return file
        raise self._as_no_space(refusal, sizes[-1]) from refusal

    def _create(self, segment: int, size: int) -> File:
        file = self._disk.create(self.path(segment), size)
        try:
            file.sync()
        except BaseException:
            # The file is empty and is deleted, so its failed sync does not matter.
            file.close()
            self._disk.unlink(self.path(segment))
            raise
        return file

    def free(self, segments: list[int]) -> bool:
        """Queues segments for deletion. Returns whether `delete_freed` has anything to do."""
        self._freed += segments
        return bool(self._freed)

    def delete_freed(self) -> None:
        """Deletes freed segments one by one, each durably, because replay treats a gap as a lost file.

        After an OSError the rest waits for the next call.
        """
        while self._freed:
            with contextlib.suppress(FileNotFoundError):
                self._disk.unlink(self.path(self._freed[0]))
            self._disk.sync_dir(self._folder)
            del self._freed[0]

    def close(self) -> None:
        self._file.close()
        if self._spare is not None:
            self._spare.close()
            self._spare = None


class SyncJob:
    """The data of one sync. Call `run` on any thread, then `Wal.end_sync` on the loop thread."""

    __slots__ = ("_chunks", "_files", "lsn")

    def __init__(self, files: SegmentFiles, chunks: list[SegmentWrite], lsn: int) -> None:
        self._files = files
        self._chunks = chunks
        self.lsn = lsn

    def run(self) -> None:
        """Writes the buffered WAL records to their segment files and syncs them.

        Pass a `NoSpace` error to `Wal.postpone`, and run the job again later. After any other OSError nothing
        may be appended or synced any more.
        """
        self._files.write(self._chunks)
        self._files.keep_spare()


def temporary_name(folder: str, number: int) -> str:
    """Returns the temporary name of an unfinished segment file. The next start deletes such files."""
    return f"{folder}/{number:010d}.new"


def create_first(disk: Disk, folder: str, number: int, size: int, *, may_be_short: bool) -> File | None:
    """Creates this process's first segment file, or returns None if the disk has no space.

    Pass `may_be_short` for the very first segment. There is no older segment to continue in, and a short one
    is enough for votes.
    """
    try:
        return disk.create(temporary_name(folder, number), size)
    except OSError as error:
        if error.errno not in NO_SPACE:
            raise
    return disk.create(temporary_name(folder, number), size // 16) if may_be_short else None
