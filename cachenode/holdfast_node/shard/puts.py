"""The short path for the plain puts of one shard: queues them, and proposes them as one entry.

It serves while nothing can hold or refuse a write. Otherwise the puts go to the general queue (writes.py),
before they are proposed. This is step 3 of docs/design/puts.md.

Invariants:
- Writes are proposed in the order in which they arrive: no put waits here behind a write of the general
  queue, and `Shard.write` first moves the waiting puts there.
- The asker of each `Puts` gets exactly one call: `answer` or `pass_on`.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from operator import itemgetter
from typing import Protocol

from holdfast.errors import HoldfastError
from holdfast.types import Outcome
from holdfast_raft.consensus.proposals import Applied, EntryTimes
from holdfast_raft.errors import RaftError

from holdfast_node import limits
from holdfast_node.cache.encoding.commands import encode_batch
from holdfast_node.cache.encoding.plain import DATA_AT, Put, PutBatch
from holdfast_node.cache.results import OpResult
from holdfast_node.shard.context import ShardContext
from holdfast_node.shard.errors import deadline_passed, from_raft
from holdfast_node.shard.leader_tasks import LeaderTasks
from holdfast_node.shard.writes import PACK_KEYS_MAX, RUN_BYTES, Outcomes, Writes

logger = logging.getLogger(__name__)

_data_of = itemgetter(DATA_AT)
_new = tuple.__new__  # the constructor of a named tuple takes three times as long


class Asker(Protocol):
    """The frame of some puts. The fields are those of `Shard.write`."""

    session: bytes
    answered_below: int
    deadline: float

    def answer(self, puts: Puts, outcome: Outcomes | HoldfastError) -> None:
        """The outcome of puts that were proposed."""

    def pass_on(self, puts: Puts) -> None:
        """They were not proposed, and must go to `Shard.write` within this call."""


class Puts:
    """The plain puts of one frame for one shard.

    Attributes:
        data, size_bytes: the encoded operations, and their size.
        times: of their entry; None: they wait.
        is_over: the asker has had its call.
        applied_index: set for `answer`.
    """

    __slots__ = ("applied_index", "asker", "data", "is_over", "rows", "size_bytes", "times")
    applied_index: int

    def __init__(self, asker: Asker, rows: list[Put]) -> None:
        self.asker = asker
        self.rows = rows
        self.data = list(map(_data_of, rows))
        self.size_bytes = sum(map(len, self.data))
        self.times: EntryTimes | None = None
        self.is_over = False


class PutQueue:
    """The plain puts that wait at a shard's leader. They always fit one entry."""

    def __init__(self, shard: ShardContext, tasks: LeaderTasks, writes: Writes) -> None:
        self.waiting: list[Puts] = []
        self.operations = self.size_bytes = 0
        self._shard = shard
        self._group = shard.group
        self._tasks = tasks
        self._writes = writes
        self._outstanding = 0  # its own entries
        self._is_due = False  # the driver will call `_propose`

    def add(self, puts: Puts) -> bool:
        """False, without any effect: they must take the general path."""
        operations = self.operations + len(puts.rows)
        size_bytes = self.size_bytes + puts.size_bytes + RUN_BYTES
        fits = operations <= PACK_KEYS_MAX and size_bytes <= limits.ENTRY_BYTES_MAX
        if not fits or not self._tasks.are_settled or self._writes.queue_operations:
            return False
        self.waiting.append(puts)
        self.operations, self.size_bytes = operations, size_bytes
        is_worth_waiting = self._outstanding and self._writes.is_worth_waiting(operations, size_bytes)
        if not (self._is_due or is_worth_waiting):
            self._propose_soon()
        return True

    def pass_on(self) -> None:
        """Moves the waiting puts to the general queue."""
        for puts in self._take():
            puts.is_over = True
            puts.asker.pass_on(puts)

    def overdue(self, puts: Puts) -> None:
        """The deadline of their frame has passed. The general path refuses those that were not proposed."""
        if puts in self.waiting:
            self.pass_on()
        else:
            puts.is_over = True
            puts.applied_index = self._group.applied_index
            puts.asker.answer(puts, deadline_passed("the outcome was known", Outcome.UNKNOWN))

    def _take(self) -> list[Puts]:
        taken, self.waiting = self.waiting, []
        self.operations = self.size_bytes = 0
        return taken

    def _propose_soon(self) -> None:
        self._is_due = True
        self._shard.driver.call_in_turn(self._propose)

    def _propose(self) -> None:
        self._is_due = False
        if not self.waiting:
            return
        now = self._shard.clock.monotonic()
        try:
            if self._may_propose(now):
                self._propose_entry(self._take(), now)
            else:
                self.pass_on()
        except Exception as defect:  # noqa: BLE001 - `fail` logs it, and stops only this replica
            self._group.fail(defect)

    def _may_propose(self, now: float) -> bool:
        """Whether the general queue would propose all of them now, too."""
        shard = self._shard
        for puts in self.waiting:
            if puts.asker.deadline <= now:
                return False
        return (
            self._tasks.are_settled
            and shard.moved is None
            and not (shard.memory_bound.why or shard.memory_bound.is_paused)
            and shard.refusal_of_growth() is None
            and not self._writes.is_slow(now)
            and self._group.can_propose()
        )

    def _propose_entry(self, parts: list[Puts], now: float) -> None:
        encoded, decoded, deadline = [], [], now
        for puts in parts:
            asker = puts.asker
            encoded.append((asker.session, asker.answered_below, puts.data, ""))
            decoded.append((asker.session, asker.answered_below, puts.rows))
            deadline = max(deadline, asker.deadline)
        stamp_ms = self._tasks.estimated_ms()
        entry = encode_batch(stamp_ms, encoded, self._shard.entry.units)
        self._outstanding += 1
        done = partial(self._proposed, self._writes.begin_entry(now), parts)
        times = self._group.propose(entry, _new(PutBatch, (stamp_ms, decoded)), deadline, done)
        self._writes.latest_times = times
        for puts in parts:
            puts.times = times

    def _proposed(self, number: int, parts: list[Puts], outcome: Applied | RaftError) -> None:
        self._outstanding -= 1
        self._writes.end_entry(number)
        if self.waiting and not self._is_due:
            self._propose_soon()
        results: Sequence[Sequence[OpResult] | HoldfastError]
        if isinstance(outcome, RaftError):
            index, results = self._group.applied_index, [from_raft(outcome, self._shard.entry)] * len(parts)
        else:
            index, results = outcome.index, self._writes.explained(outcome)
        for puts, result in zip(parts, results, strict=True):
            if puts.is_over:
                continue
            puts.is_over, puts.applied_index = True, index
            try:
                puts.asker.answer(puts, result)
            except Exception:  # a defect in one caller must not cost the other frames their answers
                logger.exception("a write's callback failed")
