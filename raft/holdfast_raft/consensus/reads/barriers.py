"""Barriers of one group: the indexes from which its replicas may answer linearizable reads.

Reads get their index from the node's read rounds (read_index.py). This module decides whether they may join,
and answers the rounds of followers:

- A new leader gives no index until it has applied the first entry of its own term. Before that it may not
  know everything that earlier leaders have committed.
- If leader and follower are a majority and have the same term, the follower's row is the confirmation: both
  had that term after the follower's reads arrived. The row may be of any age, so it proves nothing for other
  reads. Otherwise the leader finds the index by a barrier of its own.
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from holdfast_raft.consensus.context import GroupContext, GroupView
from holdfast_raft.consensus.proposals import Done, answer
from holdfast_raft.consensus.reads.read_index import Member, ReadRounds, Waiter
from holdfast_raft.consensus.replication import Replication
from holdfast_raft.errors import NotLeader, RaftError, Stopped
from holdfast_raft.transport.messages import ReadRoundReply


class _Barrier(NamedTuple):
    """A callback and its deadline, which wait for a read round. Implements `Waiter`."""

    deadline: float
    done: Done


class Barriers:
    """Adds a replica's linearizable reads to read rounds, and answers its followers' rounds.

    `member` is truthy while reads are waiting.
    """

    def __init__(
        self, group: GroupView, node: GroupContext, rounds: ReadRounds, replication: Replication
    ) -> None:
        self.member = Member(group)
        self._group = group
        self._node = node
        self._rounds = rounds
        self._replication = replication
        self._is_pair_enough = len(group.members) // 2 < 2

    def join(self, waiter: Waiter) -> None:
        """Calls `waiter.done`, which must not raise, once a majority has newly confirmed the leader.

        The index is usually applied by then, but the waiter must check that.
        """
        group = self._group
        if group.stopped:
            waiter.done(Stopped(group.stopped))
        elif group.leadership is not None or (leader := group.leader) == self._node.me:
            self._rounds.join(self.member, waiter)
        elif leader is None or not self._node.is_connected(leader):
            waiter.done(NotLeader(None))
        elif self._node.disk.is_lagging:  # the entries up to the index may be long in coming
            waiter.done(NotLeader(leader))
        else:
            self._rounds.join(self.member, waiter)

    def barrier(self, deadline: float, done: Done) -> None:
        """Joins the next read round with a callback. A leader calls `done` after applying the index."""
        self._group.wake()
        self.join(_Barrier(deadline, partial(self._reached, deadline, done)))

    def _reached(self, deadline: float, done: Done, index: int | RaftError) -> None:
        if isinstance(index, RaftError) or not self._group.is_leader:
            answer(done, index)
        else:
            self._group.wait_applied(index, deadline, lambda error: done(index if error is None else error))

    def start_leading(self) -> None:
        """Fails the reads in flight once this replica is elected, as the old leader may never reply.

        The other waiting reads are held until the replica serves.
        """
        self._rounds.fail_attempt(self.member, NotLeader(None))

    def start_serving(self) -> None:
        """Schedules the held reads once the leader has applied the first entry of its term."""
        if self.member.waiting:
            self._rounds.schedule(self.member)

    def fail_all(self, error: RaftError) -> None:
        """Fails all waiting reads after a leader change or a stop, so that their callers retry."""
        self._rounds.fail_all(self.member, error)

    def index_for(self, follower: int, term: int, nonce: int) -> int | None:
        """Returns the read index for a follower's round, or 0 if this replica does not lead.

        Returns None if the index will follow in a later reply. `term` is the follower's term after its reads
        had arrived.
        """
        group = self._group
        engine = group.engine
        if group.leadership is None or not engine.is_leader or follower not in self.member.others:
            return 0
        if group.is_leader and term == engine.term and self._is_pair_enough:
            progress = group.leadership.followers[follower]
            if progress.commit_sent < engine.commit_index or progress.next <= engine.commit_index:
                self._replication.send_commit(follower)
            return engine.commit_index
        deadline = self._node.clock.monotonic() + self._node.timing.timeout_max
        self.barrier(deadline, partial(self._reply_late, follower, nonce))
        return None

    def _reply_late(self, follower: int, nonce: int, outcome: int | RaftError) -> None:
        index = 0 if isinstance(outcome, RaftError) else outcome
        if index:  # otherwise the replica may have stopped
            self._replication.send_commit(follower)
        self._node.reply_after_entries(
            follower, ReadRoundReply(nonce, [], [], [self._group.id, self._group.term, index])
        )
