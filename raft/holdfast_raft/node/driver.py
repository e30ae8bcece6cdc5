"""One node's loop over all its replicas.

`turn()` is synchronous and makes one pass: it takes the received messages, does what is due by the clock,
runs the groups that have work, starts one WAL sync for all of them, and sends the messages whose records are
durable. Appends depend on no record, so they leave while the sync runs. A `Runner` decides when the next turn
comes and runs the sync on its thread. The simulator runs the same code with a virtual clock.

Read rounds are sent and answered between turns, unless a turn is due or earlier messages wait for one.

Invariants:
- A turn takes the received messages before it checks any timeout. So after a stall the node does not mistake
  its own silence for the leader's (D17).
- A message with an LSN leaves only after the sync that covers it, with the term it had when it was queued.
- When a write or sync of the WAL fails, the process ends (`fatal`).
"""

from __future__ import annotations

import heapq
import itertools
import logging
import random
from collections import deque
from collections.abc import Callable

from holdfast_raft.consensus.context import GroupView, Post
from holdfast_raft.consensus.election import Timing
from holdfast_raft.consensus.group import Group
from holdfast_raft.consensus.log import LogLimits
from holdfast_raft.consensus.reads.leases import Leases
from holdfast_raft.consensus.reads.read_index import ReadRounds
from holdfast_raft.node.apply_queue import ApplyQueue
from holdfast_raft.node.clock_jumps import OWN
from holdfast_raft.node.commit_notices import CommitNotices
from holdfast_raft.node.copies import Copies, CopyMessage
from holdfast_raft.node.copy_receiver import Copy
from holdfast_raft.node.disk_space import DiskSpace
from holdfast_raft.node.disk_supervisor import DiskSupervisor
from holdfast_raft.node.entry_rows import EntryRows
from holdfast_raft.node.handover import Handover
from holdfast_raft.node.heartbeats import HeartbeatExchange
from holdfast_raft.node.log_retention import LogRetention
from holdfast_raft.node.outbox import Outbox
from holdfast_raft.node.peers import Peers
from holdfast_raft.node.replicas import Replicas
from holdfast_raft.node.sleep import IdlePeriod
from holdfast_raft.node.wal_sync import WalSync
from holdfast_raft.platform.clock import Clock
from holdfast_raft.platform.runner import Runner
from holdfast_raft.snapshots.files import SnapshotStore
from holdfast_raft.state_machine import StateMachine
from holdfast_raft.transport.base import Transport
from holdfast_raft.transport.messages import (
    Appends,
    AppendsReply,
    Commits,
    HeartbeatReplies,
    Heartbeats,
    MessageBody,
    NodeMessage,
    NodePayload,
    PeerMessage,
    RaftMessage,
    ReadRound,
    ReadRoundReply,
)
from holdfast_raft.wal.committed_index import CommittedIndexes
from holdfast_raft.wal.wal import Created, Wal

logger = logging.getLogger(__name__)

LATE_AFTER = 0.1  # a turn is late if it comes this many seconds after its timer or tick
STALL_AFTER = 0.01  # a tick reports a stall if it comes this many seconds too late
PAUSED_AFTER = 0.5  # if a tick comes more seconds too late, the process has not run meanwhile
RETENTION_EVERY = 1.0
RETENTION_PAUSE = 0.01  # seconds between two slices while entries are copied to newer segments
AGES_AFTER = 0.02  # seconds after the retention, so that one turn does not have the work of both
DATA_BYTES_MAX = 4 * 1024 * 1024  # the limit for one `Driver.send_data`


class Driver:
    """Runs all replicas of one node, over a shared WAL, transport and timer."""

    def __init__(
        self,
        me: int,
        *,
        clock: Clock,
        wal: Wal,
        store: SnapshotStore,
        transport: Transport,
        runner: Runner,
        rng: random.Random,
        fatal: Callable[[BaseException], None],
        timing: Timing | None = None,
        log_limits: LogLimits | None = None,
        committed: CommittedIndexes | None = None,
    ) -> None:
        """Creates the driver of a node, with no replicas open yet.

        `fatal` is called once if the disk fails, and the process must then end without sending another
        message. `committed` holds the commit indexes of earlier processes and receives this one's. Without
        it, none are stored.
        """
        self.me, self.clock = me, clock
        self.store, self.rng = store, rng
        self.timing = timing or Timing()
        self.log_limits = log_limits or LogLimits()
        self.committed = committed or CommittedIndexes()
        nonce, retry_s = rng.getrandbits(62), self.timing.timeout_min
        self.rounds = ReadRounds(me, nonce, transport.is_connected, self._wake_rounds, retry_s)
        self.leases = Leases(clock)
        self._replicas = Replicas(self, wal, self.rounds)
        self.groups, with_closed = self._replicas.groups, self._replicas.all
        self.read_snapshot = self._replicas.read_snapshot
        self.stop_if_shortened = self._replicas.stop_if_shortened
        self._copies = Copies(self, wal, self._replicas)
        self.disk = DiskSupervisor(wal, runner)
        self.files = self.disk.on_file_thread
        # Set by the owner; called within a turn.
        self.on_sync: Callable[[float], None] = lambda _seconds: None
        self.on_stall: Callable[[float], None] = lambda _seconds: None
        self.on_leadership: Callable[[bool], None] = lambda _leads: None
        self.on_data: Callable[[int, bytes], None] = lambda _node, _data: None
        self.fits_twice: Callable[[int], bool] = lambda _group: True
        self.drop_state: Callable[[int], None] = lambda _group: None
        self._wal = wal
        self._transport, self.is_connected = transport, transport.is_connected
        self._runner = runner
        self._fatal = fatal
        self._inbox: deque[tuple[int, PeerMessage]] = deque()
        self._events: deque[Callable[[], None]] = deque()
        self._outbox = Outbox(wal, transport, self.disk)
        self.post: Post = self._outbox.post
        self.commits = CommitNotices(clock, self.post)
        self.rows = EntryRows(self, wal, self.groups, self._handle_group_message)
        self.when_durable = self._outbox.when_durable
        self._begin_without_marks()
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._replies: list[tuple[int, ReadRoundReply]] = []
        self._turn_soon = self._rounds_soon = self._in_turn = self._closed = False
        self._wal_sync = WalSync(
            wal, self.committed, self.disk.on_wal_thread, clock, self._synced, self._fail
        )
        copies = self._copies.table
        self.disk_capacity = DiskSpace(
            self, wal, with_closed, copies, lambda: self.call_in_turn(self._retain_log)
        )
        self._retention = LogRetention(wal, self.disk_capacity, with_closed, copies, self.disk.on_wal_thread)
        self._begin_ticks(clock.monotonic())
        transport.attach(self)

    def _begin_without_marks(self) -> None:
        self._marked: dict[int, GroupView] = {}  # for a whole turn
        self._log_marked: dict[int, GroupView] = {}  # to commit and apply
        self._apply_queue = ApplyQueue(self.clock, self.wake_soon)
        self._unsent: dict[int, GroupView] = {}  # to send entries
        self._unsynced: dict[int, GroupView] = {}  # to learn of the next sync

    def _begin_ticks(self, now: float) -> None:
        self.peers = Peers(self.timing)
        self.may_lead = self.peers.may_lead
        self._heartbeats = HeartbeatExchange(
            self.groups, self.clock, self.post, self.is_connected, self.leases, self.peers
        )
        self.is_starting = self.is_leaving = False
        self.handover = Handover(self, self.groups, self.peers)
        self._next_tick = now
        self._cancel_timer: Callable[[], None] | None = None
        self._timer_at = float("inf")
        self._stalled_at = float("inf")  # the next tick plus STALL_AFTER; unset before the first tick
        self._tick_postponed = False  # because a turn was late
        self._next_retention = now + RETENTION_EVERY

    # ---- groups --------------------------------------------------------------------------------------

    def known_groups(self) -> list[int]:
        """Returns the groups that have a replica here, whether open or not."""
        return self._replicas.known()

    def create_group(
        self,
        group: int,
        members: tuple[int, ...],
        machine: StateMachine,
        *,
        base: tuple[int, int] = (1, 0),
        about: bytes = b"",
    ) -> Group:
        """Creates this node's replica of a new group. Raises GroupIdUsedError if the id was used before.

        This writes the creation record. No message ever creates a replica.

        `base` is the position whose state `machine` has, or (1, 0) if it is empty. `about` is the owner's
        description, which is kept in the record.
        """
        return self._replicas.create(group, members, machine, base, about)

    def open_group(self, group: int, machine: StateMachine, *, committed: int = 0) -> Group:
        """Opens a replica after a restart, from its latest snapshot and its log.

        If the replica was created from another group's state and has no snapshot yet, `machine` must have
        that state; see `replay`. Raises SnapshotDamaged or CorruptImage if the needed snapshot cannot be
        read.

        `committed` is an index that is known to be committed in this log. Entries up to it are applied
        without an election, in the next turns or by `Group.catch_up`.
        """
        return self._replicas.open(group, machine, committed)

    def close_group(self, group: int) -> Group:
        """Stops a replica for a recovery. Its log and files stay until it is retired."""
        return self._replicas.close(group)

    def retire_group(self, group: int) -> None:
        """Ends this replica for ever. Later messages to it get `ReplicaRetired` as an answer. Idempotent."""
        self._replicas.retire(group)

    def retired(self, group: int) -> bool:
        """Returns whether a replica or copy with this id was retired here."""
        return self._replicas.is_retired(group)

    def creation_record(self, group: int) -> Created | None:
        """Returns the creation record of this node's replica, even if retired, or None if it had none."""
        state = self._wal.group_state(group)
        return None if state is None else state.created

    def replay(self, group: int, machine: StateMachine) -> bool:
        """Restores the state that a replica was copied from, if it has no snapshot of its own yet.

        `machine` gets the state that the replica was created from. The owner derives from it the machine for
        `open_group`. Returns False, without any effect, if the replica has a snapshot of its own.
        """
        return self._replicas.replay(group, machine)

    # ---- copies of other groups ----------------------------------------------------------------------

    def start_copy(
        self,
        group: int,
        source: int,
        machine: StateMachine,
        from_nodes: tuple[int, ...],
        bytes_per_s: int,
        *,
        state_position: Callable[[int, int], tuple[int, int]] | None = None,
        applied: Callable[[int, int], None] | None = None,
    ) -> Copy:
        """Starts to copy `source` from `from_nodes`, to create `group` from it; see copy_receiver.py.

        `state_position` is called with the position of a snapshot that is now in `machine`, and returns the
        position of the last entry that changed the state. A sealed source does not change any more, and the
        copy must be promoted at the seal's position.

        `applied` is called with (index, term) when a snapshot is durable and after each entry. It may call
        `promote_copy`, and so may `machine.apply`.
        """
        return self._copies.start(group, source, machine, from_nodes, bytes_per_s, state_position, applied)

    def drop_copy(self, group: int) -> None:
        """Permanently discards a group copy and its files, even an earlier process's. Idempotent."""
        self._copies.drop(group)

    def unfinished_copies(self) -> dict[int, int]:
        """Returns earlier processes' unfinished copies and their sources. Restart or drop each of them."""
        return self._copies.unfinished()

    def promote_copy(
        self,
        group: int,
        members: tuple[int, ...],
        machine: StateMachine | None = None,
        *,
        about: bytes = b"",
    ) -> Group:
        """Turns a copy into a replica at its current position.

        `machine` must have the state at that position, and defaults to the copy's machine. `about` is the
        owner's description, which is kept in the creation record.
        """
        return self._copies.promote(group, members, machine, about)

    # ---- data between the owners of nodes ------------------------------------------------------------

    def send_data(self, node: int, data: bytes, *, bulk: bool = False) -> bool:
        """Sends bytes, which may be lost, to another node's `on_data`. Returns False if not connected."""
        assert len(data) <= DATA_BYTES_MAX, f"{len(data)} bytes in one message"
        sent = self.post(node, NodePayload(data), 0, bulk=bulk)
        if sent and not self._in_turn:
            self.wake_soon()
        return sent

    def _handle_data(self, peer: int, data: bytes) -> None:
        try:
            self.on_data(peer, data)
        except Exception:
            logger.exception("data from node %d could not be handled", peer)

    # ---- GroupContext: what groups use ---------------------------------------------------------------

    def send(self, peer: int, group: int, term: int, body: MessageBody, lsn: int, bulk: bool) -> bool:
        return self.post(peer, RaftMessage(group, term, body), lsn, bulk=bulk)

    def flush(self) -> None:
        self._queue_collected()
        self._transport.flush()

    def _queue_collected(self) -> None:
        if self.rows.waiting:
            self.rows.send()
        if self.commits.told:
            self.commits.send()
        if self._replies:  # last, so that followers first get the entries that they name
            for peer, reply in self._replies:
                self._transport.send(peer, reply)
            self._replies.clear()

    def queued_bytes(self, peer: int) -> int:
        return self._transport.queued_bytes(peer)

    def mark(self, group: GroupView) -> None:
        self._marked[group.id] = group
        if not self._in_turn:  # otherwise this turn runs it, or requests another turn at its end
            self.wake_soon()

    def mark_log(self, group: GroupView) -> None:
        self._log_marked[group.id] = group
        if not self._in_turn:
            self.wake_soon()

    def apply_in_time(self, group: GroupView, apply: Callable[[], None]) -> None:
        self._apply_queue.run(group, apply)

    def mark_unsent(self, group: GroupView) -> None:
        self._unsent[group.id] = group
        if not self._in_turn:
            self.wake_soon()

    def await_sync(self, group: GroupView) -> None:
        self._unsynced[group.id] = group

    def reply_after_entries(self, peer: int, reply: ReadRoundReply) -> None:
        self._replies.append((peer, reply))
        if not self._in_turn:
            self.wake_soon()

    def entries_fit(self, size_bytes: int, *, is_vital: bool = False) -> bool:
        return not self.disk.refusal and self._wal.entries_fit(size_bytes, is_vital=is_vital)

    def wal_is_short(self) -> bool:
        return self._wal.is_short

    def is_durable(self, lsn: int) -> bool:
        return lsn <= self._wal.durable_lsn

    def disk_is_full(self) -> bool:
        return self.disk_capacity.is_full

    def disk_shortage(self) -> str:
        return (
            f"node {self.me} refuses writes: {self.disk_capacity.shortage}"
            if self.disk_capacity.is_full
            else ""
        )

    def call_at(self, when: float, act: Callable[[], None]) -> None:
        """Runs `act` in the first turn at or after `when` (monotonic seconds)."""
        heapq.heappush(self._timers, (when, next(self._order), act))
        if when < self._timer_at and not self._turn_soon and not self._in_turn:
            self._arm()

    def call_in_turn(self, act: Callable[[], None]) -> None:
        """Runs `act` at the start of the next turn. That costs less than a turn of a group."""
        self._events.append(act)
        if not self._in_turn:
            self.wake_soon()

    def call_later(self, delay: float, act: Callable[[], None]) -> None:
        self.call_at(self.clock.monotonic() + delay, act)

    def wake_soon(self) -> None:
        """Requests a turn in the next pass of the event loop."""
        if not self._turn_soon and not self._closed:
            self._turn_soon = True
            self._runner.soon(self._run_turn)

    def idle_periods(self, within: float) -> dict[int, IdlePeriod]:
        """Returns the sleeping groups whose state is proven to be less than `within` seconds old."""
        return self._heartbeats.idle_periods(within)

    def wall_offsets_ms(self) -> dict[int, float]:
        """Returns the wall clocks of this node and its connected peers, minus our `Clock.elapsed`."""
        walls = self._heartbeats.walls
        own_ms, is_connected = walls.own_offset_ms(), self._transport.is_connected
        offsets = {peer: ms for peer, ms in walls.peer_offsets_ms(own_ms).items() if is_connected(peer)}
        return {self.me: own_ms, **offsets}

    def believed_offsets_ms(self) -> dict[int, float]:
        """Returns the wall clock offsets by node, ignoring recent suspicious jumps (clock_jumps.py)."""
        offsets, is_connected = self._heartbeats.walls.believed_offsets_ms(), self._transport.is_connected
        own_ms = offsets.pop(OWN)
        return {self.me: own_ms} | {peer: ms for peer, ms in offsets.items() if is_connected(peer)}

    # ---- Receiver: what the transport reports --------------------------------------------------------

    def received(self, peer: int, message: PeerMessage) -> None:
        # Reads wait for a round and its reply. They need no turn, unless an earlier message waits for one.
        if not (self._inbox or self._in_turn or self._closed):
            if type(message) is ReadRound:
                reply = self._replicas.answer_round(peer, message)
                self._queue_collected()
                self._transport.send_round(peer, reply)
                return
            if type(message) is ReadRoundReply and not message.others:
                self.rounds.replied(peer, message)
                return
        self._inbox.append((peer, message))
        if not self._turn_soon:
            self.wake_soon()

    def connected(self, peer: int) -> None:
        self._inbox = deque(item for item in self._inbox if item[0] != peer)
        self._heartbeats.connected(peer)
        self.rounds.connections_changed()
        for group in list(self.groups.values()):  # callbacks may create or end replicas
            group.peer_connected(peer)
        self.wake_soon()

    def disconnected(self, peer: int, closed_by_peer: bool) -> None:
        # Messages that it sent before the end are valid. Messages that are held for it are dropped.
        self._outbox.disconnected(peer)
        self._events.append(lambda: self._peer_gone(peer, closed_by_peer))
        self.wake_soon()

    def _peer_gone(self, peer: int, closed_by_peer: bool) -> None:
        self._heartbeats.disconnected(peer)
        if self._transport.is_connected(peer):  # it has already reconnected
            closed_by_peer = False
            self._heartbeats.connected(peer)
        self._copies.disconnected(peer)
        self.rounds.connections_changed()
        for group in list(self.groups.values()):
            group.peer_disconnected(peer, closed_by_peer=closed_by_peer)

    # ---- read rounds between turns -------------------------------------------------------------------

    def _wake_rounds(self) -> None:
        if not (self._rounds_soon or self._turn_soon or self._in_turn or self._closed):
            self._rounds_soon = True
            self._runner.soon(self._start_rounds)

    def _start_rounds(self) -> None:
        """Sends the read rounds that are due, without running a whole turn unless a turn is due too."""
        self._rounds_soon = False
        if self._turn_soon or self._closed:
            return
        now = self.clock.monotonic()
        if now >= self._timer_at:
            self.turn()
            return
        if now >= self.rounds.due_at:
            for peer, request in self.rounds.requests(now).items():
                self._transport.send_round(peer, request)
        if self.rounds.due_at < self._timer_at and not self._turn_soon:
            self._arm()

    # ---- the turn ------------------------------------------------------------------------------------

    def _run_turn(self) -> None:
        self._turn_soon = False
        if not self._closed:
            self.turn()

    def turn(self) -> None:
        """Runs one pass: handles messages and timers, runs the groups, sends, and starts a WAL sync."""
        now = self.clock.monotonic()
        if now > self._stalled_at:  # reported once: this turn ticks or puts the tick off
            self.on_stall(now - self._next_tick)
        # A turn that leaves work sets no timer, so a stall within it shows only in the overdue tick.
        late = now - self._timer_at > LATE_AFTER or now - self._stalled_at > LATE_AFTER
        if self._timer_at <= now:
            self._timer_at = float("inf")  # the end of this turn sets the next timer
        self._in_turn = True
        try:
            self._run_parts(now, late=late)
        finally:
            self._in_turn = False  # also after a defect: the next turn must come
        if not self._turn_soon:
            self._arm()

    def _run_parts(self, now: float, *, late: bool) -> None:
        if late:
            for group in self.groups.values():
                group.loop_was_late(now)
            if not self._tick_postponed:  # once: a loop that is always late must send heartbeats too
                self._tick_postponed = True
                self._tick_at(max(self._next_tick, now + self.timing.heartbeat / 2))
        if self._inbox or self._events:
            self._drain()
        timers = self._timers
        while timers and timers[0][0] <= now:
            heapq.heappop(timers)[2]()
        if now >= self._next_tick:
            self._tick(now)
        self._apply_queue.begin_turn()
        if self._marked or self._log_marked or self._unsent:
            self._run_groups()
        self._copies.turn()
        self._send(now)

    def _send(self, now: float) -> None:
        """Ends the turn by sending the queued messages and starting a WAL sync."""
        if now >= self.rounds.due_at:
            for peer, request in self.rounds.requests(now).items():
                self._transport.send(peer, request)
        self.commits.run(now)
        self.flush()
        self._wal_sync.start(now)  # last, because its thread competes for the interpreter
        if self.committed.unwritten and self._wal_sync.is_idle:
            self.committed.save(self.files, syncs=False)

    def _drain(self) -> None:
        while self._inbox:
            peer, message = self._inbox.popleft()
            if type(message) is ReadRound:
                self._replies.append((peer, self._replicas.answer_round(peer, message)))
            elif type(message) is ReadRoundReply:
                self.rounds.replied(peer, message)
                if message.others:
                    self._handle_terms(peer, message.others)
            elif type(message) is Appends:
                self.rows.handle_appends(peer, message)
            elif type(message) is AppendsReply:
                self.rows.handle_reply(peer, message)
            elif isinstance(message, RaftMessage):
                self._handle_group_message(peer, message)
            else:
                self._handle_node_message(peer, message)
        while self._events:
            self._events.popleft()()

    def _handle_terms(self, peer: int, rows: list[int]) -> None:
        for number, term in zip(rows[::2], rows[1::2], strict=True):
            if number in self.groups:
                self.groups[number].handle_term(peer, term)

    def _handle_node_message(self, peer: int, message: NodeMessage) -> None:
        if isinstance(message, Commits):
            for number, term, commit_index in message.groups:
                if number in self.groups:
                    self.groups[number].handle_commit(peer, term, commit_index)
        elif isinstance(message, Heartbeats):
            self._heartbeats.handle_heartbeats(peer, message)
        elif isinstance(message, HeartbeatReplies):
            self._heartbeats.handle_replies(peer, message)
        elif isinstance(message, NodePayload):
            self._handle_data(peer, message.data)

    def _handle_group_message(self, peer: int, message: RaftMessage) -> None:
        group = self.groups.get(message.group)
        if isinstance(message.body, CopyMessage):
            self._copies.handle_message(peer, message, message.body)
        elif group is not None:  # no message ever creates a replica
            group.receive(peer, message)
        else:
            self._replicas.answer_retired(peer, message)

    def _run_groups(self) -> None:
        """Runs the marked groups. Entries are sent last, so that they carry the latest commit indexes."""
        marked, log_marked, self._marked, self._log_marked = self._marked, self._log_marked, {}, {}
        for group in marked.values():
            group.turn()
        for group in log_marked.values():
            group.advance()
        unsent, self._unsent = self._unsent, {}
        for group in unsent.values():
            group.replicate()

    def _tick(self, now: float) -> None:
        self.disk.tick(now, self.timing.heartbeat + min(now - self._next_tick, PAUSED_AFTER))
        self.peers.tick()
        self.handover.tick(now, is_disk_full=self.disk_capacity.is_full)
        self._tick_postponed = False
        self._tick_at(now + self.timing.heartbeat)
        self._heartbeats.wake_unheard(now - self.timing.timeout_min)
        for group in self._heartbeats.awake():
            group.tick(now)
        self.commits.patients.run_all()
        self.rows.send()  # first, so that spare followers have what the heartbeats commit
        self._heartbeats.send(now)
        if now >= self._next_retention:
            self._next_retention = now + RETENTION_EVERY
            self._retain_log()
            self.disk_capacity.measure()
            self.call_later(AGES_AFTER, self._record_ages)

    def _record_ages(self) -> None:
        for group in self.groups.values():
            group.record_age()
        self.committed.save(self.files)

    def _tick_at(self, when: float) -> None:
        self._next_tick = when
        self._stalled_at = when + STALL_AFTER

    def _arm(self) -> None:
        """Sets the timer to the next moment at which something is due."""
        notices, hedges = self.commits.notices, self.commits.hedges
        due = min(self._next_tick, self._wal_sync.mark_at, self.rounds.due_at, notices.due_at, hedges.due_at)
        if self._timers and self._timers[0][0] < due:
            due = self._timers[0][0]
        if self._marked or self._log_marked or self._unsent or self._events or not self.rounds.due_at:
            self.wake_soon()
            return
        # an early timer only costs an empty turn
        if due >= self._timer_at and self._cancel_timer is not None:
            return
        if self._cancel_timer is not None:
            self._cancel_timer()
        self._timer_at = due
        self._cancel_timer = self._runner.later(max(0.0, due - self.clock.monotonic()), self._timer_fired)

    def _timer_fired(self) -> None:
        self._cancel_timer = None
        if not (self._turn_soon or self._closed):
            self.turn()

    # ---- the WAL -------------------------------------------------------------------------------------

    def _synced(self, durable: int, seconds: float) -> None:
        """Handles a WAL sync up to the LSN `durable`, and sends the messages that waited for it."""
        self.on_sync(seconds)
        self._in_turn = True  # groups marked from here on belong to the turn below
        try:
            self._outbox.release(durable)
            self._transport.flush()  # before the turn, which may apply entries
            self._copies.synced(durable)
            # A marked group may have appended entries since its last turn.
            waiting, self._unsynced = self._unsynced | self._marked | self._unsent, {}
            for number, group in waiting.items():
                if group.synced(durable):
                    self._unsynced[number] = group
        finally:
            self._in_turn = False
        self.turn()

    def _fail(self, error: BaseException) -> None:
        self._closed = True
        self._fatal(error)

    def _retain_log(self) -> None:
        if self.disk.fault:  # its jobs would pile up
            return
        self._replicas.tidy()
        self._copies.sweep()
        if self._retention.run():
            self.call_later(RETENTION_PAUSE, self._retain_log)

    def close(self) -> None:
        """Stops all groups. The owner closes the WAL."""
        for group in list(self.groups.values()):
            group.stop("the node is shutting down")
        self._copies.close()
        self._closed = self._wal_sync.closed = True
        if self._cancel_timer is not None:
            self._cancel_timer()
            self._cancel_timer = None
