"""Barriers of one group: the points from which its replicas may answer linearizable reads.

- On the leader a barrier joins the node's next round (read_index.py). The round ends when a majority has
  confirmed the leadership. The barrier's index is the commit index at the start of that round.
- A new leader holds barriers until it has applied the first entry of its own term. Before that it may not
  know everything that earlier leaders have committed.
- A follower asks the leader for an index. One whose disk lags sends the caller to the leader instead.
- If the two are a majority and have the same term, the request is the confirmation: both had that term after
  the follower's reads arrived. It may be of any age, so it proves nothing for other reads. Otherwise the
  leader finds the index by a barrier of its own.

A read is linearizable on a replica that has applied the barrier's index. Every `done` is called exactly once.
"""

from __future__ import annotations

from holdfast_raft.consensus.context import GroupContext, GroupView
from holdfast_raft.consensus.proposals import answer
from holdfast_raft.consensus.reads.index_requests import IndexRequests, Waiting
from holdfast_raft.consensus.reads.read_index import BarrierRounds, Done
from holdfast_raft.consensus.replication import Replication
from holdfast_raft.errors import NotLeader, RaftError, Stopped
from holdfast_raft.transport.messages import IndexReply, IndexRequest


class Barriers:
    """See the module docstring. Implements read_index.RoundMember."""

    def __init__(
        self, group: GroupView, node: GroupContext, rounds: BarrierRounds, replication: Replication
    ) -> None:
        self.id = group.id
        self.others = group.others
        self.requests = IndexRequests()
        self._group = group
        self._node = node
        self._rounds = rounds
        self._replication = replication
        self._is_pair_enough = len(group.members) // 2 < 2

    def barrier(self, deadline: float, done: Done) -> None:
        """Calls done(index) once the leadership is confirmed by a majority after this call.

        On the leader `index` is applied by then; on a follower the caller waits until it is.
        """
        group = self._group
        if group.asleep is not None:
            group.wake()
        if group.stopped:
            answer(done, Stopped(group.stopped))
        elif group.is_leader and group.engine.is_leader:  # the engine is the first to know of a new leader
            self._rounds.join(self, deadline, lambda point: self._confirmed(point, deadline, done))
            self._node.need_turn()
        elif group.leader == self._node.me:  # it was elected and does not serve yet
            self.requests.hold(Waiting(deadline, done))
            self._node.mark(group)
        elif self._node.disk.is_lagging:  # the entries up to the index may be long in coming
            answer(done, NotLeader(group.leader))
        else:
            self._ask_leader(deadline, done)

    def _confirmed(self, point: int | RaftError, deadline: float, done: Done) -> None:
        if isinstance(point, RaftError) or self._group.engine.applied_index >= point:
            answer(done, point)
        else:
            self._group.wait_applied(point, deadline, lambda error: done(point if error is None else error))

    def _ask_leader(self, deadline: float, done: Done) -> None:
        leader = self._group.leader
        request = self._node.next_request()
        if leader is not None and self._group.send(leader, IndexRequest(request)):
            self.requests.ask(request, Waiting(deadline, done))
            self._node.need_turn()
        else:
            answer(done, NotLeader(None))

    def start_serving(self) -> None:
        """The leader has applied the first entry of its term: held barriers join the next round."""
        for waiting in self.requests.release():
            self.barrier(waiting.deadline, waiting.done)

    def fail_all(self, error: RaftError) -> None:
        """The leader changed or the replica stopped: the callers must ask again."""
        self._rounds.drop(self.id, error)
        self.requests.fail_all(error)

    # ---- messages between follower and leader --------------------------------------------------------

    def take_request(self, sender: int, term: int, asked: IndexRequest) -> None:
        """A follower asks for an index. term: its own, after the reads had arrived for which it asks."""
        group = self._group
        if not asked.request:
            self._replication.hurry(sender)
            return

        def reply(point: int | RaftError) -> None:
            if isinstance(point, RaftError):
                self._group.send(sender, IndexReply(asked.request, False, 0))
            else:
                self._replication.send_commit(sender)  # the follower must reach that index
                self._group.send(sender, IndexReply(asked.request, True, point))

        if group.is_leader and group.engine.is_leader and term == group.engine.term and self._is_pair_enough:
            reply(group.engine.commit_index)
        elif group.engine.is_leader:
            self.barrier(self._node.clock.monotonic() + self._node.timing.timeout_max, reply)
        else:
            reply(NotLeader(None))

    def take_reply(self, reply: IndexReply) -> None:
        """The leader's answer to this replica's request."""
        self.requests.answered(reply.request, reply.index if reply.ok else NotLeader(self._group.leader))

    # ---- read_index.RoundMember ----------------------------------------------------------------------

    def barrier_point(self) -> tuple[int, int] | RaftError:
        group = self._group
        if group.stopped:
            return Stopped(group.stopped)
        if group.leadership is None or not group.is_leader:
            return NotLeader(group.leader)
        return group.engine.term, group.engine.commit_index

    def confirmed(self, sent_at: float) -> None:
        if self._group.asleep is not None:
            self._group.wake()
        if self._group.leadership is not None:
            self._group.leadership.round_confirmed(sent_at)
