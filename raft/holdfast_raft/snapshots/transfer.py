"""Takes, sends and receives snapshots in small steps.

One step handles at most one chunk, so that even a large state does not stall the loop. Files are written on
the file thread. The order on disk is: write the file, sync it, rename it, sync the directory, and only then
append the BASE record to the WAL (docs/internals/replication.md#commit-and-durability).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from holdfast_raft.platform.runner import RunJob
from holdfast_raft.snapshots.files import SnapshotInfo, SnapshotReader, SnapshotStore, SnapshotWriter
from holdfast_raft.state_machine import Builder, CorruptImage, Image
from holdfast_raft.transport.messages import SnapshotChunk, SnapshotReply

CHUNKS_IN_FLIGHT_MAX = 4
WRITES_PENDING_MAX = 4


class ChunkWriter:
    """Writes chunks to a snapshot file, with a limit on the chunks in memory."""

    def __init__(self, writer: SnapshotWriter, files: RunJob, wake: Callable[[], None] | None = None) -> None:
        self._writer = writer
        self._files = files
        self._wake = wake
        self._pending = 0
        self.failed: BaseException | None = None

    def may_add(self) -> bool:
        return self._pending < WRITES_PENDING_MAX

    def add(self, chunk: bytes, written: Callable[[], None] | None = None) -> None:
        self._writer.add(chunk)
        self._pending += 1
        self._files(self._writer.write_job(), lambda error: self._written(error, written))

    def _written(self, error: BaseException | None, written: Callable[[], None] | None) -> None:
        self._pending -= 1
        self.failed = self.failed or error
        if written is not None:
            written()
        if self._wake is not None:
            self._wake()

    def finish(self, done: Callable[[BaseException | None], None]) -> None:
        self._files(self._writer.finish, lambda error: done(self.failed or error))

    def abort(self) -> None:
        self._files(self._writer.abort, lambda _: None)


class SnapshotCapture:
    """Writes a frozen state to a snapshot file in steps, while the group keeps applying entries."""

    def __init__(
        self,
        image: Image,
        index: int,
        term: int,
        writer: SnapshotWriter,
        files: RunJob,
        done: Callable[[BaseException | None], None],
        wake: Callable[[], None] | None = None,
    ) -> None:
        self.index = index
        self.term = term
        self._image = image
        self._chunks: Iterator[bytes] | None = image.chunks()
        self._writing = ChunkWriter(writer, files, wake)
        self._done = done

    def step(self) -> None:
        """Encodes at most one more chunk of the frozen state for the snapshot file."""
        if self._chunks is None:
            return
        if self._writing.failed is not None:
            self.cancel()
            self._done(self._writing.failed)
            return
        if not self._writing.may_add():
            return
        chunk = next(self._chunks, None)
        if chunk is not None:
            self._writing.add(chunk)
            return
        self._chunks = None
        self._image.release()
        self._writing.finish(self._done)

    @property
    def wants_turn(self) -> bool:
        """Whether the snapshot is unfinished and its writer can accept another chunk from `step`."""
        return self._chunks is not None and self._writing.may_add()

    def cancel(self) -> None:
        """Stops taking the snapshot and deletes its unfinished file."""
        if self._chunks is not None:
            self._chunks = None
            self._image.release()
            self._writing.abort()


class SnapshotSender:
    """Sends one follower the latest snapshot, with a window of unacknowledged chunks."""

    def __init__(self, reader: SnapshotReader, info: SnapshotInfo) -> None:
        self.info = info
        self._reader = reader
        self._chunks = reader.chunks()
        try:
            self._ahead = next(self._chunks, None)
        except BaseException:
            reader.close()
            raise
        self._next_number = 0
        self._acknowledged = -1

    def next_chunk(self, commit_index: int) -> SnapshotChunk | None:
        """Returns the next chunk, or None if the window is full or all chunks were sent."""
        if self._ahead is None or self._next_number - self._acknowledged > CHUNKS_IN_FLIGHT_MAX:
            return None
        data, self._ahead = self._ahead, next(self._chunks, None)
        number = self._next_number
        self._next_number += 1
        return SnapshotChunk(
            self.info.index, self.info.term, commit_index, number, data, last=self._ahead is None
        )

    def replied(self, reply: SnapshotReply) -> bool:
        """Handles an acknowledgement. Returns False if the follower wants to restart."""
        if reply.refused:
            return False
        self._acknowledged = max(self._acknowledged, reply.number)
        return True

    def close(self) -> None:
        self._reader.close()


class SnapshotReceiver:
    """Receives a leader's snapshot into a file, and into a builder if there is memory for one."""

    def __init__(
        self,
        leader: int,
        chunk: SnapshotChunk,
        store: SnapshotStore,
        group: int,
        builder: Builder | None,
        files: RunJob,
    ) -> None:
        self.leader = leader
        self.index = chunk.index
        self.term = chunk.snapshot_term
        self.builder = builder
        self._writing = ChunkWriter(store.begin(group, self.index, self.term), files)
        self._expected = 0
        self.finishing = False

    @property
    def write_error(self) -> BaseException | None:
        """The error that prevented writing the file, if any."""
        return self._writing.failed

    def belongs(self, leader: int, chunk: SnapshotChunk) -> bool:
        """Returns whether this is the next expected chunk of this snapshot."""
        return (
            leader == self.leader
            and (chunk.index, chunk.snapshot_term) == (self.index, self.term)
            and chunk.number == self._expected
            and not self.finishing
        )

    def add_chunk(self, chunk: SnapshotChunk, written: Callable[[], None]) -> None:
        """Adds the next chunk. Calls `written` when the chunk is no longer in memory. Raises CorruptImage."""
        if self._writing.failed is not None:
            raise CorruptImage(f"the snapshot could not be written: {self._writing.failed}")
        if self.builder is not None:
            self.builder.feed(chunk.data)
        self._writing.add(chunk.data, written)
        self._expected += 1

    def finish(self, done: Callable[[BaseException | None], None]) -> None:
        """Checks the complete snapshot, then makes the file durable. Raises CorruptImage."""
        self.finishing = True
        if self.builder is not None:
            self.builder.finish()
        self._writing.finish(done)

    def abort(self) -> None:
        """Stops receiving the snapshot and deletes its unfinished file."""
        self._writing.abort()
