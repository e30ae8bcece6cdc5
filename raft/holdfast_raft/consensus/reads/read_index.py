"""Barrier rounds: the proof that a leader may serve a linearizable read (ReadIndex, Raft thesis 6.4).

A round belongs to one group. Groups whose rounds start together share only the messages: one to each peer,
with a nonce and a list of (group, term). A round asks as few peers as make a majority, first those that
completed the previous round. The others are asked only when a reply is late (LATE_AFTER), with a nonce of
their own, because each exchange costs both sides, and about 0.1 ms to wake a sleeping core. The driver
carries the messages.

Rules (docs/design/replication.md#reads; etcd issues 20418 and 21399 show what happens without them):
- A read joins the *next* round, never one that has started.
- A nonce is never used twice.
- The commit index and the set of reads are fixed when the round starts.
- A peer counts once for a group, and only for the term in the request.
- At the end the group must still lead in that term.

A group has at most one round under way. Its next round starts when that one ends, together with the rounds of
other waiting groups. A group whose round does not complete within `patience` (longer than a round trip, or no
round would complete) joins the next round and delays no other group. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Protocol

from holdfast_raft.errors import RaftError
from holdfast_raft.transport.messages import Confirm, ConfirmReply, Nonce

Done = Callable[[int | RaftError], None]

LATE_AFTER = 0.01
"""Seconds without a majority after which the remaining peers are asked."""
_NEVER = float("inf")


class RoundMember(Protocol):
    """A group, as a round sees it."""

    id: int

    def barrier_point(self) -> tuple[int, int] | RaftError:
        """(term, commit index) of a leader that has applied the first entry of its term, else the error."""
        ...

    def others(self) -> tuple[int, ...]:
        """The nodes of the other members."""
        ...

    def confirmed(self, sent_at: float) -> None:
        """A majority confirmed the leadership with replies to a message sent at `sent_at`."""
        ...


class _Waiting(NamedTuple):
    deadline: float
    done: Done


class _RunningRound:
    """One group's part of a round that is under way."""

    __slots__ = (
        "commit_index", "counters", "member", "needed", "not_asked", "others", "reads", "started_at", "term",
        "voters",
    )  # fmt: skip

    def __init__(
        self, member: RoundMember, term: int, commit_index: int, reads: list[_Waiting], counter: int,
        started_at: float,
    ) -> None:  # fmt: skip
        self.counters = {counter}  # of the nonces in its requests
        self.started_at = started_at
        self.member = member
        self.term = term
        self.commit_index = commit_index
        self.reads = reads
        self.voters: set[int] = set()
        self.others = member.others()
        self.needed = (len(self.others) + 1) // 2  # besides ourselves
        self.not_asked: list[int] = []  # peers that are not asked yet


class BarrierRounds:
    """The rounds of one node.

    next_late_at: when the next round counts as late, so that a turn is needed.
    started: the number of rounds so far.
    """

    def __init__(self, boot: int, patience: float) -> None:
        """boot: random for each start of the process. patience: seconds a round waits."""
        self._boot = boot
        self._counter = 0
        self._patience = patience
        self._next: dict[int, tuple[RoundMember, list[_Waiting]]] = {}
        self._running: dict[int, _RunningRound] = {}
        self._fast_peers: set[int] = set()  # the peers that completed the last round
        self.next_late_at = _NEVER
        self.started = 0

    def join(self, member: RoundMember, deadline: float, done: Done) -> None:
        """Adds a read to the next round."""
        found = self._next.get(member.id)
        if found is None:
            self._next[member.id] = (member, [_Waiting(deadline, done)])
        else:
            found[1].append(_Waiting(deadline, done))

    def requests(self, now: float, is_connected: Callable[[int], bool]) -> list[tuple[int, Confirm]]:
        """The messages to send, by peer: for a new round with the waiting reads, and for late rounds to the
        peers that were not asked at first.
        """
        late = self._late_requests(now) if now >= self.next_late_at else []
        if not self._next:  # the common turn
            return late
        waiting = {group: reads for group, reads in self._next.items() if group not in self._running}
        if not waiting:
            return late
        self._next = {group: reads for group, reads in self._next.items() if group in self._running}
        self._counter += 1
        self.started += 1
        by_peer: dict[int, list[tuple[int, int]]] = {}
        ranked: dict[tuple[int, ...], list[int]] = {}  # most groups have the same members
        for group, (member, reads) in waiting.items():
            point = member.barrier_point()
            if isinstance(point, RaftError):
                _finish(reads, point)
                continue
            running = _RunningRound(member, *point, reads, self._counter, now)
            if running.needed == 0:
                _finish(reads, running.commit_index)
                member.confirmed(now)
                continue
            self._running[group] = running
            if (others := ranked.get(running.others)) is None:
                others = ranked[running.others] = sorted(
                    running.others, key=lambda p: (not is_connected(p), p not in self._fast_peers)
                )
            running.not_asked = others[running.needed :]
            if running.not_asked:
                self.next_late_at = min(self.next_late_at, now + LATE_AFTER)
            for peer in others[: running.needed]:
                by_peer.setdefault(peer, []).append((group, running.term))
        nonce = Nonce(self._boot, self._counter)
        return [*late, *((peer, Confirm(nonce, tuple(groups))) for peer, groups in by_peer.items())]

    def _late_requests(self, now: float) -> list[tuple[int, Confirm]]:
        self.next_late_at = _NEVER
        by_peer: dict[int, list[tuple[int, int]]] = {}
        for group, running in self._running.items():
            late_at = running.started_at + LATE_AFTER
            if not running.not_asked:
                continue
            if late_at > now:
                self.next_late_at = min(self.next_late_at, late_at)
                continue
            for peer in running.not_asked:
                by_peer.setdefault(peer, []).append((group, running.term))
            running.not_asked = []
            running.counters.add(self._counter + 1)
        if not by_peer:
            return []
        self._counter += 1
        nonce = Nonce(self._boot, self._counter)
        return [(peer, Confirm(nonce, tuple(groups))) for peer, groups in by_peer.items()]

    def replied(self, peer: int, reply: ConfirmReply) -> None:
        """Takes a peer's reply. Replies to earlier rounds are ignored."""
        boot, counter = reply.nonce
        if boot != self._boot:
            return
        for group in reply.confirmed:
            running = self._running.get(group)
            if running is None or counter not in running.counters or peer not in running.others:
                continue
            running.voters.add(peer)
            if len(running.voters) >= running.needed:
                del self._running[group]
                self._fast_peers = running.voters
                self._complete(running)

    def _complete(self, running: _RunningRound) -> None:
        point = running.member.barrier_point()
        if isinstance(point, RaftError):
            _finish(running.reads, point)
        elif point[0] != running.term:
            self._requeue(running)
        else:
            running.member.confirmed(running.started_at)
            _finish(running.reads, running.commit_index)

    def tick(self, now: float, timed_out: Callable[[], RaftError]) -> None:
        """Restarts rounds that took too long, and fails reads whose deadline has passed."""
        for group, running in list(self._running.items()):
            if now - running.started_at > self._patience:
                del self._running[group]
                self._requeue(running)
        for group, (member, reads) in list(self._next.items()):
            late = [read for read in reads if read.deadline <= now]
            if not late:
                continue
            kept = [read for read in reads if read.deadline > now]
            if kept:
                self._next[group] = (member, kept)
            else:
                del self._next[group]
            _finish(late, timed_out())

    def drop(self, group: int, error: RaftError) -> None:
        """The group no longer leads here: its reads fail."""
        running = self._running.pop(group, None)
        waiting = self._next.pop(group, None)
        if running is not None:
            _finish(running.reads, error)
        if waiting is not None:
            _finish(waiting[1], error)

    def _requeue(self, running: _RunningRound) -> None:
        member, reads = running.member, running.reads
        found = self._next.get(member.id)
        self._next[member.id] = (member, reads + (found[1] if found else []))

    @property
    def has_waiting(self) -> bool:
        """Whether a round should start."""
        return bool(self._next) and any(group not in self._running for group in self._next)


def _finish(reads: list[_Waiting], outcome: int | RaftError) -> None:
    for read in reads:
        read.done(outcome)
