"""Snapshot files: `snapshots/<group>/<index>-<term>.snap`.

    file   = header, chunks, footer
    header = magic, group, index, term, CRC
    chunk  = length, CRC, data; the CRC continues the previous chunk's
    footer = a length field of all ones, number of chunks, bytes of data, last CRC, CRC

Invariants:
- A file with its final name is complete and durable. The order is: write, sync, rename, sync the directory.
- `SnapshotInfo.crc` covers only the chunks, so equal chunks have an equal CRC on every node.
- Each chunk is checked against its CRC when it is read. A damaged or shortened file raises SnapshotDamaged.

After a crash (kill -9 or power loss) only temporary files can be incomplete; `SnapshotStore` deletes them at
start.

`begin`, `add` and `write_job` run on the loop thread and do no I/O. The jobs, `finish` and `abort` block, and
run one after the other on a file thread. The state machine defines the content of a chunk.
Source: docs/internals/replication.md#commit-and-durability (order),
docs/internals/decisions.md D7.
"""

from __future__ import annotations

import contextlib
import itertools
import struct
from collections.abc import Callable, Iterator
from typing import NamedTuple
from zlib import crc32

from holdfast_raft.platform.disk import Disk, File
from holdfast_raft.snapshots.pace import SnapshotPace

FOLDER = "snapshots"

_MAGIC = b"HFSNAP\x00\x01"  # the last byte is the version of the format
_HEADER = struct.Struct("<8sQQQ")  # magic, group, index, term
_CRC = struct.Struct("<I")
_HEADER_BYTES = _HEADER.size + _CRC.size
_CHUNK = struct.Struct("<II")  # length, CRC
_LENGTH = struct.Struct("<I")
_FOOTER = struct.Struct("<IIQI")  # all ones, number of chunks, bytes of data, CRC of the last chunk
_FOOTER_BYTES = _FOOTER.size + _CRC.size
_FOOTER_LENGTH = 0xFFFF_FFFF

# Syncing the file while it grows avoids one large sync at its end, which would delay the WAL's syncs on the
# same disk.
SYNC_EVERY_BYTES = 4 << 20


class SnapshotDamaged(Exception):
    """A snapshot file is damaged. Its replica cannot start from it.

    Attributes:
        file: path in the data directory.
        offset: offset of the first unreadable part.
    """

    def __init__(self, file: str, offset: int, what: str) -> None:
        self.file = file
        self.offset = offset
        super().__init__(f"snapshot {file} is damaged at offset {offset}: {what}")


class SnapshotInfo(NamedTuple):
    """A complete snapshot on disk.

    Attributes:
        path: The path within the data directory.
        bytes: The size of the data in its chunks.
    """

    group: int
    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    term: int
    crc: int
    path: str
    bytes: int
    chunk_count: int


class SnapshotWriter:
    """Writes one snapshot file, of the local state machine or from a leader."""

    def __init__(self, store: SnapshotStore, group: int, index: int, term: int, temporary: str) -> None:
        self._store = store
        self._position = (group, index, term)
        self._temporary = temporary
        self._buffers: list[bytes] = [_header(*self._position)]
        self._position_changed = False
        self._count = 0
        self.size_bytes = 0
        self.crc = 0
        # The attributes below belong to the file thread.
        self._file: File | None = None
        self._offset = 0
        self._synced = 0
        self._ended = False

    def __repr__(self) -> str:
        return f"<SnapshotWriter {self._temporary}, {self._count} chunks, {self.size_bytes} bytes>"

    def add(self, chunk: bytes) -> None:
        """Buffers a chunk, which must not be empty."""
        assert chunk, "a chunk is not empty"
        length = _LENGTH.pack(len(chunk))
        self.crc = crc32(chunk, crc32(length, self.crc))
        self._buffers += (length, _LENGTH.pack(self.crc), chunk)
        self._count += 1
        self.size_bytes += len(chunk)

    def set_position(self, index: int, term: int) -> None:
        """Corrects the log position of the snapshot. Call it before `finish`."""
        self._position_changed = self._position_changed or (index, term) != self._position[1:]
        self._position = (self._position[0], index, term)

    def write_job(self) -> Callable[[], None]:
        """Takes the buffered chunks and returns a job that writes them. If it fails, `finish` raises too."""
        buffers, self._buffers = self._buffers, []
        return lambda: self._write(buffers)

    def finish(self) -> SnapshotInfo:
        """Writes the remaining chunks and footer, then syncs and renames the file, on the file thread."""
        footer = _FOOTER.pack(_FOOTER_LENGTH, self._count, self.size_bytes, self.crc)
        buffers, self._buffers = [*self._buffers, footer, _CRC.pack(crc32(footer))], []
        self._write(buffers)
        assert self._file is not None
        try:
            if self._position_changed:
                self._file.write_at(0, [_header(*self._position)])
            self._file.sync()
            info = SnapshotInfo(
                *self._position, self.crc, _path(*self._position), self.size_bytes, self._count
            )
            self._store.publish(self._temporary, info)
        except BaseException:
            self.abort()
            raise
        self._ended = True
        self._file.close()
        return info

    def abort(self) -> None:
        """Deletes the unfinished file. Runs on the file thread. Has no effect after `finish` or `abort`."""
        if self._ended:
            return
        self._ended = True
        if self._file is not None:
            self._file.close()
            with contextlib.suppress(FileNotFoundError):  # `finish` may have failed after the rename
                self._store.disk.unlink(self._temporary)

    def _write(self, buffers: list[bytes]) -> None:
        if self._ended:
            raise OSError(f"writing snapshot {self._temporary} was stopped")
        try:
            if self._file is None:
                self._store.disk.make_dir(_folder(self._position[0]))
                self._file = self._store.disk.create(self._temporary, 0)
            if not buffers:
                return
            self._file.write_at(self._offset, buffers)
            self._offset += sum(map(len, buffers))
            if self._offset - self._synced >= self._store.sync_every_bytes:
                self._file.sync()
                self._synced = self._offset
        except BaseException:
            self.abort()  # a file with a gap must never get its final name
            raise


class SnapshotReader:
    """Reads a complete snapshot chunk by chunk. Close it after use."""

    def __init__(self, file: File, info: SnapshotInfo) -> None:
        self.info = info
        self._file = file
        # For each chunk that was reached: its offset and the CRC that it continues.
        self._positions: list[tuple[int, int]] = [(_HEADER_BYTES, 0)]

    def __repr__(self) -> str:
        return (
            f"<SnapshotReader {self.info.path}, {len(self._positions) - 1} of {self.info.chunk_count} read>"
        )

    def chunks(self) -> Iterator[bytes]:
        """Yields all chunks in order. Raises SnapshotDamaged for a bad chunk."""
        for number in range(self.info.chunk_count):
            yield self.chunk(number)

    def chunk(self, number: int) -> bytes:
        """Returns the chunk with this zero-based number. Raises SnapshotDamaged if it is bad."""
        assert 0 <= number < self.info.chunk_count, f"no chunk {number} in {self.info.path}"
        while len(self._positions) <= number:
            self._read(len(self._positions) - 1)
        return self._read(number)

    def close(self) -> None:
        self._file.close()

    def _read(self, number: int) -> bytes:
        offset, before = self._positions[number]
        head = self._file.read_at(offset, _CHUNK.size)
        if len(head) < _CHUNK.size:
            raise SnapshotDamaged(self.info.path, offset, "the file ends within a chunk")
        length, crc = _CHUNK.unpack(head)
        if length > self.info.bytes:
            raise SnapshotDamaged(self.info.path, offset, "the chunk's length is out of bounds")
        data = self._file.read_at(offset + _CHUNK.size, length)
        if len(data) < length or crc32(data, crc32(head[: _LENGTH.size], before)) != crc:
            raise SnapshotDamaged(self.info.path, offset, f"the CRC of chunk {number} is wrong")
        if number + 1 == self.info.chunk_count and crc != self.info.crc:
            raise SnapshotDamaged(self.info.path, offset, "the last chunk does not match the footer")
        if len(self._positions) == number + 1:
            self._positions.append((offset + _CHUNK.size + length, crc))
        return data


class SnapshotStore:
    """The snapshot files of all groups of a node, and the shared `pace` at which they are taken."""

    def __init__(self, disk: Disk, sync_every_bytes: int = SYNC_EVERY_BYTES) -> None:
        """Deletes the files of unfinished snapshots, and empty folders. Blocks."""
        self.disk = disk
        self.sync_every_bytes = sync_every_bytes
        self.pace = SnapshotPace()
        self._numbers = itertools.count()
        # Sorted by (index, term). The tuples are replaced, never changed, because two threads read them.
        self._known: dict[int, tuple[tuple[int, int], ...]] = {}
        self._infos: dict[str, SnapshotInfo] = {}
        disk.make_dir(FOLDER)
        for group in map(int, filter(str.isdecimal, disk.names(FOLDER))):
            self._known[group] = self._find_snapshots(group)
            if not self._known[group]:
                self.remove_group(group)

    def __repr__(self) -> str:
        return f"<SnapshotStore {sum(map(len, self._known.values()))} files of {len(self._known)} groups>"

    def begin(self, group: int, index: int, term: int) -> SnapshotWriter:
        """Returns a writer for the snapshot at (index, term), which replaces any existing one there."""
        temporary = f"{_folder(group)}/{index}-{term}.{next(self._numbers)}.tmp"
        return SnapshotWriter(self, group, index, term, temporary)

    def groups(self) -> list[int]:
        """Returns the groups that have snapshots on this node."""
        return [group for group, positions in self._known.copy().items() if positions]

    def latest(self, group: int) -> SnapshotInfo | None:
        """Returns the group's newest snapshot, or None if it has none.

        Raises SnapshotDamaged if its header or footer is unreadable. An older snapshot cannot replace a
        damaged one, because the log does not contain the entries between them.
        """
        known = self._known.get(group, ())
        return self._info(_path(group, *known[-1]), group) if known else None

    def open(self, info: SnapshotInfo) -> SnapshotReader:
        """Opens a snapshot for reading. It stays readable until it is closed, even if it is removed."""
        return SnapshotReader(self.disk.open(info.path), info)

    def remove(self, group: int, index: int) -> None:
        """Removes the snapshot at `index`. Blocks."""
        self._remove(group, lambda each: each == index)

    def has_older(self, group: int) -> bool:
        """Returns whether the group has a snapshot besides the latest."""
        return len(self._known.get(group, ())) > 1

    def remove_older(self, group: int, keep_index: int) -> None:
        """Removes the snapshots below `keep_index`. Blocks."""
        self._remove(group, lambda index: index < keep_index)

    def remove_group(self, group: int) -> None:
        """Removes all snapshots of the group, and its folder. Blocks."""
        self._remove(group, lambda _: True)
        del self._known[group]
        with contextlib.suppress(OSError):  # it never existed, or has other files; the next start tries again
            self.disk.remove_dir(_folder(group))

    def publish(self, temporary: str, info: SnapshotInfo) -> None:
        """Gives a finished file its final name and makes the name durable."""
        self.disk.rename(temporary, info.path)
        self.disk.sync_dir(_folder(info.group))
        self._infos[info.path] = info
        positions = {*self._known.get(info.group, ()), (info.index, info.term)}
        self._known[info.group] = tuple(sorted(positions))

    def _find_snapshots(self, group: int) -> tuple[tuple[int, int], ...]:
        positions: list[tuple[int, int]] = []
        self.disk.sync_dir(_folder(group))  # a name that exists only in the page cache could be lost later
        for name in self.disk.names(_folder(group)):
            if name.endswith(".tmp"):
                self.disk.unlink(f"{_folder(group)}/{name}")
            elif (position := _position_in(name)) is not None:
                positions.append(position)
        return tuple(sorted(positions))

    def _remove(self, group: int, is_obsolete: Callable[[int], bool]) -> None:
        known = self._known.get(group, ())
        self._known[group] = tuple(position for position in known if not is_obsolete(position[0]))
        removed = [_path(group, *position) for position in known if is_obsolete(position[0])]
        for path in removed:
            self._infos.pop(path, None)
            self.disk.unlink(path)
        if removed:
            self.disk.sync_dir(_folder(group))

    def _info(self, path: str, group: int) -> SnapshotInfo:
        info = self._infos.get(path)
        if info is None:
            file = self.disk.open(path)
            try:
                info = self._infos[path] = _read_ends(file, path, group)
            finally:
                file.close()
        return info


def stored_indexes(disk: Disk) -> dict[int, list[int]]:
    """Returns the indexes of each group's snapshots, from the file names. It only reads, and blocks."""
    folders = disk.names(FOLDER) if FOLDER in disk.names("") else []
    indexes: dict[int, list[int]] = {}
    for group in map(int, filter(str.isdecimal, folders)):
        with contextlib.suppress(FileNotFoundError):  # a running node has just removed the group
            positions = filter(None, map(_position_in, disk.names(_folder(group))))
            indexes[group] = [index for index, _term in positions]
    return indexes


def newest_readable(disk: Disk, group: int) -> SnapshotInfo | None:
    """Returns the group's newest undamaged snapshot. It blocks to read all of it, and changes nothing."""
    for position in sorted(filter(None, map(_position_in, disk.names(_folder(group)))), reverse=True):
        path = _path(group, *position)
        with contextlib.closing(disk.open(path)) as file, contextlib.suppress(SnapshotDamaged):
            info = _read_ends(file, path, group)
            for _ in SnapshotReader(file, info).chunks():
                pass
            return info
    return None


def _position_in(name: str) -> tuple[int, int] | None:
    """Returns the index and term in a file name, or None if the file is not a complete snapshot."""
    stem, _, kind = name.rpartition(".")
    index, _, term = stem.partition("-")
    return (int(index), int(term)) if kind == "snap" and index.isdecimal() and term.isdecimal() else None


def _header(group: int, index: int, term: int) -> bytes:
    fields = _HEADER.pack(_MAGIC, group, index, term)
    return fields + _CRC.pack(crc32(fields))


def _folder(group: int) -> str:
    return f"{FOLDER}/{group}"


def _path(group: int, index: int, term: int) -> str:
    return f"{_folder(group)}/{index}-{term}.snap"


def _read_ends(file: File, path: str, group: int) -> SnapshotInfo:
    size = file.size()
    if size < _HEADER_BYTES + _FOOTER_BYTES:
        raise SnapshotDamaged(path, size, "the file is too short")
    head = file.read_at(0, _HEADER_BYTES)
    foot = file.read_at(size - _FOOTER_BYTES, _FOOTER_BYTES)
    if head[_HEADER.size :] != _CRC.pack(crc32(head[: _HEADER.size])):
        raise SnapshotDamaged(path, 0, "the CRC of the header is wrong")
    magic, header_group, index, term = _HEADER.unpack_from(head)
    if magic != _MAGIC or header_group != group or path != _path(group, index, term):
        raise SnapshotDamaged(
            path, 0, f"the header belongs to group {header_group} at index {index}, term {term}"
        )
    if foot[_FOOTER.size :] != _CRC.pack(crc32(foot[: _FOOTER.size])):
        raise SnapshotDamaged(path, size - _FOOTER_BYTES, "the CRC of the footer is wrong")
    length, count, data_bytes, crc = _FOOTER.unpack_from(foot)
    if length != _FOOTER_LENGTH:
        raise SnapshotDamaged(path, size - _FOOTER_BYTES, "the footer has a wrong length field")
    if size != _HEADER_BYTES + count * _CHUNK.size + data_bytes + _FOOTER_BYTES:
        raise SnapshotDamaged(path, size, f"the size does not match {count} chunks with {data_bytes} bytes")
    return SnapshotInfo(group, index, term, crc, path, data_bytes, count)
