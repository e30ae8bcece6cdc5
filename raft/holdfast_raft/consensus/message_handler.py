"""Handles the messages that a replica receives from the other members.

The term rule comes first (D5): a message of an old term has no effect. If it was a request, the sender
receives the current term and steps down. A message of a later term ends the current one here. Pre-votes,
payloads and requests to hurry do not depend on the term.

`Group` handles what follows from a message: it is marked for a turn, and adapts to a new role, term or
leader. The steady state changes none of these. Its entries and their replies arrive as rows
(node/entry_rows.py), which request only the work that they cause.
"""

from __future__ import annotations

import logging

from holdfast_raft.consensus.candidacy import Candidacy
from holdfast_raft.consensus.context import GroupContext, GroupView
from holdfast_raft.consensus.guard import Broken
from holdfast_raft.consensus.leader_transfer import LeaderTransfer
from holdfast_raft.consensus.progress import Phase
from holdfast_raft.consensus.reads.staleness import Contact, LeaderContact
from holdfast_raft.consensus.replication import Replication
from holdfast_raft.transport.messages import (
    Append,
    AppendReply,
    GroupPayload,
    Heartbeat,
    Hurry,
    MatchNotice,
    MessageBody,
    PreVote,
    PreVoteReply,
    RaftMessage,
    ReplicaCreated,
    ReplicaRetired,
    SnapshotChunk,
    SnapshotReply,
    TermNotice,
    TimeoutNow,
    Vote,
    VoteReply,
)

logger = logging.getLogger(__name__)

APPLY_TOGETHER = 8
"""How many singly received entries a patient follower applies at once. A tick applies the rest."""
_REPLICATE = Phase.REPLICATE


class MessageHandler:
    def __init__(
        self,
        group: GroupView,
        node: GroupContext,
        candidacy: Candidacy,
        replication: Replication,
        contact: LeaderContact,
        transfer: LeaderTransfer,
    ) -> None:
        self._group = group
        self._node = node
        self._engine = group.engine
        self._others = frozenset(group.others())
        self._candidacy = candidacy
        self._election = candidacy.election
        self._replication = replication
        self._contact = contact
        self._transfer = transfer

    def receive(self, sender: int, message: RaftMessage) -> None:
        """Handles a message addressed to this group."""
        group = self._group
        if group.stopped or sender not in self._others:
            return
        if group.asleep is not None:
            group.wake()
        _, term, body = message
        if type(body) is Hurry:
            self._replication.hurry(sender)
        else:
            self._dispatch(sender, term, body)

    def _dispatch(self, sender: int, term: int, body: MessageBody) -> None:
        group = self._group
        self._node.mark(group)
        if isinstance(body, PreVote):
            self._candidacy.handle_pre_vote(sender, body)
        elif isinstance(body, PreVoteReply):
            self._candidacy.handle_pre_vote_reply(sender, term, body)
        elif isinstance(body, GroupPayload):
            group.machine.received(sender, body.data)
        elif isinstance(body, ReplicaRetired | ReplicaCreated):
            self._handle_replica_notice(sender, body)
        elif term < group.term:  # D5: a reply counts only in the term in which it was sent
            if isinstance(body, Append | Vote | SnapshotChunk | TimeoutNow):
                group.send(sender, TermNotice(), group.journal.hard_state_lsn)
        else:
            self._handle_current(sender, term, body)
        group.update_role()

    # ---- rows: each returns False, without any effect, for one that is not its case ------------------

    def handle_row(
        self, sender: int, term: int, index: int, prev_term: int, commit_index: int, commands: list[bytes],
        now: float,
    ) -> bool:  # fmt: skip
        """Appends entries that continue the log. The caller confirms them once they are durable."""
        group, engine = self._group, self._engine
        if group.asleep is not None:
            group.wake()
        if group.stopped or not engine.append_next(sender, term, index, prev_term, commit_index, commands):
            return False
        self._election.heard_leader(now)
        behind = engine.commit_index - engine.applied_index
        group.on_entries_appended(
            is_due=now < group.eager_until or commit_index > index or behind >= APPLY_TOGETHER
        )
        return True

    def handle_row_reply(self, sender: int, term: int, index: int, is_patient: int, now: float) -> bool:
        """Records that a follower has made the entries up to `index` durable."""
        group = self._group
        leadership = group.leadership
        if leadership is None or term != leadership.term or sender not in self._others:
            return False
        follower = leadership.followers[sender]
        if follower.phase is not _REPLICATE or group.asleep is not None:
            return False
        follower.heard_at, follower.is_patient = now, bool(is_patient) and now >= follower.hurried_until
        follower.confirmed(index)
        if index > self._engine.commit_index or self._transfer.under_way:
            self._node.mark_log(group)
        if follower.next <= group.journal.last_index:
            self._node.mark_unsent(group)
        return True

    # ---- the general path ----------------------------------------------------------------------------

    def _handle_replica_notice(self, sender: int, body: ReplicaRetired | ReplicaCreated) -> None:
        """Handles the notice that a member's replica was retired or created."""
        if isinstance(body, ReplicaRetired):
            logger.warning("group %d is retired on node %d", self._group.id, sender)
        elif self._group.leadership is not None:
            self._replication.reconnected(sender)  # nothing sent before its creation was received
        else:
            self._candidacy.handle_new_replica(sender)

    def _handle_current(self, sender: int, term: int, body: MessageBody) -> None:
        """Handles a message of the current term or a later one."""
        if isinstance(body, Vote):
            self._candidacy.handle_vote_request(sender, term, body)
        elif isinstance(body, Append):
            self._handle_append(sender, term, body)
        elif isinstance(body, SnapshotChunk):
            self._follow(sender, term)
            self._replication.handle_chunk(sender, body)
        elif term > self._group.term:
            self._engine.step_down(term)  # a reply from a later term
        else:
            self._handle_reply(sender, term, body)

    def _handle_reply(self, sender: int, term: int, body: MessageBody) -> None:
        """Handles a reply, or a leader's request, of exactly the current term."""
        group = self._group
        if isinstance(body, AppendReply):
            self._handle_append_reply(sender, body)
        elif isinstance(body, VoteReply):
            if body.granted:
                self._engine.handle_vote(sender, term)
        elif isinstance(body, TimeoutNow):
            node = self._node
            if sender == group.leader and not (node.disk.is_lagging or node.is_starting or node.is_leaving):
                self._candidacy.campaign(transfer=True)
        elif isinstance(body, MatchNotice):
            self._handle_match_notice(body.index)
        elif isinstance(body, SnapshotReply) and group.leadership is not None:
            group.leadership.heard(sender, self._node.clock.monotonic())
            self._replication.handle_snapshot_reply(sender, body)

    def _handle_append(self, sender: int, term: int, append: Append) -> None:
        group = self._group
        size = sum(len(entry[1]) + 64 for entry in append.entries)
        if size and not self._node.entries_fit(size, is_vital=group.is_vital):
            self._follow(sender, term)
            return  # no reply: the leader retries slowly, and the rest of the disk stays free for votes
        reply = self._engine.handle_append(sender, term, append)
        self._election.heard_leader(self._node.clock.monotonic())
        if isinstance(reply, Broken):
            group.stop(
                f"{reply.why}. So other replicas have lost entries, for example by starting from older copies"
                " of their data directories. Do not reset this node: it may be the only one with those"
                " writes. See docs/operations/maintenance.md#an-older-copy-of-a-whole-directory"
            )
            return
        group.send(sender, reply, group.journal.appended_lsn if reply.matched else 0)

    def _handle_append_reply(self, sender: int, reply: AppendReply) -> None:
        leadership = self._group.leadership
        if leadership is None:
            return
        leadership.heard(sender, self._node.clock.monotonic())
        follower = leadership.followers[sender]
        if follower.has_lost(reply):
            self._group.send(sender, MatchNotice(follower.match))
        follower.replied(reply)

    def _handle_match_notice(self, index: int) -> None:
        """Stops the replica if its log ends before `index`, which the leader says it had confirmed."""
        last = self._group.journal.last_index
        if last < index:
            self._group.stop(
                f"this replica has confirmed entries up to {index}, but its log ends at {last}. Either its"
                " data directory is an older copy, or another process has used a copy of it, or the disk lost"
                " synced writes. If the newer directory still exists, start the node with that one. If not,"
                " run `holdfast node reset`: it sets this directory aside, and the node can join again as a"
                " new one. The other replicas have the entries"
            )

    def _follow(self, leader: int, term: int) -> None:
        self._engine.become_follower(leader, term)
        self._election.heard_leader(self._node.clock.monotonic())

    # ---- a group's part of messages between nodes ----------------------------------------------------

    def handle_heartbeat(
        self, sender: int, beat: Heartbeat, echoed_at: float | None, now: float
    ) -> int | None:
        """Handles a leader's heartbeat. Returns None if accepted, or else the term to reply with (D17).

        `echoed_at` is when this node sent the reply that the heartbeat echoes.
        """
        group, engine = self._group, self._engine
        if group.stopped or sender not in self._others:
            return 0
        if group.asleep is not None:  # the sender is not the leader that it follows
            group.wake()
        if beat.term == engine.term and sender == engine.leader:  # the common case
            self._election.heard_leader(now)
        elif beat.term < engine.term:
            return engine.term
        else:
            self._follow(sender, beat.term)
            group.update_role()
        if beat.commit_index > engine.applied_index:
            self.handle_commit(sender, beat.term, beat.commit_index)
        if echoed_at is not None:
            self._contact.heard(Contact(echoed_at, beat.quorum_age_ms / 1000, beat.commit_index))
        return None

    def handle_commit(self, sender: int, term: int, commit_index: int) -> None:
        """Advances the commit index if the sender is the leader that this replica follows."""
        engine = self._engine
        if term == engine.term and sender == engine.leader and not self._group.stopped:
            engine.advance_commit(commit_index)
            if engine.commit_index > engine.applied_index:
                self._node.mark_log(self._group)

    def handle_term(self, sender: int, term: int) -> None:
        """Steps down if a member refused a heartbeat or a barrier with a later term."""
        if sender in self._others and term > self._group.term and not self._group.stopped:
            self._engine.step_down(term)
            self._group.update_role()
