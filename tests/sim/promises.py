"""The promises that nodes make in their messages, and must keep over restarts."""

from __future__ import annotations

from collections.abc import Mapping

from holdfast_raft.transport.messages import PeerMessage, RaftMessage, ReadRound, Vote, VoteReply
from holdfast_raft.wal.wal import Created, RecoveredGroup

from tests.sim.violation import KEPT_VOTE, ONE_NONCE, ONE_VOTE, Violation


class Promises:
    """Watches all messages. A node votes once in a term and remembers it; no nonce of a read round is
    reused.
    """

    def __init__(self) -> None:
        self._votes: dict[tuple[int, int, int], int] = {}  # (group, term, voter) -> candidate
        self._last_vote: dict[tuple[int, int], tuple[int, int]] = {}  # (voter, group) -> term, candidate
        self._new_replicas: dict[int, Created] = {}
        self._asked: set[tuple[int, int, int]] = set()

    def observe(self, source: int, target: int, message: PeerMessage) -> None:
        """A message is sent. Raises Violation."""
        match message:
            case RaftMessage(body=VoteReply(granted=True)):
                self._note_vote(message.group, message.term, source, target)
            case RaftMessage(body=Vote()):
                self._note_vote(message.group, message.term, source, source)
            case ReadRound():
                name = (source, target, message.nonce)
                if name in self._asked:
                    raise Violation(
                        ONE_NONCE, f"node {source} asks node {target} twice with the id {message.nonce}"
                    )
                self._asked.add(name)

    def note_creation(self, node: int, created: Created) -> None:
        """The creation of a replica with the state of another group is also a vote. Raises Violation."""
        if created.first_vote is not None:
            self._new_replicas[created.group] = created
            # It counts from the first message on. If the record is lost before, the replica is created again.
            self._note_one(created.group, created.first_term, node, created.first_vote)

    def _note_one(self, group: int, term: int, voter: int, candidate: int) -> None:
        first = self._votes.setdefault((group, term, voter), candidate)
        if first != candidate:
            raise Violation(ONE_VOTE, f"node {voter} voted for {first} and {candidate} in term {term}")

    def _note_vote(self, group: int, term: int, voter: int, candidate: int) -> None:
        self._note_one(group, term, voter, candidate)
        self._last_vote[voter, group] = max((term, candidate), self._last_vote.get((voter, group), (0, 0)))

    def voted(self, group: int, term: int, voter: int) -> int | None:
        """The candidate that a node has voted for, or will vote for because of its creation record."""
        created = self._new_replicas.get(group)
        if created is not None and term == created.first_term and voter in created.members:
            return created.first_vote
        return self._votes.get((group, term, voter))

    def check_restart(self, node: int, recovered: Mapping[int, RecoveredGroup]) -> None:
        """After a restart a node must know all its votes. Raises Violation."""
        for group, found in recovered.items():
            term, candidate = self._last_vote.get((node, group), (-1, 0))
            if (found.term, found.vote) != (term, candidate) and found.term <= term:
                raise Violation(
                    KEPT_VOTE,
                    f"node {node} restarts with term {found.term} and vote {found.vote} in group {group},"
                    f" but it has voted for {candidate} in term {term}",
                )
