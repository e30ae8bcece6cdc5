"""Sends a leader's log to its followers, as entries or as a snapshot, and receives a snapshot as a follower.

The leader sends every follower what its Progress allows. A follower whose next entry is no
longer in the log receives the leader's latest snapshot in chunks and continues with the entries after it.

How a follower takes entries: `Engine.handle_append`. How a replica takes its own snapshots: own_snapshots.py.
"""

from __future__ import annotations

import logging
from contextlib import closing

from holdfast_raft.consensus.context import GroupContext, GroupView
from holdfast_raft.consensus.guard import snapshot_is_obsolete
from holdfast_raft.consensus.leadership import Leadership
from holdfast_raft.consensus.log import LogPosition
from holdfast_raft.consensus.own_snapshots import OwnSnapshots
from holdfast_raft.consensus.progress import Phase, Progress
from holdfast_raft.snapshots.disk_space import SnapshotAdmission
from holdfast_raft.snapshots.files import SnapshotDamaged
from holdfast_raft.snapshots.transfer import SnapshotReceiver, SnapshotSender
from holdfast_raft.state_machine import Builder, CorruptImage
from holdfast_raft.transport.messages import Append, RaftMessage, SnapshotChunk, SnapshotReply

logger = logging.getLogger(__name__)

APPEND_BYTES_MAX = 1024 * 1024
BULK_QUEUED_MAX = 16 * 1024 * 1024
"""The most bytes that all groups may queue on one peer's bulk lane.

The transport closes a connection at 64 MiB.
"""
HELD_MAX = 64
"""The most entries that may be held back from a patient spare follower."""
_PROBE, _REPLICATE, _SNAPSHOT = Phase.PROBE, Phase.REPLICATE, Phase.SNAPSHOT  # enum lookups are slow


class Replication:
    """Sends entries and snapshots as a leader, and receives snapshots as a follower."""

    def __init__(self, group: GroupView, node: GroupContext, snapshots: OwnSnapshots) -> None:
        self._group = group
        self._journal, self._engine = group.journal, group.engine
        self._node = node
        self._is_connected = node.is_connected
        self._snapshots = snapshots
        self._sending: dict[int, SnapshotSender] = {}
        self._receiving: SnapshotReceiver | None = None
        self._admission = SnapshotAdmission(node.store.disk.free_bytes, node.clock.monotonic)
        # Reused within one `send`, so that the transport encodes the message only once.
        self._append: RaftMessage | None = None
        commits = node.commits
        self._notices, self._hedges, self._patients = commits.notices, commits.hedges, commits.patients
        self._is_noticed = self._is_hedged = False  # whether a delayed notice or hedge may be pending

    # ---- leader: entries and commit index ------------------------------------------------------------

    def send(self, leadership: Leadership) -> None:
        """Sends the followers the entries that they lack, except what node/commit_notices.py delays."""
        journal, commit_index = self._journal, self._engine.commit_index
        last_index, is_holding = journal.last_index, False
        for peer, progress in leadership.followers.items():
            if progress.next > last_index and progress.phase is _REPLICATE:
                continue
            if (
                progress.is_spare
                and progress.is_patient
                and progress.next > last_index - HELD_MAX
                # If the latest commit has passed the leader's own disk, the next one may need the spare too.
                and journal.durable_index >= commit_index
            ):
                is_holding = True
            else:
                self._feed(peer, progress)
        self._append = None
        if is_holding:
            now = self._node.clock.monotonic()
            self._patients.add(self._group.id, self._feed_spares, now)
            if commit_index < last_index:  # a commit waits for another follower, which may have failed
                self._is_hedged = True
                self._hedges.add(self._group.id, self._feed_spares, now)
        if self._is_noticed and not self._owes_notice(leadership):
            self._is_noticed = False
            self._notices.cancel(self._group.id)

    def committed(self, leadership: Leadership, now: float) -> None:
        """Handles a rise of the commit index, and schedules a notice in case no append follows."""
        number, journal, index = self._group.id, self._journal, self._engine.commit_index
        if leadership.committed(index) or journal.durable_index < index:  # a spare is needed now
            self._node.mark_unsent(self._group)
        if self._is_hedged:
            self._hedges.cancel(number)
            self._is_hedged = index < journal.last_index
            if self._is_hedged:
                self._hedges.add(number, self._feed_spares, now)
        if self._owes_notice(leadership):
            self._is_noticed = True
            self._notices.add(number, self._tell_eager, now)

    def _owes_notice(self, leadership: Leadership) -> bool:
        """Returns whether a connected follower that wants prompt updates lacks the latest commit index."""
        for peer, progress in leadership.followers.items():
            is_owed = not progress.is_patient and progress.commit_sent < self._engine.commit_index
            if is_owed and self._is_connected(peer):
                return True
        return False

    def _feed(self, peer: int, progress: Progress) -> None:
        journal = self._journal
        if not self._is_connected(peer):
            return
        if progress.phase is _SNAPSHOT:
            self._feed_snapshot(peer, progress)
            return
        while (progress.next <= journal.last_index or progress.phase is _PROBE) and progress.may_send():
            if progress.next <= journal.base_index:
                self._start_snapshot(peer, progress)
                return
            if not (self._send_row(peer, progress) or self._send_append(peer, progress)):
                return

    def _send_row(self, peer: int, progress: Progress) -> bool:
        """Sends small entries of this term to a replicating follower, or returns False in other cases."""
        journal, engine, limits = self._journal, self._engine, self._node.log_limits
        term, previous = engine.term, progress.next - 1
        at = progress.next - journal.base_index
        if progress.phase is _PROBE or progress.match < progress.bulk_until or journal.terms[at] != term:
            return False
        commands = journal.commands[at : at + limits.append_entries]
        size = sum(map(len, commands))
        if size >= limits.bulk_bytes:
            return False
        head = self._group.id, term, previous, journal.terms[at - 1], engine.commit_index, len(commands)
        self._node.rows.add(peer, head, commands, size)
        progress.sent(previous + len(commands), size)
        progress.commit_sent = engine.commit_index
        return True

    def _send_append(self, peer: int, progress: Progress) -> bool:
        """Sends one append. Returns False if the connection cannot accept it, and `tick` then retries."""
        journal, engine, node, previous = self._journal, self._engine, self._node, progress.next - 1
        taken = journal.from_index(progress.next, APPEND_BYTES_MAX, node.log_limits.append_entries)
        if progress.phase is _PROBE and progress.match < progress.bulk_until:
            taken = []  # on a slow link, the earlier entries are still on their way
        entries = tuple([(term, command) for command, _, term in taken])
        size, last = sum([len(command) for _, command in entries]), previous + len(entries)
        bulk = size >= node.log_limits.bulk_bytes or progress.match < progress.bulk_until
        if bulk and node.queued_bytes(peer) > BULK_QUEUED_MAX:
            return False
        append = Append(previous, journal.term_at(previous) or 0, engine.commit_index, entries)
        if not self._post(peer, append, bulk):
            return False
        if bulk:
            progress.bulk_until = max(progress.bulk_until, last)
        progress.sent(last, size)
        progress.commit_sent = engine.commit_index
        return True

    def _post(self, peer: int, append: Append, bulk: bool) -> bool:
        group = self._group
        if (message := RaftMessage(group.id, group.engine.term, append)) != self._append:
            self._append = message
        assert self._append is not None
        self._node.rows.send()  # the pending rows may hold this group's earlier entries
        return self._node.post(peer, self._append, 0, bulk=bulk)

    def _feed_spares(self) -> None:
        if (leadership := self._group.leadership) is not None:
            for peer, progress in leadership.followers.items():
                if progress.is_spare and progress.phase is _REPLICATE:
                    self._feed(peer, progress)
            self._append = None

    def _tell_eager(self) -> None:
        if (leadership := self._group.leadership) is not None:
            for peer, progress in leadership.followers.items():
                if not progress.is_patient:
                    self._tell_commit(peer, progress)

    def hurry(self, peer: int) -> None:
        """Stops delaying messages to a follower, and sends it the commit index."""
        if (leadership := self._group.leadership) is not None:
            leadership.followers[peer].hurry(self._node.clock.monotonic())
            self.send_commit(peer)

    def send_commit_to_all(self) -> None:
        """Sends the commit index to the followers that have not yet received it in an append."""
        leadership = self._group.leadership
        if leadership is not None:
            for peer, progress in leadership.followers.items():
                self._tell_commit(peer, progress)

    def send_commit(self, peer: int) -> None:
        """Sends a follower the commit index, unless an append has already carried it."""
        leadership = self._group.leadership
        if leadership is not None:
            self._tell_commit(peer, leadership.followers[peer])

    def _tell_commit(self, peer: int, progress: Progress) -> None:
        """Sends a follower the commit index if it is new, unless entries are on the bulk lane.

        The index would overtake those entries, and have no effect.
        """
        engine = self._group.engine
        # Decided before the entries leave, because a patient follower does not act on the index in a row.
        is_news = progress.commit_sent < engine.commit_index
        if progress.is_spare and progress.phase is _REPLICATE:
            self._feed(peer, progress)
            self._append = None
        is_ready = progress.phase is _REPLICATE and progress.match >= progress.bulk_until
        if is_ready and is_news:
            progress.commit_sent = engine.commit_index
            self._node.commits.tell(peer, self._group.id, engine.term, engine.commit_index)

    def tick(self) -> None:
        """Probes followers that have been silent for too long. A leader calls this at every heartbeat."""
        leadership = self._group.leadership
        if leadership is None:
            return
        for peer, progress in leadership.followers.items():
            if progress.stalled():
                self._stop_sending(peer)
                progress.restart()
                self._node.mark(self._group)
            elif progress.next <= self._group.journal.last_index and progress.may_send():
                self._node.mark(self._group)

    def reconnected(self, peer: int) -> None:
        """Restarts replication on a new connection, because anything sent on the old one may be lost."""
        self._stop_sending(peer)
        leadership = self._group.leadership
        if leadership is not None:
            leadership.followers[peer].reconnected()

    def disconnected(self, peer: int) -> None:
        self._stop_sending(peer)
        if self._receiving is not None and self._receiving.leader == peer and not self._receiving.finishing:
            self._abort_receiving()

    def stopped_leading(self) -> None:
        for peer in list(self._sending):
            self._stop_sending(peer)

    # ---- leader: sending a snapshot ------------------------------------------------------------------

    def _start_snapshot(self, peer: int, progress: Progress) -> None:
        group = self._group
        info = self._snapshots.latest()
        if info is None or info.index < group.journal.base_index:
            self._snapshots.is_wanted = True  # the log does not continue the latest one: take another first
            return
        try:
            sending = SnapshotSender(self._node.store.open(info), info)
        except SnapshotDamaged, OSError:
            logger.exception("group %d: the snapshot cannot be sent; taking a new one", group.id)
            self._replace_snapshot(progress)
            return
        progress.needs_snapshot()
        self._stop_sending(peer)
        self._sending[peer] = sending
        self._feed_snapshot(peer, progress)

    def _feed_snapshot(self, peer: int, progress: Progress) -> None:
        sending = self._sending.get(peer)
        if sending is None:
            progress.reconnected()
            self._node.mark(self._group)
            return
        group = self._group
        try:
            chunk = sending.next_chunk(group.commit_index)
        except SnapshotDamaged, OSError:
            logger.exception("group %d: the snapshot is damaged; taking a new one", group.id)
            self._stop_sending(peer)
            self._replace_snapshot(progress)
            return
        if chunk is not None and self._node.send(peer, group.id, group.term, chunk, 0, True):
            self._node.mark(group)  # one chunk a turn

    def _replace_snapshot(self, progress: Progress) -> None:
        self._snapshots.is_unfit = self._snapshots.is_wanted = True
        progress.back_off()

    def handle_snapshot_reply(self, peer: int, reply: SnapshotReply) -> None:
        """Handles a follower's reply to a snapshot chunk."""
        leadership = self._group.leadership
        sending = self._sending.get(peer)
        if leadership is None:
            return
        progress = leadership.followers[peer]
        if reply.installed:
            # It may be an earlier leader's snapshot. It is committed, so this log contains it too.
            self._stop_sending(peer)
            progress.snapshot_installed(reply.index)
            return
        if sending is None or reply.index != sending.info.index:
            return
        progress.heard_snapshot()
        if not sending.replied(reply):
            self._stop_sending(peer)
            progress.back_off()

    def _stop_sending(self, peer: int) -> None:
        sending = self._sending.pop(peer, None)
        if sending is not None:
            sending.close()

    # ---- follower: receiving a snapshot --------------------------------------------------------------

    def is_receiving(self) -> bool:
        """Returns whether a leader's snapshot is being received. Aborts one that the log has passed."""
        receiving = self._receiving
        if receiving is not None and not receiving.finishing and receiving.index <= self._group.commit_index:
            self._abort_receiving()
        return self._receiving is not None

    def handle_chunk(self, leader: int, chunk: SnapshotChunk) -> None:
        """Handles a snapshot chunk from the leader of the current term."""
        group = self._group
        if snapshot_is_obsolete(group.journal, group.commit_index, chunk.index, chunk.snapshot_term):
            # D6: this replica has everything in it, so the leader may continue with the entries after it.
            self._reply(
                leader, SnapshotReply(chunk.index, chunk.number, True, False), group.journal.appended_lsn
            )
            return
        receiving = self._receiving
        if chunk.number == 0 and (receiving is None or not receiving.finishing):
            self._abort_receiving()
            may_begin = not self._node.disk.fault
            receiving = (
                self._start_receiving(leader, chunk) if may_begin and self._admission.may_begin() else None
            )
        if receiving is None or not receiving.belongs(leader, chunk):
            if receiving is None or not receiving.finishing:
                self._abort_receiving()
                self._reply(leader, SnapshotReply(chunk.index, chunk.number, False, True), 0)
            return
        try:
            receiving.add_chunk(
                chunk, lambda: self._reply(leader, SnapshotReply(chunk.index, chunk.number, False, False), 0)
            )
            if chunk.last:
                receiving.finish(lambda error: self._received(receiving, chunk, error))
        except CorruptImage as error:
            # D7: a damaged snapshot is never installed and never reported as installed.
            logger.warning("group %d: snapshot from node %d refused: %s", group.id, leader, error)
            self._admission.failed(receiving.write_error)
            receiving.finishing = False
            self._abort_receiving()
            self._reply(leader, SnapshotReply(chunk.index, chunk.number, False, True), 0)

    def _start_receiving(self, leader: int, chunk: SnapshotChunk) -> SnapshotReceiver:
        group, node = self._group, self._node
        builder = group.machine.builder() if node.fits_twice(group.id) else None
        self._receiving = SnapshotReceiver(leader, chunk, node.store, group.id, builder, node.files)
        node.disk_capacity.update()
        return self._receiving

    def _received(
        self, receiving: SnapshotReceiver, last: SnapshotChunk, error: BaseException | None
    ) -> None:
        """Installs a received snapshot once its file is durable, or reports that the write failed."""
        group = self._group
        if self._receiving is not receiving or group.stopped:
            return
        self._receiving = None
        obsolete = snapshot_is_obsolete(group.journal, group.commit_index, last.index, last.snapshot_term)
        if error is not None:
            logger.error("group %d: snapshot could not be stored: %s", group.id, error)
            self._admission.failed(error)
            self._reply(receiving.leader, SnapshotReply(last.index, last.number, False, True), 0)
            return
        if not obsolete:
            self._snapshots.cancel()
            builder = receiving.builder or self._load_in_place(last.index)
            if builder is None:
                return
            group.machine.install(builder)
            lsn = group.engine.install(last.index, last.snapshot_term)
            self._snapshots.installed(LogPosition(last.index, last.snapshot_term))
            group.snapshot_installed(last.index)
            logger.info("group %d: installed the leader's snapshot at index %d", group.id, last.index)
        else:
            lsn = group.journal.appended_lsn
        # The leader may have changed; the new one's chunks were ignored while this file was synced.
        for leader in {receiving.leader, group.leader or receiving.leader}:
            self._reply(leader, SnapshotReply(last.index, last.number, True, False), lsn)
        self._snapshots.remove_older(lsn)

    def _load_in_place(self, index: int) -> Builder | None:
        """Frees the current state and loads the received snapshot, or stops the replica on failure.

        Returns None if the replica has stopped. This blocks the loop, so that nobody sees the replica without
        a state. The image is not checked before this point. A bad one is removed, so that the next process
        starts from the earlier snapshot and its log.
        """
        group, store = self._group, self._node.store
        self._node.drop_state(group.id)
        builder = group.machine.builder()
        try:
            info = store.latest(group.id)
            if info is None or info.index != index:
                raise CorruptImage("it is not the latest file")  # noqa: TRY301
            with closing(store.open(info)) as reader:
                for chunk in reader.chunks():
                    builder.feed(chunk)
            builder.finish()
        except (CorruptImage, SnapshotDamaged, OSError) as error:
            group.stop(f"the snapshot that it received at index {index} cannot be read: {error}")
            self._snapshots.discard(index)
            return None
        return builder

    def _abort_receiving(self) -> None:
        if self._receiving is not None:
            self._receiving.abort()
            self._receiving = None

    def _reply(self, leader: int, body: SnapshotReply, lsn: int) -> None:
        self._group.send(leader, body, lsn)

    def close(self) -> None:
        """Aborts all snapshot transfers, so that a stopped replica leaves no file open."""
        self.stopped_leading()
        self._abort_receiving()
