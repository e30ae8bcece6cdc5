"""The writes of one shard, from the client's frame to its outcome.

1. `write` queues the writes of a frame, or refuses them: the shard is sealed or below the floor, this
   replica is not the leader, or the queue is full.
2. `turn` packs the waiting frames into entries, stamps them with the group's clock and proposes them. A
   frame that is larger than an entry may be is spread over several. The driver calls it through
   `_propose_queued`, or through `Shard.turn` while the leader's own tasks are not settled.
3. The group replicates the entry, and every replica applies it to its state (`shard.Shard.apply`).
4. `_proposed` receives the result on the leader and settles each frame: `done` is called, and then the reads
   of the frame that waited for it.

Invariants:
- Every frame's `done` is called exactly once, by its deadline, with outcomes, *refused* or *unknown*.
- Frames are proposed in the order in which they arrived, and so are the operations within a frame. Only
  while the queue is held, for a slice or for a snapshot, frames of deletes and renewals go first. They
  never pass a frame of their own session that names one of their keys.
- A frame is *refused* only if no part of it was proposed. If it took several entries, each operation has its
  own outcome.
- A device's write that was computed from older groups is never logged behind newer ones.
- Without free disk space or memory, only deletes and renewals are proposed.
- The queue is bounded in operations, bytes and waiting time; beyond that, writes are refused BUSY. A frame
  whose answer would come too late would only delay the others.

Batching regulates itself, as in LogCabin: the more arrives between two turns, the larger the entries, up to
PACK_KEYS_MAX keys. The code uses loop-thread callbacks, not asyncio, so that the simulator can run it.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import compress, repeat

from holdfast._shared.floor import LEVEL_MIN
from holdfast._shared.retry import EARLY
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast_raft.consensus.proposals import Applied, EntryTimes
from holdfast_raft.errors import RaftError
from msgspec import Struct
from msgspec.structs import replace

from holdfast_node import limits
from holdfast_node.cache.encoding.commands import BATCH, Entry, Run, encode_batch
from holdfast_node.cache.op import (
    CONFIRM,
    DELETE,
    GET,
    PUT_MANY,
    TOUCH,
    Op,
)
from holdfast_node.cache.results import OpResult
from holdfast_node.shard.context import ShardContext
from holdfast_node.shard.deadlines import Deadlines
from holdfast_node.shard.errors import CircuitBreaker, deadline_passed, from_raft
from holdfast_node.shard.leader_tasks import LeaderTasks

logger = logging.getLogger(__name__)

# The queue holds about one second of writes. Further writes are refused with BUSY.
QUEUE_BYTES_MAX = 32 * limits.MIB
QUEUE_OPERATIONS_MAX = 64 * 1024
RESERVE = 1.125
RETRY_AFTER_MS = 20
RETRY_AFTER_MS_MAX = 1000
# If the oldest outstanding entry has had no outcome for this many seconds, nothing more is proposed. Frames
# in the queue can still be refused without effect, proposed ones cannot. In the benchmark a commit took 2 to
# 20 ms.
PIPELINE_S = 0.2
# An entry costs as much as dozens of writes. A few small writes therefore wait for the outstanding entry,
# unless entries take longer than NEAR_S.
WAITING_MAX, WAITING_BYTES_MAX, NEAR_S = 16, 8192, 0.01
# A frame may wait in the queue for this share of its remaining time. The rest is for replication and the
# answer.
WAIT_SHARE = 0.5
# Small operations are packed up to this many keys an entry. Smaller entries cost more per operation. Larger
# ones hold a client's whole window, and then client, leader and followers wait for each other in turn.
PACK_KEYS_MAX = 128
# Bytes of an entry's header, and of each run's, in addition to the operations.
RUN_BYTES = 48

assert PACK_KEYS_MAX <= limits.ENTRY_KEYS_MAX, "packing keeps the bound of an entry"
assert QUEUE_BYTES_MAX >= 4 * limits.FRAME_BYTES_MAX, "the queue must hold several of the largest frames"
assert QUEUE_OPERATIONS_MAX >= 4 * limits.FRAME_OPERATIONS_MAX, "and of the most packed ones"

Outcomes = Sequence[OpResult | HoldfastError]
WriteDone = Callable[[Outcomes | HoldfastError, int], None]

_NOT_PROPOSED = error(Reason.INTERNAL, "an operation was left without an outcome; please report this")
OUTDATED_GROUPS = error(Reason.CONDITION_FAILED, "the groups have changed: retry the call", field="groups")
_ADDS_NOTHING = (DELETE, TOUCH, GET, CONFIRM)


def _ignore(_outcome: Outcomes | HoldfastError, _index: int) -> None:
    pass


class Write:
    """The writes of one frame. `Shard.write` returns it, so that reads of the same frame can wait for it."""

    __slots__ = (
        "_owner", "answered_below", "author", "began", "behind", "deadline", "done", "entries_under_way",
        "has_columns", "is_admitted", "is_held", "op_bytes", "ops", "outcomes", "proposed", "session",
        "settled", "size", "times", "waiting", "weight",
    )  # fmt: skip

    def __init__(
        self, owner: Writes, session: bytes, answered_below: int, op_bytes: Sequence[bytes], ops: list[Op],
        began: float, deadline: float, done: WriteDone, author: str = "",
    ) -> None:  # fmt: skip
        self._owner = owner
        self.began = began
        self.author = author
        self.session = session
        self.answered_below = answered_below
        self.op_bytes = op_bytes
        self.ops = ops
        self.deadline = deadline
        self.done = done
        self.size = sum(map(len, op_bytes)) + RUN_BYTES + len(author)
        self.weight = 0  # the number of keys that applying it may touch
        self.has_columns = False
        for op in ops:
            self.weight += 1 if op.key else op.weight()
            if op.kind == PUT_MANY:
                self.has_columns = True
        self.is_admitted = False  # it waits for neither a slice nor memory
        self.is_held = False  # it is blocked, or cannot overtake a blocked frame
        self.proposed = 0  # the number of operations proposed so far
        self.entries_under_way = 0  # entries that hold some of them and have no outcome yet
        self.outcomes: list[OpResult | HoldfastError] | None = None  # only if it spans several entries
        self.settled = False
        self.times: EntryTimes | None = None  # the timings of its latest entry
        self.behind: EntryTimes | None = None  # the timings of a slow entry that kept it in the queue
        self.waiting: list[Callable[[], None]] | None = None

    def when_settled(self, act: Callable[[], None]) -> None:
        """Calls `act` once the outcome is known, which may be now."""
        if self.settled:
            act()
        elif self.waiting is None:
            self.waiting = [act]
        else:
            self.waiting.append(act)

    def late(self) -> None:
        self._owner.overdue(self)


class _Part(Struct):
    """The operations of a frame that one entry holds: ops[start:end]."""

    write: Write
    start: int
    end: int


class Writes:
    """The queue of one replica's writes, and the entries that it has proposed for them."""

    def __init__(self, shard: ShardContext, circuit: CircuitBreaker, tasks: LeaderTasks) -> None:
        self._shard = shard
        self._circuit = circuit
        self._tasks = tasks
        self._group = shard.group
        self._entry = shard.entry
        self._clock = shard.clock
        self._queue: deque[Write] = deque()
        self._under_way: Deadlines[Write] = Deadlines(shard.clock.monotonic, shard.driver.call_at)
        self._proposed_at: dict[int, float] = {}  # outstanding entries by number, oldest first
        self._latest_times: EntryTimes | None = None
        self._held_by: EntryTimes | None = None  # the latest entry, while the queue waits for slow ones
        self._is_near = False  # the latest entry took less than NEAR_S
        self.queue_bytes = 0
        self.queue_operations = 0
        self.entries = 0  # proposed since this process started

    def write(
        self,
        session: bytes,
        answered_below: int,
        op_bytes: Sequence[bytes],
        ops: list[Op],
        deadline: float,
        done: WriteDone,
        author: str = "",
    ) -> Write:
        """Queues a frame's writes. If they are refused, `done` is called before this returns."""
        now = self._clock.monotonic()
        write = Write(self, session, answered_below, op_bytes, ops, now, deadline, done, author)
        group = self._group
        while self._queue and self._queue[0].settled:  # overdue: its waiting time must not count below
            self._pop_first()
        if refusal := self.refusal():
            self._settle(write, refusal, group.applied_index)
        elif self._shard.state.level < LEVEL_MIN and self._shard.cluster_level < LEVEL_MIN:
            message = "the shard waits for the placement group, because it is new or is being migrated"
            early = error(Reason.BUSY, message, field=EARLY, retry_after_ms=RETRY_AFTER_MS)
            self._settle(write, early, group.applied_index)
        elif self._queue and self._queue[0].is_held and self._has_reserve(write):
            self._append(write)
        elif (
            self.queue_bytes + write.size > QUEUE_BYTES_MAX
            or self.queue_operations + len(ops) > QUEUE_OPERATIONS_MAX
        ):
            queued = f"{self.queue_operations} operations of {self.queue_bytes} bytes"
            full = f"the shard's queue is full: {queued}"
            busy = error(Reason.BUSY, full, retry_after_ms=RETRY_AFTER_MS)
            self._settle(write, busy, group.applied_index)
        elif self._queue and (waits := now - self._queue[0].began) > WAIT_SHARE * (deadline - now):
            late = (
                f"the write would wait too long for the {max(0, 1000 * (deadline - now)):.0f} ms that it has"
                f" left: {self.queue_operations} operations are queued in this shard, the first for"
                f" {1000 * waits:.0f} ms"
            )
            busy = error(Reason.BUSY, late, retry_after_ms=min(RETRY_AFTER_MS_MAX, int(1000 * waits)))
            self._settle(write, busy, group.applied_index)
        else:
            self._append(write)
        return write

    def refusal(self) -> HoldfastError | None:
        """Returns why this replica takes no writes at all, or None if it leads a shard that serves."""
        group = self._group
        is_leading = not group.stopped and (group.is_leader or group.leader == self._shard.node)
        return self._shard.moved or (None if is_leading else self._circuit.refusal())

    def _has_reserve(self, write: Write) -> bool:
        """Returns whether the frame only deletes and renews keys, and fits in the queue's reserve.

        Such frames will not wait for a held queue, so they may exceed its bounds a little.
        """
        return (
            self.queue_bytes + write.size <= QUEUE_BYTES_MAX * RESERVE
            and self.queue_operations + len(write.ops) <= QUEUE_OPERATIONS_MAX * RESERVE
            and _is_upkeep(write.ops)
        )

    def _append(self, write: Write) -> None:
        queue = self._queue
        was_waiting = self._proposed_at and self._queue_should_wait()
        queue.append(write)
        self.queue_bytes += write.size
        self.queue_operations += len(write.ops)
        self._under_way.add(write)
        if self._proposed_at and self._queue_should_wait() and not self._is_stalled():
            return  # the queue is proposed when the outstanding entry completes
        if len(queue) == 1 or queue[0].is_held or was_waiting:
            self._shard.driver.call_in_turn(self._propose_queued)

    def _propose_queued(self) -> None:
        """Proposes the queued frames, without a full shard turn unless the leader's tasks have work."""
        if not self._tasks.are_settled:
            self._shard.request_turn()
            return
        try:
            self.turn(may_stamp=True)
        except Exception as defect:  # noqa: BLE001 - `fail` logs it, and stops only this replica
            self._group.fail(defect)

    def turn(self, *, may_stamp: bool) -> None:
        """Proposes the queued frames if this replica is the leader."""
        group = self._group
        if not group.is_leader:
            if self._queue and group.leader != self._shard.node:
                self.refuse_queue()
        elif may_stamp and self._shard.state.level >= LEVEL_MIN:  # its first entries raise the level
            while self._queue and group.can_propose():
                if self._proposed_at and self._is_stalled():
                    self._held_by = self._latest_times
                    return
                if self._proposed_at and self._queue_should_wait():
                    break
                if not (parts := self._pack()):
                    break
                self._propose(parts)
        self._held_by = None

    def _is_stalled(self) -> bool:
        """Returns whether an entry has been outstanding for so long that no more are proposed."""
        return self._clock.monotonic() - next(iter(self._proposed_at.values())) > PIPELINE_S

    def _queue_should_wait(self) -> bool:
        """Returns whether the queued writes should wait for the outstanding entry and share the next."""
        return self._is_near and self.queue_operations < WAITING_MAX and self.queue_bytes < WAITING_BYTES_MAX

    def _pack(self) -> list[_Part]:
        """Dequeues the writes for one log entry: whole frames, or a part of an oversized frame."""
        parts: list[_Part] = []
        size = weight = 0
        queue, now = self._queue, self._clock.monotonic()
        growth_error = self._shard.refusal_of_growth()
        is_paused = (
            self._shard.memory_bound.is_paused if growth_error is None else growth_error.reason is Reason.BUSY
        )
        may_hold = self._shard.slices.units or is_paused
        while queue:
            write = queue[0]
            is_over = write.settled or write.deadline <= now
            used = write.ops[0].groups_revision
            is_outdated = used is not None and used < self._shard.groups.revision
            is_refused = growth_error is not None and not is_paused and not _is_upkeep(write.ops)
            if is_over or is_outdated or is_refused:
                self._skip_first(growth_error, now, is_outdated=is_outdated)
                continue
            if self._shard.memory_bound.why and self._finds_no_memory(write):
                if parts or self._proposed_at:  # they may make room
                    break
                if self._group.applied_index == self._group.status().last_index:
                    self._pop_first()
                    self._settle(write, self._shard.memory_bound.refusal(), self._group.applied_index)
                    continue
            if may_hold and not self._admits(write, is_paused=is_paused):
                if self._hold():
                    continue
                break
            size += write.size
            weight += write.weight
            # A frame is divided only if it exceeds an entry's bounds, never to fill up an entry.
            keys_max = PACK_KEYS_MAX if parts else limits.ENTRY_KEYS_MAX
            fits = size <= limits.ENTRY_BYTES_MAX and weight <= keys_max
            if write.proposed or not fits:
                if not parts:
                    parts.append(self._next_part(write))
                break
            self._pop_first()
            write.proposed = len(write.ops)
            parts.append(_Part(write, 0, write.proposed))
        return parts

    def _skip_first(self, growth_error: HoldfastError | None, now: float, *, is_outdated: bool) -> None:
        """Refuses the first frame: it is overdue, has used older groups, or would add data to a full node."""
        write = self._queue[0]
        self._pop_first()
        if write.deadline <= now:  # the timers of this turn may not have run yet
            self.overdue(write)
        elif is_outdated:
            self._refuse_rest(write, OUTDATED_GROUPS)
        elif growth_error is not None and not write.settled:
            self._refuse_growth(write, growth_error)

    def _refuse_growth(self, write: Write, why: HoldfastError) -> None:
        """Refuses the operations of a frame that would add data.

        Its deletes and renewals return to the queue if the rest of the frame names none of their keys.
        """
        ops, done = write.ops, write.done
        stays = [_is_upkeep((op,)) for op in ops]
        upkeep, refused = list(compress(ops, stays)), [op for op in ops if not _is_upkeep((op,))]
        if write.proposed or not upkeep or not _is_independent(upkeep, [refused]):
            self._refuse_rest(write, why)
            return

        def answer(outcome: Outcomes | HoldfastError, index: int) -> None:
            outcomes = repeat(outcome) if isinstance(outcome, HoldfastError) else iter(outcome)
            done([next(outcomes) if stayed else why for stayed in stays], index)

        write.ops, write.op_bytes, write.done = upkeep, list(compress(write.op_bytes, stays)), answer
        write.size = sum(map(len, write.op_bytes)) + RUN_BYTES + len(write.author)
        write.weight = sum(map(Op.weight, upkeep))
        self._queue.appendleft(write)
        self.queue_bytes += write.size
        self.queue_operations += len(upkeep)

    def _finds_no_memory(self, write: Write) -> bool:
        """Returns whether the state would refuse the whole frame for lack of memory.

        If such a frame were logged, it would still cause snapshots.
        """
        state = self._shard.state
        is_bounded = self._shard.memory_bound.budget_bytes == state.policy.budget_bytes
        if not is_bounded or write.proposed or not state.refuses_all(write.ops):
            return False
        limit_bytes = state.policy.limit.bytes  # more memory would not help a write that is larger
        return not limit_bytes or state.growth(write.ops).largest.bytes <= limit_bytes

    def _hold(self) -> bool:
        """Moves frames that may overtake the blocked first frame to the front. Returns True if any did."""
        queue, new = self._queue, []
        while queue and not queue[-1].is_held:  # each frame is judged once
            new.append(queue.pop())
        first = []
        for write in reversed(new):
            before = (each.ops for each in queue if each.session == write.session and not each.settled)
            if _is_upkeep(write.ops) and _is_independent(write.ops, before):
                write.is_admitted = True
                first.append(write)
            else:
                write.is_held = True
                queue.append(write)
        queue.extendleft(reversed(first))
        return bool(first)

    def _admits(self, write: Write, *, is_paused: bool) -> bool:
        """Returns False if the frame must wait for a snapshot or a larger slice of the namespace's limits."""
        if write.is_admitted or write.proposed:
            return True
        if is_paused:
            return _is_upkeep(write.ops)
        if self._shard.slices.units:
            release = self._shard.slices.admit(write.ops)
            if release is None:
                return False
            write.is_admitted = True
            write.when_settled(release)
        return True

    def _next_part(self, write: Write) -> _Part:
        """Takes as many of a large frame's next operations as fit an entry, at least one."""
        start = end = write.proposed
        size, weight = RUN_BYTES, 0
        while end < len(write.ops):
            size += len(write.op_bytes[end])
            weight += write.ops[end].weight()
            if end > start and (size > limits.ENTRY_BYTES_MAX or weight > limits.ENTRY_KEYS_MAX):
                break
            end += 1
        write.proposed = end
        if end == len(write.ops):
            self._pop_first()
        return _Part(write, start, end)

    def _pop_first(self) -> None:
        write = self._queue.popleft()
        self.queue_bytes -= write.size
        self.queue_operations -= len(write.ops)

    def _propose(self, parts: list[_Part]) -> None:
        runs = []
        decoded: list[Sequence[Op]] = []
        deadline, has_columns = 0.0, False
        for part in parts:
            write, start, end = part.write, part.start, part.end
            decoded.append(ops := write.ops[start:end])
            runs.append(
                Run(write.session, write.answered_below, write.op_bytes[start:end], write.author, ops)
            )
            write.entries_under_way += 1
            deadline = max(deadline, write.deadline)
            has_columns |= write.has_columns
        number = self.entries = self.entries + 1
        self._proposed_at[number] = self._clock.monotonic()
        stamp_ms = self._tasks.estimated_ms()
        victims, done = self._tasks.eviction.with_victims(decoded, partial(self._proposed, number, parts))
        data = encode_batch(stamp_ms, runs, self._entry.units, has_columns=has_columns, victims=victims)
        entry = Entry(BATCH, stamp_ms, runs, self._entry.units, victims)
        self._latest_times = self._group.propose(data, entry, deadline, done)
        for part in parts:
            part.write.times, part.write.behind = self._latest_times, self._held_by

    def _proposed(self, number: int, parts: list[_Part], outcome: Applied | RaftError) -> None:
        """Hands the outcome of an entry to each frame that has a part in it."""
        self._is_near = self._clock.monotonic() - self._proposed_at.pop(number) < NEAR_S
        if self._queue:  # it may have waited for this entry
            self._shard.driver.call_in_turn(self._propose_queued)
        if isinstance(outcome, RaftError):
            why = from_raft(outcome, self._shard.entry)
            for part in parts:
                self._failed(part, why)
            return
        index = outcome.index
        for part, answers in zip(parts, self._results_of(outcome), strict=True):
            write = part.write
            write.entries_under_way -= 1
            if len(answers) == len(write.ops):
                self._settle(write, answers, index)
            else:
                self._collect(write, part, answers, index)

    def _results_of(self, outcome: Applied) -> list[Sequence[OpResult]]:
        """Returns the operation results of an applied log entry, as one list for each frame in it."""
        results: list[Sequence[OpResult]] = outcome.result  # type: ignore[assignment]  # of `Shard.apply`
        shard = self._shard
        # A sealed shard has errors in the place of results.
        if (shard.slices.units or shard.memory_bound.why) and shard.moved is None:
            return [list(map(self._explained, run)) for run in results]
        return results

    def _explained(self, result: OpResult) -> OpResult:
        """Returns the result with the real cause of a refusal, which the state itself does not know."""
        if result.many is not None and result.many.errors:
            errors = tuple(map(self._explained, result.many.errors))
            return replace(result, many=result.many._replace(errors=errors))
        if not result.error:
            return result
        bound = self._shard.memory_bound
        if bound.is_in(self._shard.state.policy):
            result = bound.explained(result)
        return self._shard.slices.explained(result)

    def _failed(self, part: _Part, why: HoldfastError) -> None:
        write = part.write
        write.entries_under_way -= 1
        index = self._group.applied_index
        count = part.end - part.start
        if count == len(write.ops):
            self._settle(write, why, index)
            return
        # The operations after a part that failed are not proposed: a frame's writes keep their order.
        rest = len(write.ops) - write.proposed
        if rest:
            message = "not proposed: an earlier part of the frame failed"
            refused = error(why.reason, message, leader=why.leader)
            tail = _Part(write, write.proposed, len(write.ops))
            write.proposed = len(write.ops)
            self._collect(write, tail, [refused] * rest, index, more=True)
            self._drop_from_queue(write)
        self._collect(write, part, [why] * count, index)

    def _collect(
        self,
        write: Write,
        part: _Part,
        answers: Sequence[OpResult | HoldfastError],
        index: int,
        *,
        more: bool = False,
    ) -> None:
        """Stores the outcomes for one part of a frame, and completes the frame after its last part.

        Pass `more` if another call follows.
        """
        if write.settled:
            return
        if write.outcomes is None:
            write.outcomes = [_NOT_PROPOSED] * len(write.ops)
        write.outcomes[part.start : part.end] = answers
        if not more and not write.entries_under_way and write.proposed == len(write.ops):
            self._settle(write, write.outcomes, index)

    # ---- ends ------------------------------------------------------------

    def overdue(self, write: Write) -> None:
        """Settles an overdue frame. Proposed operations end as unknown, and the others as refused."""
        unknown = deadline_passed("the outcome was known", Outcome.UNKNOWN)
        refused = deadline_passed("the write was proposed")
        index = self._group.applied_index
        if not write.proposed:
            write.behind = self._held_by
            self._settle(write, refused, index)
        elif write.outcomes is None and write.proposed == len(write.ops):
            self._settle(write, unknown, index)
        else:
            outcomes = write.outcomes or [_NOT_PROPOSED] * len(write.ops)
            for i, known in enumerate(outcomes):
                if known is _NOT_PROPOSED:
                    outcomes[i] = unknown if i < write.proposed else refused
            self._settle(write, outcomes, index)

    def _settle(self, write: Write, outcome: Outcomes | HoldfastError, index: int) -> None:
        if write.settled:
            return
        write.settled = True
        self._under_way.discard(write)
        try:
            write.done(outcome, index)
        except Exception:
            # A defect in one caller must not cost the other frames of the entry their answers.
            logger.exception("a write's callback failed")
        # The caller may hold the write. That reference cycle would keep the values until a garbage
        # collection.
        write.done = _ignore
        waiting, write.waiting = write.waiting, None
        for act in waiting or ():
            act()

    def refuse_queue(self, why: HoldfastError | None = None) -> None:
        """Refuses all writes that were not proposed, by default because this replica does not lead."""
        queue, self._queue = self._queue, deque()
        self.queue_bytes = self.queue_operations = 0
        if not queue:
            return
        why = why or self._circuit.refusal()
        for write in queue:
            self._refuse_rest(write, why)

    def _refuse_rest(self, write: Write, why: HoldfastError) -> None:
        """Refuses the unproposed operations of a frame that has left the queue."""
        index = self._group.applied_index
        if not write.proposed:
            self._settle(write, why, index)
            return
        tail = _Part(write, write.proposed, len(write.ops))
        write.proposed = len(write.ops)
        self._collect(write, tail, [why] * (tail.end - tail.start), index)

    def _drop_from_queue(self, write: Write) -> None:
        if self._queue and self._queue[0] is write:
            self._pop_first()


def _is_upkeep(ops: Sequence[Op]) -> bool:
    """Returns whether these writes only delete and renew keys, which frees space and keeps leases alive."""
    return all(
        op.kind in _ADDS_NOTHING if op.txn is None else _is_upkeep(op.txn.then + op.txn.otherwise)
        for op in ops
    )


def _is_independent(ops: Sequence[Op], earlier: Iterable[Sequence[Op]]) -> bool:
    """Returns whether the writes share no key with the earlier frames. A range may contain any key."""
    if all(op.kind == CONFIRM for op in ops):  # it changes no key
        return True
    keys = {key for op in ops for key in op.keys()}  # noqa: SIM118 - no dict
    has_range = any(op.range is not None for op in ops)
    return not any(
        has_range or op.range is not None or not keys.isdisjoint(op.keys())
        for frame in earlier
        for op in frame
    )
