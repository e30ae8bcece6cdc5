"""Read rounds: the proof that a replica may serve a linearizable read (ReadIndex, Raft thesis 6.4).

A round belongs to a peer. It is one message with a row for each group that has waiting reads: a group that
is led here asks the peer to confirm its term, and one that the peer leads asks for its commit index. One
round is in flight for each peer. Reads that arrive meanwhile wait for the next, and that is all the batching.

A group takes part with one attempt at a time, and leaves the round by itself: one that gets no answer holds
up no other. A leader asks as few peers as make a majority, and the others only when these are silent.

Rules (docs/internals/replication.md#reads; etcd issues 20418 and 21399 show what happens without them):
- The reads of an attempt, its term and a leader's index are fixed when the attempt starts.
- Nonces only grow. A reply counts for an attempt only if its round was sent at or after that start.
- A peer counts once for a group.

barriers.py has the other side, which answers rounds. The driver carries the messages and does all I/O.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Final, Protocol

from holdfast_raft.errors import DeadlinePassed, NotLeader, RaftError
from holdfast_raft.transport.messages import ReadRound, ReadRoundReply

LATE_AFTER: Final = 0.01
"""Seconds without a reply after which a peer counts as silent."""
_NEVER: Final = float("inf")


class Waiter(Protocol):
    """Reads of one group that wait for a round, with a deadline in monotonic seconds."""

    @property
    def deadline(self) -> float: ...

    def done(self, outcome: int | RaftError, /) -> None:
        """Receives, exactly once, an error or the index from which the reads are linearizable."""


class Position(Protocol):
    """The term, role and log indexes that a read round needs from a replica's consensus engine."""

    term: int
    is_leader: bool
    commit_index: int
    applied_index: int


class Replica(Protocol):
    """The interface that a read round needs from a local replica.

    `is_leader` implies that the replica has applied an entry of its own term.
    """

    id: int
    is_leader: bool

    @property
    def engine(self) -> Position: ...
    @property
    def leader(self) -> int | None: ...
    def others(self) -> tuple[int, ...]: ...
    def advance(self) -> None: ...
    def round_confirmed(self, sent_at: float) -> None: ...


class _Peer:
    """The state of the read rounds with one other node.

    Attributes:
        queue: The groups that wait for the peer's next round.
        nonce, late_at: The nonce and deadline of the round in flight. `late_at` is infinite if there is none.
        is_silent: Whether a round was late, and no reply has come since.
        rank: Peers with a lower rank are asked first.
    """

    __slots__ = ("is_silent", "late_at", "nonce", "queue", "rank")

    def __init__(self) -> None:
        self.queue: list[Member] = []
        self.nonce = 0
        self.late_at = _NEVER
        self.is_silent = False
        self.rank = 0


class Member:
    """One group's waiting linearizable reads, and the state of its current read round attempt.

    Attributes:
        waiting: The reads for the group's next attempt.
        peer: The peer in whose queue the group is, or 0.
        in_flight: The reads of the running attempt. It is empty if there is no attempt.
        since: The nonce of the attempt's first round.
        leader: The node that the attempt asks for an index, or 0 if this replica leads and `index` is its own
            commit index.
        has_asked_all: Whether the attempt holds no peer in reserve.
        attempts: The number of attempts that have started in this process.
    """

    __slots__ = (
        "attempts",
        "group",
        "has_asked_all",
        "in_flight",
        "index",
        "leader",
        "needed",
        "others",
        "peer",
        "requested_at",
        "since",
        "started_at",
        "term",
        "voters",
        "waiting",
    )  # fmt: skip

    def __init__(self, group: Replica) -> None:
        self.group = group
        self.others = group.others()
        self.needed = (len(self.others) + 1) // 2  # besides this node
        self.waiting: list[Waiter] = []
        self.in_flight: list[Waiter] = []
        self.voters: tuple[int, ...] = ()
        self.peer = self.leader = 0
        self.since = self.term = self.index = 0
        self.started_at = self.requested_at = 0.0
        self.has_asked_all = False
        self.attempts = 0

    def __bool__(self) -> bool:
        return bool(self.waiting or self.in_flight)


class ReadRounds:
    """Schedules and tracks a node's read rounds, which confirm leadership for linearizable reads.

    Attributes:
        due_at: The time at which `requests` must next be called.
    """

    def __init__(
        self,
        me: int,
        nonce: int,
        is_connected: Callable[[int], bool],
        wake: Callable[[], None],
        retry_s: float,
    ) -> None:
        """Creates the scheduler of a node's read rounds, with no reads waiting.

        Args:
            me: This node's id.
            nonce: A random number for each start of the process, so that replies to an earlier process match
                nothing.
            is_connected: Returns whether a peer is connected.
            wake: Called when `due_at` has moved closer.
            retry_s: How long an attempt waits for a proof before it asks again.
        """
        self.due_at = _NEVER
        self._me = me
        self._nonce = nonce
        self._is_connected = is_connected
        self._wake = wake
        self._retry_s = retry_s
        self._peers: defaultdict[int, _Peer] = defaultdict(_Peer)
        self._active: dict[int, Member] = {}  # by group; `_review` drops those without reads
        self._ranked: dict[tuple[int, ...], list[int]] = {}  # most groups have the same members
        self._rounds: dict[int, ReadRound] = {}  # of this turn, by peer
        self._review_at = self._expire_at = _NEVER

    # ---- reads arrive ----

    def join(self, member: Member, waiter: Waiter) -> None:
        """Queues reads for the group's next read round."""
        member.waiting.append(waiter)
        if waiter.deadline < self._expire_at:
            self._expire_at = waiter.deadline
            self._plan(waiter.deadline)
        if not (member.peer or member.in_flight):
            self.schedule(member)

    def schedule(self, member: Member) -> None:
        """Queues a group's waiting reads for the next round with a peer, or ends them if there is none.

        The group must have no reads in flight.
        """
        group = member.group
        if not (group.is_leader and group.engine.is_leader):
            number = group.leader
        elif member.others:
            number = (self._ranked.get(member.others) or self._rank(member.others))[0]
        else:
            member.attempts += 1
            self._end_waiting(member, group.engine.commit_index)
            return
        self._active[group.id] = member
        if number == self._me:  # it was elected, and may not know all that earlier leaders have committed
            return
        if number is None:
            self._end_waiting(member, NotLeader(None))
            return
        member.peer = number
        peer = self._peers[number]
        peer.queue.append(member)
        if peer.late_at == _NEVER and self.due_at:
            self._plan(0.0)

    def _rank(self, others: tuple[int, ...]) -> list[int]:
        ranked = sorted(others, key=lambda peer: (not self._is_connected(peer), self._peers[peer].rank))
        self._ranked[others] = ranked
        return ranked

    def _plan(self, when: float) -> None:
        if when < self.due_at:
            self.due_at = when
            self._wake()

    def connections_changed(self) -> None:
        """Discards the cached peer rankings after a peer has connected or disconnected."""
        self._ranked.clear()

    # ---- rounds leave ----

    def requests(self, now: float) -> dict[int, ReadRound]:
        """Returns the rounds to send now, by peer, and ends the reads whose deadline has passed."""
        self._nonce += 1
        if now >= self._expire_at:
            self._expire(now)
        if now >= self._review_at:
            self._review(now)
        for number, peer in list(self._peers.items()):
            if peer.queue and peer.late_at == _NEVER:
                self._start_round(number, peer, now)
        self.due_at = min(self._review_at, self._expire_at)
        rounds, self._rounds = self._rounds, {}
        return rounds

    def _round_for(self, number: int) -> ReadRound:
        read_round = self._rounds.get(number)
        if read_round is None:
            read_round = self._rounds[number] = ReadRound(self._nonce, [], [])
        return read_round

    def _start_round(self, number: int, peer: _Peer, now: float) -> None:
        nonce, led, followed = self._round_for(number)
        queue, peer.queue = peer.queue, []
        for member in queue:
            if member.peer != number:  # its reads have ended meanwhile
                continue
            group = member.group
            engine = group.engine
            member.peer = 0
            member.in_flight, member.waiting = member.waiting, []
            member.since = nonce
            member.term = engine.term
            member.started_at = member.requested_at = now
            member.attempts += 1
            if group.is_leader and engine.is_leader:
                member.leader = 0
                member.index = engine.commit_index
                member.voters = ()
                member.has_asked_all = peer.is_silent
                led += (group.id, member.term)
                if peer.is_silent or member.needed > 1:
                    self._ask_further(member, number)
            else:
                member.leader = number
                member.has_asked_all = True
                followed += (group.id, member.term)
        peer.nonce = nonce
        peer.late_at = now + LATE_AFTER
        self._review_at = min(self._review_at, peer.late_at)

    def _ask_further(self, member: Member, first: int) -> None:
        further = [peer for peer in self._rank(member.others) if peer != first]
        for peer in further if member.has_asked_all else further[: member.needed - 1]:
            self._round_for(peer).led.extend((member.group.id, member.term))

    def _review(self, now: float) -> None:
        """Marks peers with an overdue reply as silent, and repeats the requests that are overdue.

        A silent peer no longer has a round in flight, so its next round may start.
        """
        for peer in self._peers.values():
            if now >= peer.late_at:
                peer.late_at = _NEVER
                peer.is_silent = True
        times = [peer.late_at for peer in self._peers.values()]
        self._active = {number: member for number, member in self._active.items() if member}
        for member in self._active.values():
            if member.in_flight:
                if now >= self._ask_again_at(member):
                    self._ask_again(member, now)
                times.append(self._ask_again_at(member))
        self._review_at = min(times, default=_NEVER)

    def _ask_again_at(self, member: Member) -> float:
        return member.requested_at + (self._retry_s if member.has_asked_all else LATE_AFTER)

    def _ask_again(self, member: Member, now: float) -> None:
        member.requested_at = now
        member.has_asked_all = True
        row = (member.group.id, member.term)
        if member.leader:
            self._round_for(member.leader).followed.extend(row)
        else:
            for peer in member.others:
                self._round_for(peer).led.extend(row)

    # ---- attempts end ----

    def replied(self, number: int, reply: ReadRoundReply) -> None:
        """Handles a peer's reply. A peer may answer the groups of one round in several replies."""
        nonce, peer = reply.nonce, self._peers[number]
        if nonce > self._nonce:  # it is for an earlier process
            return
        peer.is_silent = False
        if nonce >= peer.nonce:
            peer.late_at = _NEVER
            if peer.queue:
                self._plan(0.0)
        for group in reply.confirmed:
            member = self._active.get(group)
            if member is not None and member.in_flight and nonce >= member.since:
                self._confirmed(member, number)
        rows = iter(reply.indexes)
        for group, _, index in zip(rows, rows, rows, strict=True):
            member = self._active.get(group)
            if member is not None and member.in_flight and nonce >= member.since:
                if member.group.engine.applied_index < index:
                    member.group.advance()
                self._end_attempt(member, index or NotLeader(member.group.leader))

    def _confirmed(self, member: Member, number: int) -> None:
        if member.needed > 1:
            if number not in member.voters:
                member.voters += (number,)
            if len(member.voters) < member.needed:
                return
        if member.has_asked_all:
            self._prefer(member.voters or (number,))
        member.group.round_confirmed(member.started_at)
        self._end_attempt(member, member.index)

    def _prefer(self, numbers: tuple[int, ...]) -> None:
        """Ranks these peers first, because they were the first to reply when all were asked."""
        for number in numbers:
            self._peers[number].rank = -self._nonce
        self._ranked.clear()

    def _end_attempt(self, member: Member, outcome: int | RaftError) -> None:
        waiters, member.in_flight = member.in_flight, []
        if member.waiting and not member.peer:
            self.schedule(member)
        for waiter in waiters:
            waiter.done(outcome)

    def _end_waiting(self, member: Member, outcome: int | RaftError) -> None:
        waiters, member.waiting = member.waiting, []
        member.peer = 0
        for waiter in waiters:
            waiter.done(outcome)

    def fail_attempt(self, member: Member, error: RaftError) -> None:
        """Fails the group's reads that are in flight, and reschedules the reads that are still queued."""
        member.peer = 0
        self._end_attempt(member, error)

    def fail_all(self, member: Member, error: RaftError) -> None:
        """Fails all queued and in-flight reads of a group with `error`."""
        self._active.pop(member.group.id, None)
        member.waiting[:0], member.in_flight = member.in_flight, []
        self._end_waiting(member, error)

    def _expire(self, now: float) -> None:
        late: list[Waiter] = []
        self._expire_at = _NEVER
        for member in list(self._active.values()):
            for waiters in (member.in_flight, member.waiting):
                late += [waiter for waiter in waiters if waiter.deadline <= now]
                waiters[:] = [waiter for waiter in waiters if waiter.deadline > now]
                self._expire_at = min([self._expire_at, *[waiter.deadline for waiter in waiters]])
            if not member.waiting:
                member.peer = 0
            elif not (member.peer or member.in_flight):
                self.schedule(member)
        for waiter in late:
            waiter.done(DeadlinePassed("the deadline passed before the read was confirmed"))
