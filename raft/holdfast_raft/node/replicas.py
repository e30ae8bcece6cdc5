"""The replicas of one node: how they are created, opened after a restart, and retired.

At a restart `open` restores the latest snapshot into the state machine and takes the log from the WAL. The
log continues the snapshot if it contains the snapshot's position; otherwise it starts there (D4).

Invariants:
- A replica exists only by its creation record, and sends no message before that record is durable.
- A group id is used once on a node: after a replica or copy with that id no other is created.
- The files of a retired group are removed after its tombstone is durable. Members that still send messages to
  it are answered with `ReplicaRetired`.

The owner decides when replicas are created and retired. Source:
docs/internals/replication.md#replicas-and-connections, docs/internals/placement.md#splits-merges-and-moves.
"""

from __future__ import annotations

import logging
from collections import ChainMap
from collections.abc import Callable, Iterator

from holdfast_raft.consensus.context import GroupContext
from holdfast_raft.consensus.engine import REGULAR
from holdfast_raft.consensus.group import Group
from holdfast_raft.consensus.log import Journal
from holdfast_raft.consensus.own_snapshots import is_from_source
from holdfast_raft.consensus.reads.read_index import ReadRounds
from holdfast_raft.snapshots.files import SnapshotInfo
from holdfast_raft.state_machine import Builder, StateMachine
from holdfast_raft.transport.messages import (
    RaftMessage,
    ReadRound,
    ReadRoundReply,
    ReplicaCreated,
    ReplicaRetired,
)
from holdfast_raft.wal.wal import Created, RecoveredGroup, Wal

logger = logging.getLogger(__name__)

ANSWER_EVERY = 1.0
"""Seconds between two `ReplicaRetired` to one peer about one group."""


class GroupIdUsedError(ValueError):
    """The group id was already used on this node, and cannot be reused."""


class Replicas:
    """Creates, opens and retires the replicas of one node.

    Attributes:
        groups: The open replicas, by group id.
        all: The open and the closed replicas, by group id.
    """

    def __init__(self, node: GroupContext, wal: Wal, rounds: ReadRounds) -> None:
        self.groups: dict[int, Group] = {}
        self._closed: dict[int, Group] = {}
        self.all = ChainMap(self.groups, self._closed)
        self._node = node
        self._wal = wal
        self._rounds = rounds
        self._tombstone_lsns: dict[int, int] = {}  # of retired groups, until the tombstone is durable
        self._answered: dict[tuple[int, int], float] = {}  # (peer, group) -> when
        self._replayed: set[int] = set()  # groups whose machine has the state at the base already
        self._read: dict[str, Builder] = {}  # by path: snapshots that were read before `open`
        self._is_tidy = False
        self._drop_retired_commit_indexes()

    # ---- creating ------------------------------------------------------------------------------------

    def known(self) -> list[int]:
        """Returns the groups that have a replica here, whether open or not."""
        return sorted(group for group, state in self._wal.groups() if state.is_replica)

    def create(
        self,
        group: int,
        members: tuple[int, ...],
        machine: StateMachine,
        base: tuple[int, int],
        about: bytes,
    ) -> Group:
        self.check_unused(group)
        created = Created(group, members, *base, snapshot_crc=0, about=about)
        lsn = self._wal.create_group(created)
        journal = Journal(
            self._wal, RecoveredGroup(group, created, created.first_term, created.first_vote, base)
        )
        return self.begin(created, journal, machine, lsn)

    def check_unused(self, group: int) -> None:
        """Raises GroupIdUsedError if the id was ever used here."""
        if self._wal.group_state(group) is not None:
            raise GroupIdUsedError(f"the id of group {group} was used before on this node")

    def begin(self, created: Created, journal: Journal, machine: StateMachine, lsn: int) -> Group:
        """Opens a replica whose creation record is `lsn`. `machine` has the state at its base."""
        journal.hard_state_lsn = journal.appended_lsn = lsn  # no message leaves before the record is durable
        opened = self._add(created, journal, machine, created.base_index)
        opened.record_when_durable(lsn)
        if created.inherits_state:  # members that were created earlier wait for this one
            for peer in opened.others():
                self._node.send(peer, opened.id, opened.term, ReplicaCreated(), lsn, False)
            if created.first_vote == self._node.me:
                opened.lead_when_durable(lsn)
        return opened

    def stop_if_shortened(self, new: Group) -> None:
        """Stops a replica that was just created, if an earlier process had more of its log.

        The WAL has then lost the first creation record and all that followed. The next start is refused.
        """
        committed, snapshot = self._node.committed.get(new.id), self._node.store.latest(new.id)
        if committed is not None and committed.index > max(
            new.created.base_index, snapshot.index if snapshot else 0
        ):
            new.stop(
                f"the WAL has lost synced entries: it once held entry {committed.index} of"
                " this group, which is"
                f" now created again at {new.created.base_index}. Restart the node: it will explain how to"
                " recover"
            )

    def _add(self, created: Created, journal: Journal, machine: StateMachine, applied_index: int) -> Group:
        node = self._node
        opened = Group(created, journal, machine, node, self._rounds, applied_index)
        self.groups[opened.id] = opened
        node.mark(opened)
        return opened

    # ---- opening -------------------------------------------------------------------------------------

    def read_snapshot(self, group: int, builder: Builder) -> Iterator[None]:
        """Reads the group's latest snapshot into `builder`, one chunk in each step.

        `open` and `replay` then use the builder. So a node that starts with large states can do other work
        between the steps. Raises SnapshotDamaged, CorruptImage.
        """
        info = self._node.store.latest(group)
        if info is not None:
            for _ in self._feed(info, builder):
                yield
            self._read[info.path] = builder

    def open(self, group: int, machine: StateMachine, committed: int) -> Group:
        recovered = self._wal.recovered[group]
        created = recovered.created
        assert created is not None, f"group {group} has no creation record"
        assert group not in self.groups, f"group {group} is open"
        assert not self.is_retired(group), f"group {group} is retired"
        info = self._node.store.latest(group)
        applied_index, base_lsn = recovered.base[0], 0
        is_replayed = group in self._replayed
        if is_replayed:
            self._replayed.discard(group)
            applied_index = created.base_index
        elif info is not None:
            self._restore(info, machine)
            base_lsn = self._align(recovered, info.index, info.term)
            applied_index = info.index
        else:
            assert applied_index == created.base_index, "intact_log.py refuses a log without its snapshot"
        journal = Journal(self._wal, recovered)
        journal.appended_lsn = base_lsn  # the older snapshot stays until that record is durable
        recovered.entries = []  # the journal has them; a second list would keep trimmed entries in memory
        opened = self._add(created, journal, machine, applied_index)
        # A replica is created only from committed state, so the log is committed up to its base.
        opened.recover(max(committed, created.base_index))
        if not is_replayed and applied_index == journal.base_index and self._node.store.has_older(group):
            opened.snapshots.remove_older(base_lsn)  # left by a crash; disk_space.py does not count them
        return opened

    def replay(self, group: int, machine: StateMachine) -> bool:
        recovered = self._wal.recovered[group]
        created, info = recovered.created, self._node.store.latest(group)
        assert created is not None, f"group {group} has no creation record"
        if info is None or not is_from_source(info, created):
            return False
        self._restore(info, machine)
        self._align(recovered, info.index, info.term)
        for command, index, term in recovered.entries:
            if index > created.base_index:
                break
            if command[:1] == REGULAR:
                machine.apply(index, term, command[1:], None)
        self._replayed.add(group)
        return True

    def _restore(self, info: SnapshotInfo, machine: StateMachine) -> None:
        builder = self._read.pop(info.path, None)
        if builder is None:
            builder = machine.builder()
            for _ in self._feed(info, builder):
                pass
        machine.install(builder)

    def _feed(self, info: SnapshotInfo, builder: Builder) -> Iterator[None]:
        reader = self._node.store.open(info)
        try:
            for chunk in reader.chunks():
                builder.feed(chunk)
                yield
        finally:
            reader.close()
        builder.finish()

    def _align(self, recovered: RecoveredGroup, index: int, term: int) -> int:
        """Rebases the log on a snapshot, keeping later entries only if it contains that position (D4).

        Returns the LSN of the BASE record, or 0 if the log already starts there.
        """
        base_index, _ = recovered.base
        assert index >= base_index, "intact_log.py refuses a log without its snapshot"
        if index == base_index:
            return 0
        held = {entry[1]: entry[2] for entry in recovered.entries}
        keeps = held.get(index) == term
        lsn = self._wal.set_base(recovered.group, index, term, keep_suffix=keeps)
        recovered.entries = [entry for entry in recovered.entries if entry[1] > index] if keeps else []
        recovered.base = (index, term)
        return lsn

    # ---- barrier rounds ------------------------------------------------------------------------------

    def answer_round(self, peer: int, request: ReadRound) -> ReadRoundReply:
        """Returns the reply to a peer's read round. A group whose term is not yet durable replies later."""
        nonce, led, followed = request
        reply = ReadRoundReply(nonce, [], [], [])
        rows, durable_lsn = iter(led), self._wal.durable_lsn
        for number, term in zip(rows, rows, strict=True):
            group = self.groups.get(number)
            if group is None or group.stopped or peer not in group.members or group.engine.term != term:
                reply.others.extend((number, 0 if group is None else group.term))
            elif (lsn := group.journal.hard_state_lsn) <= durable_lsn:
                reply.confirmed.append(number)
            else:
                self._node.post(peer, ReadRoundReply(nonce, [number], [], []), lsn)
        rows = iter(followed)
        for number, term in zip(rows, rows, strict=True):
            group = self.groups.get(number)
            if group is None:
                reply.indexes.extend((number, 0, 0))
            elif (index := group.index_for(peer, term, nonce)) is not None:
                reply.indexes.extend((number, group.engine.term, index))
        return reply

    # ---- retiring ------------------------------------------------------------------------------------

    def is_retired(self, group: int) -> bool:
        state = self._wal.group_state(group)
        return state is not None and state.retired

    def close(self, group: int) -> Group:
        """Stops an open replica, and keeps its log."""
        closed = self._closed[group] = self.groups.pop(group)
        closed.stop("it is being recovered")
        return closed

    def retire(self, group: int) -> None:
        """Ends the replica for ever. Idempotent. Raises ValueError if it was never here."""
        if self.is_retired(group):
            return
        lsn = self._tombstone_lsns[group] = self._wal.retire(group)
        recovered = self._wal.recovered.get(group)
        if recovered is not None:
            recovered.entries = []
        self._closed.pop(group, None)
        opened = self.groups.pop(group, None)
        if opened is not None:
            opened.stop("retired")
            # The group is in cycles, so only a full garbage collection would free its log.
            self._node.when_durable(lsn, lambda: opened.journal.forget_below(opened.journal.last_index))
        self._node.when_durable(lsn, lambda: self._release(group))
        self._node.wake_soon()

    def _release(self, group: int) -> None:
        """Frees all that is kept for a retired group, now that its tombstone is durable."""
        del self._tombstone_lsns[group]
        recent = self._node.clock.monotonic() - ANSWER_EVERY
        self._answered = {key: when for key, when in self._answered.items() if when > recent}
        self._drop_retired_commit_indexes()
        self._remove_files(group)

    def _drop_retired_commit_indexes(self) -> None:
        """Drops the stored commit indexes of retired groups.

        The indexes of unknown groups stay, for `stop_if_shortened`.
        """
        committed = self._node.committed
        living = {group for group in committed.entries() if not self.is_retired(group)}
        committed.keep_only(living | self._tombstone_lsns.keys())

    def answer_retired(self, peer: int, message: RaftMessage) -> None:
        """Replies `ReplicaRetired` to a message for a retired group, at most once per ANSWER_EVERY."""
        if isinstance(message.body, ReplicaRetired) or not self.is_retired(message.group):
            return
        now = self._node.clock.monotonic()
        key = (peer, message.group)
        if now < self._answered.get(key, float("-inf")) + ANSWER_EVERY:
            return
        self._answered[key] = now
        lsn = self._tombstone_lsns.get(message.group, 0)
        self._node.send(peer, message.group, 0, ReplicaRetired(), lsn, False)

    def tidy(self) -> None:
        """Removes the files of retired groups that an earlier process left behind. It runs only once."""
        if not self._is_tidy:
            self._is_tidy = True
            for group in self._node.store.groups():
                if self.is_retired(group) and group not in self._tombstone_lsns:
                    self._remove_files(group)

    def _remove_files(self, group: int) -> None:
        # This runs after all of the replica's earlier jobs on the file thread.
        self._node.files(lambda: self._node.store.remove_group(group), _logged(group))


def _logged(group: int) -> Callable[[BaseException | None], None]:
    def ended(error: BaseException | None) -> None:
        if error is not None:
            logger.error("group %d: snapshots of the ended replica could not be removed: %s", group, error)

    return ended
