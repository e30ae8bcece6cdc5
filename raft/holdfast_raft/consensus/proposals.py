"""Callers that wait for a replica: for the outcome of a proposal, or until an index is applied.

Every `done` is called exactly once. An exception in one is logged and affects no other caller (D16).
"""

from __future__ import annotations

import heapq
import itertools
import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

from holdfast_raft.errors import DeadlinePassed, RaftError, Superseded

logger = logging.getLogger(__name__)


class Applied(NamedTuple):
    """The outcome of a successful proposal: the entry's position and the state machine's result."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    term: int
    result: object


ProposalDone = Callable[[Applied | RaftError], None]
Done = Callable[[int | RaftError], None]
AppliedDone = Callable[[RaftError | None], None]


@dataclass(slots=True)
class EntryTimes:
    """The monotonic times at which an entry was proposed, durable on the leader, and committed.

    A time is 0 until the event has happened.
    """

    proposed_at: float
    durable_at: float = 0.0
    committed_at: float = 0.0


class Proposal(NamedTuple):
    """An entry that this node proposed and has not applied yet."""

    term: int
    size_bytes: int
    context: object
    deadline: float
    done: ProposalDone
    times: EntryTimes


class Proposals:
    """The proposals of one leader that are not applied yet, by index."""

    def __init__(self) -> None:
        self._by_index: dict[int, Proposal] = {}
        self.count = self.size_bytes = 0

    def __len__(self) -> int:
        return self.count

    def add(self, index: int, proposal: Proposal) -> None:
        self._by_index[index] = proposal
        self.count += 1
        self.size_bytes += proposal.size_bytes

    def record_durable(self, after: int, up_to: int, now: float) -> None:
        for index in range(after + 1, up_to + 1):
            if (proposal := self._by_index.get(index)) is not None:
                proposal.times.durable_at = now

    def record_committed(self, after: int, up_to: int, now: float) -> None:
        for index in range(after + 1, up_to + 1):
            if (proposal := self._by_index.get(index)) is not None:
                proposal.times.committed_at = now

    def pop(self, index: int, term: int) -> Proposal | None:
        """Removes and returns the proposal for (index, term), or fails it if another entry replaced it."""
        proposal = self._by_index.pop(index, None)
        if proposal is None:
            return None
        self.count -= 1
        self.size_bytes -= proposal.size_bytes
        if proposal.term != term:
            answer(proposal.done, Superseded("another leader's entry was applied instead"))
            return None
        return proposal

    def fail_all(self, error: RaftError) -> None:
        """Fails every proposal with the same error."""
        taken, self._by_index, self.count, self.size_bytes = self._by_index, {}, 0, 0
        for proposal in taken.values():
            answer(proposal.done, error)

    def expire(self, now: float) -> None:
        """Fails proposals whose deadline has passed. Their entries may still be committed."""
        for index in [i for i, proposal in self._by_index.items() if proposal.deadline <= now]:
            proposal = self._by_index.pop(index)
            self.count -= 1
            self.size_bytes -= proposal.size_bytes
            answer(proposal.done, DeadlinePassed("the deadline passed before the entry was applied"))


class AppliedWaits:
    """Callers that wait until an index is applied."""

    def __init__(self) -> None:
        self.heap: list[tuple[int, int, float, AppliedDone]] = []
        self._order: Iterator[int] = itertools.count()

    def __len__(self) -> int:
        return len(self.heap)

    def add(self, index: int, deadline: float, done: AppliedDone) -> None:
        heapq.heappush(self.heap, (index, next(self._order), deadline, done))

    def reached(self, applied_index: int) -> None:
        """Answers the callers that waited for `applied_index` or less."""
        heap = self.heap
        while heap and heap[0][0] <= applied_index:
            answer(heapq.heappop(heap)[3], None)

    def expire(self, now: float) -> None:
        """Fails the waits whose deadline has passed."""
        late = [wait for wait in self.heap if wait[2] <= now]
        if late:
            self.heap = [wait for wait in self.heap if wait[2] > now]
            heapq.heapify(self.heap)
            for wait in late:
                answer(wait[3], DeadlinePassed("the deadline passed before the index was applied"))

    def fail_all(self, error: RaftError) -> None:
        taken, self.heap = self.heap, []
        for wait in taken:
            answer(wait[3], error)


def answer(done: Callable[[Any], None], outcome: object) -> None:
    """Calls `done`. An exception in it is a defect of the caller and is only logged."""
    try:
        done(outcome)
    except Exception:
        logger.exception("a caller's callback failed")
