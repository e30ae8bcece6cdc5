"""Copies another group's state and log to a node that has no replica of it.

A shard moves to another node, is split or is merged in this way: the node copies the source group under the
id of the group that is to replace it.

1. The copy requests a snapshot from any node that has a replica of the source.
2. It requests the committed entries after the snapshot, applies each, and writes it to its own log.
3. When its owner sees the entry that ends the source, the copy becomes a replica (`Copies.promote`).

Invariants:
- One request is under way at a time. A reply counts only if it comes from the node that was asked and
  continues the copy's position. If a node refuses, disconnects or does not reply, the next node is asked.
- The order on disk is: COPYING record, snapshot, BASE record, entries, CREATED record. Everything between the
  COPYING and the CREATED record is provisional: after a restart the copy starts over.
- A copy never gives up by itself. If an entry cannot be applied (`failed`), it waits to be dropped.

The copy keeps its own log short with snapshots of what it has applied, as a group does.

Source: docs/internals/placement.md#splits-merges-and-moves.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from holdfast_raft.consensus.context import GroupContext
from holdfast_raft.consensus.engine import REGULAR
from holdfast_raft.consensus.log import Journal, LogPosition
from holdfast_raft.platform.runner import RunJob
from holdfast_raft.snapshots.files import SnapshotWriter
from holdfast_raft.snapshots.transfer import ChunkWriter, SnapshotCapture
from holdfast_raft.state_machine import Builder, CorruptImage, StateMachine, why_not_applied
from holdfast_raft.transport.messages import CopyChunk, CopyEntries, CopyPull, CopyRefused
from holdfast_raft.wal.wal import RecoveredGroup, Wal

logger = logging.getLogger(__name__)

REPLY_WITHIN = 1.0
"""Seconds without a reply after which the next node is asked."""
RETRY_PAUSE = 0.1
"""Seconds before the next node is asked, so that nodes that all refuse do not cause a storm of requests."""
PULL_BYTES_MAX = 1024 * 1024
PULL_BYTES_MIN = 4096
PULL_SECONDS = 0.25
"""The size of one request, in seconds at the copy's rate, within the two byte limits above."""
BURST_SECONDS = 0.05
"""The seconds of its rate that a copy may use as a burst after a pause."""
UNSYNCED_BYTES_MAX = 4 * 1024 * 1024
"""The limit up to which unsynced entries are counted. With more, the copy is too far behind anyway."""

NO_POSITION = LogPosition(0, 0)


class _Receiving:
    """A snapshot that is being received, into a file and a builder."""

    def __init__(self, first: CopyChunk, writer: SnapshotWriter, builder: Builder, files: RunJob) -> None:
        self.position = LogPosition(first.index, first.snapshot_term)
        self.crc = first.crc
        self.next_number = 0
        self.builder = builder
        self.writer = writer
        self.writing = ChunkWriter(writer, files)

    def expects(self, chunk: CopyChunk) -> bool:
        """Returns whether `chunk` is the next chunk of this snapshot."""
        received = (chunk.index, chunk.snapshot_term), chunk.crc, chunk.number
        return received == (self.position, self.crc, self.next_number)

    def add_chunk(self, chunk: CopyChunk, written: Callable[[], None]) -> None:
        """Feeds a chunk to the builder and the file. Raises CorruptImage if either fails."""
        if self.writing.failed is not None:
            raise CorruptImage(f"the snapshot could not be written: {self.writing.failed}")
        self.builder.feed(chunk.data)
        self.writing.add(chunk.data, written)
        self.next_number += 1


class Copy:
    """A copy of another group that this node is receiving. `Driver.start_copy` creates it.

    Attributes:
        index, term: The position of the last applied entry, or 0 if there is no state yet.
        commit_index: The source's commit index, as last received.
        heard_at: The monotonic time at which it was received, or -inf. Only nodes that know the source's
            leader count.
        bytes_copied: The number of bytes received so far.
        stall_reason: Why the copy is not making progress, or empty if it is.
        failed: Whether an entry could not be applied. The copy then waits to be dropped.
        ended: Whether the copy was dropped or has become a replica.
    """

    def __init__(
        self,
        group: int,
        source: int,
        machine: StateMachine,
        from_nodes: tuple[int, ...],
        bytes_per_s: int,
        node: GroupContext,
        wal: Wal,
        state_position: Callable[[int, int], tuple[int, int]],
        applied: Callable[[int, int], None],
    ) -> None:
        """Starts a group copy by writing its COPYING record. Data is requested once that is durable."""
        assert bytes_per_s > 0, "a copy needs a rate above 0"
        self.group = group
        self.source = source
        self.machine = machine
        self.from_nodes = tuple(peer for peer in from_nodes if peer != node.me)
        self.index = self.term = 0
        self.commit_index = 0
        self.heard_at = float("-inf")
        self.bytes_copied = 0
        self.stall_reason = ""
        self.failed = self.ended = False
        self.snapshot_crc = 0
        self.journal: Journal | None = None
        self._bytes_per_s = bytes_per_s
        self._node = node
        self._wal = wal
        self._state_position = state_position
        self._applied = applied
        self._behind_bytes = 0
        self._next_node = 0  # position in from_nodes
        self._pending_peer: int | None = None  # the node whose reply is outstanding
        self._requests = 0
        self._next_request_at = float("-inf")  # when the rate allows another request
        self._receiving: _Receiving | None = None
        self._is_storing = False  # a complete snapshot is being synced
        self._base_is_durable = False
        self._taking: SnapshotCapture | None = None
        self._since_snapshot = 0  # bytes applied
        self._snapshot_index = 0  # the index of the snapshot after which the log starts
        self._needs_snapshot = False  # the machine has a state that the log does not continue
        lsn = wal.begin_copy(group, source)
        node.when_durable(lsn, self._remove_old_files)
        node.wake_soon()

    def __repr__(self) -> str:
        state = "ended" if self.ended else self.stall_reason or "copying"
        return (
            f"<Copy of group {self.source} as {self.group} at {self.index} of {self.commit_index}: {state}>"
        )

    # ---- progress ------------------------------------------------------------------------------------

    @property
    def durable_index(self) -> int:
        """The index up to which state and log are on disk, or 0 if nothing is."""
        return self.journal.durable_index if self.journal is not None and self._base_is_durable else 0

    def behind_bytes(self) -> int:
        """Estimates how many bytes are missing up to `commit_index`, including unsynced entries."""
        unsynced = 0
        if self.journal is not None and self.journal.has_unsynced:
            first = max(self.journal.durable_index, self.journal.base_index) + 1
            unsynced = sum(
                len(entry[0]) for entry in self.journal.from_index(first, UNSYNCED_BYTES_MAX, self.index)
            )
        return self._behind_bytes + unsynced

    # ---- for the driver ------------------------------------------------------------------------------

    def handle_reply(self, sender: int, body: CopyChunk | CopyEntries | CopyRefused) -> None:
        """Handles the reply to the outstanding request."""
        if self.ended or self.failed or sender != self._pending_peer:
            return  # a late reply of a node that was given up
        self._pending_peer = None
        if isinstance(body, CopyRefused):
            self._try_next_node(f"node {sender} refuses: {body.why}")
        elif isinstance(body, CopyChunk):
            self._record_reply(body.commit_index, body.behind_bytes, len(body.data))
            self._handle_chunk(sender, body)
        else:
            size = sum(len(data) for _, data in body.entries)
            if body.has_leader or body.entries:
                self._record_reply(body.commit_index, body.behind_bytes, size)
            self._handle_entries(sender, body, size)

    def disconnected(self, peer: int) -> None:
        if self._pending_peer == peer:
            self._pending_peer = None
            self._try_next_node(f"node {peer} disconnected")

    def synced(self, durable_lsn: int) -> None:
        if self.journal is not None:
            self.journal.synced(durable_lsn)

    def want_snapshot(self) -> None:
        """Starts a snapshot if possible, because this copy's entries pin the oldest WAL segment."""
        busy = self.journal is None or self._taking is not None or self._receiving is not None
        over = self.ended or self.failed or self._needs_snapshot
        if (
            not busy
            and not over
            and self.index > self._snapshot_index
            and self._node.disk_capacity.claim(self.group)
        ):
            self._take_snapshot()

    def turn(self) -> None:
        """Continues the snapshot that is being taken."""
        if self._taking is not None:
            self._taking.step()
            if self._taking is not None and self._taking.wants_turn:
                self._node.wake_soon()

    def end(self) -> None:
        """Stops copying and abandons unfinished files."""
        self.ended = True
        self._pending_peer = None
        self._abort_receiving()
        self._cancel_taking()

    # ---- requests ------------------------------------------------------------------------------------

    def _remove_old_files(self) -> None:
        """Removes an earlier copy's files once the COPYING record is durable, then starts fetching data."""
        if not self.ended:
            self._node.files(lambda: self._node.store.remove_group(self.group), self._removed)

    def _removed(self, error: BaseException | None) -> None:
        if error is None:
            self._send_request()
        else:
            self.stall_reason = f"old files cannot be removed: {error}"
            self._node.call_later(REPLY_WITHIN, self._remove_old_files)

    def _send_request(self) -> None:
        """Requests the next chunk or entries from the next connected node."""
        if self.ended or self.failed or self._pending_peer is not None or self._is_storing:
            return
        nodes = (*self.from_nodes[self._next_node :], *self.from_nodes[: self._next_node])
        peers = [peer for peer in nodes if self._node.is_connected(peer)]
        receiving = self._receiving
        if receiving is None:
            size = max(PULL_BYTES_MIN, min(PULL_BYTES_MAX, int(self._bytes_per_s * PULL_SECONDS)))
            pull = CopyPull(self.group, *self._position(), 0, 0, size)
        else:
            pull = CopyPull(self.group, *receiving.position, receiving.next_number, receiving.crc, 0)
        if not peers or not self._node.send(peers[0], self.source, 0, pull, 0, False):
            self.stall_reason = "none of the nodes that have the source is connected"
            self._node.call_later(RETRY_PAUSE, self._send_request)
            return
        self._next_node = self.from_nodes.index(peers[0])
        self._pending_peer = peers[0]
        self._requests += 1
        request = self._requests
        self._node.call_later(REPLY_WITHIN, lambda: self._time_out(request))
        self._node.wake_soon()

    def _position(self) -> LogPosition:
        """Returns the position that the next entries must follow."""
        return NO_POSITION if self._needs_snapshot else LogPosition(self.index, self.term)

    def _time_out(self, request: int) -> None:
        if request == self._requests and self._pending_peer is not None:
            peer, self._pending_peer = self._pending_peer, None
            self._try_next_node(f"node {peer} does not reply")

    def _try_next_node(self, why: str) -> None:
        self.stall_reason = why
        self._next_node = (self._next_node + 1) % max(1, len(self.from_nodes))
        self._node.call_later(RETRY_PAUSE, self._send_request)

    def _record_reply(self, commit_index: int, behind_bytes: int, size: int) -> None:
        now = self._node.clock.monotonic()
        self.stall_reason = ""
        self.commit_index = max(self.commit_index, commit_index)
        self.heard_at = now
        self._behind_bytes = behind_bytes
        self.bytes_copied += size
        self._next_request_at = max(self._next_request_at, now - BURST_SECONDS) + size / self._bytes_per_s

    def _request_at_rate(self) -> None:
        """Requests more data for the copy as soon as its rate limit allows."""
        pause = self._next_request_at - self._node.clock.monotonic()
        if pause > 0:
            self._node.call_later(pause, self._send_request)
        else:
            self._send_request()

    # ---- the source's snapshot -----------------------------------------------------------------------

    def _handle_chunk(self, sender: int, chunk: CopyChunk) -> None:
        receiving = self._receiving
        if chunk.number == 0 and chunk.index > self.index:
            self._abort_receiving()
            self._cancel_taking()  # that snapshot holds the state that is being replaced
            writer = self._node.store.begin(self.group, chunk.index, chunk.snapshot_term)
            receiving = self._receiving = _Receiving(chunk, writer, self.machine.builder(), self._node.files)
        if receiving is None or not receiving.expects(chunk):
            self._abort_receiving()
            self._try_next_node(f"node {sender} sent an unexpected chunk")
            return
        try:
            receiving.add_chunk(chunk, (lambda: None) if chunk.last else lambda: self._written(receiving))
            if chunk.last:
                self._install(receiving)
        except CorruptImage as error:
            logger.warning("group %d: copied snapshot of node %d refused: %s", self.group, sender, error)
            self._abort_receiving()
            self._try_next_node(f"the snapshot of node {sender} is refused: {error}")

    def _written(self, receiving: _Receiving) -> None:
        if self._receiving is receiving:
            self._request_at_rate()

    def _install(self, receiving: _Receiving) -> None:
        """Installs a complete snapshot in the state machine, and then makes its file durable."""
        receiving.builder.finish()
        self.machine.install(receiving.builder)
        self._needs_snapshot = True  # until the log starts at the same position
        position = LogPosition(*self._state_position(*receiving.position))
        assert self.index < position.index <= receiving.position.index, (
            f"a snapshot of {receiving.position} cannot hold the state of {position}"
        )
        receiving.writer.set_position(*position)
        self._is_storing = True
        receiving.writing.finish(lambda error: self._stored(receiving, position, error))

    def _stored(self, receiving: _Receiving, position: LogPosition, error: BaseException | None) -> None:
        if self._receiving is not receiving:
            return  # abandoned during its last sync
        self._receiving, self._is_storing = None, False
        if error is not None:
            logger.error("group %d: copied snapshot could not be stored: %s", self.group, error)
            self._try_next_node(f"the snapshot could not be stored: {error}")
            return
        if self.journal is None:
            lsn = self._wal.set_base(self.group, *position, keep_suffix=False)
            self.journal = Journal(self._wal, RecoveredGroup(self.group, base=position))
        else:
            lsn = self.journal.start_after(*position)
        self.index, self.term = position
        self._needs_snapshot = False
        self._start_log_after(self.index, lsn, receiving.writer.crc)
        self._applied(*position)
        self._request_at_rate()

    def _start_log_after(self, index: int, lsn: int, crc: int) -> None:
        """Records the log's new base, and removes older snapshots once BASE record `lsn` is durable."""
        self.snapshot_crc = crc
        self._since_snapshot = 0
        self._snapshot_index = index
        self._node.when_durable(lsn, lambda: self._base_durable(index))
        self._node.wake_soon()

    def _base_durable(self, index: int) -> None:
        self._base_is_durable = True
        self._node.files(lambda: self._node.store.remove_older(self.group, index), _log_failure)

    def _abort_receiving(self) -> None:
        if self._receiving is not None:
            self._receiving.writing.abort()
            self._receiving, self._is_storing = None, False

    # ---- the source's entries ------------------------------------------------------------------------

    def _handle_entries(self, sender: int, body: CopyEntries, size: int) -> None:
        position = (body.prev_index, body.prev_term)
        if position != self._position() or (body.entries and position == NO_POSITION):
            self._try_next_node(f"node {sender} sent entries of another position")
        elif not body.entries and not body.has_leader:
            self._try_next_node(f"node {sender} does not know the leader")
        elif body.entries and not self._node.entries_fit(size + 64 * len(body.entries)):
            self.stall_reason = self._node.disk.refusal or "the disk is full"
            self._node.call_later(REPLY_WITHIN, self._send_request)
        else:
            for term, command in body.entries:
                if not self._apply(term, command):
                    return
            self._since_snapshot += size
            if self._since_snapshot >= self._node.log_limits.snapshot_after_bytes:
                self.want_snapshot()
            self._request_at_rate()

    def _apply(self, term: int, command: bytes) -> bool:
        """Appends and applies the next entry. Returns whether to continue with the following one."""
        assert self.journal is not None
        index = self.index + 1
        self.journal.add(command, index, term)
        self.index, self.term = index, term  # first: `promote` may be called while it is applied
        try:
            if command[:1] == REGULAR:
                self.machine.apply(index, term, command[1:], None)
            if not self.ended:
                self._applied(index, term)
        except Exception as error:
            logger.exception(
                "group %d: entry %d of group %d cannot be applied", self.group, index, self.source
            )
            self.failed = True
            self.stall_reason = f"entry {index} of term {term} cannot be applied: {why_not_applied(error)}"
            self._cancel_taking()
        return not (self.ended or self.failed)

    # ---- own snapshots -------------------------------------------------------------------------------

    def _take_snapshot(self) -> None:
        writer = self._node.store.begin(self.group, self.index, self.term)
        taking = self._taking = SnapshotCapture(
            self.machine.freeze(), self.index, self.term, writer, self._node.files,
            lambda error: self._taken(taking, writer, error), self._node.wake_soon,
        )  # fmt: skip
        self._node.wake_soon()

    def _taken(self, taking: SnapshotCapture, writer: SnapshotWriter, error: BaseException | None) -> None:
        if self._taking is not taking:
            return  # cancelled during its last sync: the file may exist, but the log does not start there
        self._taking = None
        self._node.disk_capacity.release(self.group, error)
        if error is not None:
            return
        assert self.journal is not None
        lsn = self.journal.start_after(taking.index, taking.term)
        self.journal.forget_below(taking.index)
        self._start_log_after(taking.index, lsn, writer.crc)

    def _cancel_taking(self) -> None:
        if self._taking is not None:
            taking, self._taking = self._taking, None
            taking.cancel()
            self._node.disk_capacity.release(self.group)


def _log_failure(error: BaseException | None) -> None:
    if error is not None:
        logger.error("old snapshots of a copy could not be removed: %s", error)
