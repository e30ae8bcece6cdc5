"""Paces writes with idempotency keys before they are proposed, so that a burst blocks no one else.

A frame passes immediately while record_budget.py has credit. Otherwise it waits in a *lane*, and the lanes
share the credit equally in bytes (fair queueing). A leader knows a caller only by its user, and without
access control all callers are one user. Each user therefore has a lane for each frame size, so that a single
write overtakes a bulk load, and a small response overtakes large ones.

Invariants:
- A waiting frame is started or refused once, within WAIT_SHARE of its timeout. A refused frame has no effect.
- Frames wait only at a serving leader. Elsewhere they are started, and the shard refuses them.
- Frames may overtake each other. They hold only unary calls, which have no order.

The module uses callbacks on the node's loop thread instead of asyncio. See
docs/internals/state-machine.md#pacing.
"""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from holdfast.errors import HoldfastError, Reason, error

from holdfast_node.cache.encoding.commands import Run, encode_batch
from holdfast_node.cache.op import Op
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.shard import record_budget
from holdfast_node.shard.context import ShardContext
from holdfast_node.shard.leader_tasks import LeaderTasks
from holdfast_node.shard.record_budget import RecordBudget, record_bytes

QUIET_PARTS: Final = 16
"""While the session table is below 1/QUIET_PARTS of its limit, writes are not paced or counted."""
TICK_S: Final = 0.02
WAIT_SHARE: Final = 0.5
WAITING_MAX: Final = 4096
"""The number of waiting operations beyond which only lanes below their share accept more.

No lane accepts more beyond twice this number. Waiting operations use up capacity on two nodes, which other
requests need too.
"""
SWEEP_S: Final = 0.5
SWEEP_SESSIONS_MAX: Final = 256
SWEEP_RECORDS_MIN: Final = 8
"""The fewest expired records that are worth a sweep.

A sweep prolongs its session, which for fewer records would cost about as much space as it frees.
"""
RECENT_S: Final = 10.0
_SWEEP: Final = "sweep"
_TOO_FAST: Final = error(
    Reason.BUSY,
    "the shard is receiving more writes with idempotency keys than it has room to remember: retry later, and"
    " send bulk loads more slowly or with request ids",
    retry_after_ms=1000,
)


class _Frame(NamedTuple):
    """A frame of writes that the pacer delays. In a lane, the one closest to its timeout goes first."""

    refused_at: float
    number: int
    size_bytes: int
    operations: int
    start: Callable[[], object]
    refuse: Callable[[HoldfastError], None]


@dataclass(order=True, slots=True)
class _Lane:
    """The waiting frames of one user and size class.

    Attributes:
        turn: The value of `KeyedPacer._served` at which the lane's next frame is due.
    """

    turn: float
    name: tuple[bytes, int]
    frames: list[_Frame] = field(default_factory=list)  # a heap
    operations: int = 0


class KeyedPacer:
    """Delays writes with idempotency keys at a shard's leader, so that a burst blocks no one else."""

    def __init__(self, shard: ShardContext, tasks: LeaderTasks) -> None:
        self._shard = shard
        self._tasks = tasks
        self._budget = RecordBudget(shard)
        self._quiet_bytes = record_budget.TABLE_BYTES // QUIET_PARTS
        self._lanes: dict[tuple[bytes, int], _Lane] = {}
        self._turns: list[_Lane] = []  # the same lanes, as a heap
        self._served = 0.0  # the bytes that a lane would have got if it had always been waiting
        self._operations = 0
        self._numbers = itertools.count()
        self._is_ticking = False
        self._sweep_at = -math.inf
        self._slowed_at = -math.inf

    def has_slowed_lately(self) -> bool:
        """Returns whether a write has had to wait within the last RECENT_S."""
        return self._shard.clock.monotonic() < self._slowed_at + RECENT_S

    def admits(self, session: bytes, ops: Sequence[Op]) -> bool:
        """Returns whether a frame may be proposed now, and charges the budget if necessary.

        Call this once per frame, for any kind of session. If it returns False, pass the frame to `hold`.
        """
        if not session.startswith(IDEMPOTENT) or self._shard.state.sessions.byte_count < self._quiet_bytes:
            return True
        size_bytes = record_bytes(self._shard.state, session, ops)
        if not size_bytes or not self._serves():
            return True
        return not self._lanes and self._budget.spend(size_bytes)

    def hold(
        self,
        session: bytes,
        ops: Sequence[Op],
        deadline: float,
        start: Callable[[], object],
        refuse: Callable[[HoldfastError], None],
    ) -> None:
        """Queues a frame, and calls either `start` or `refuse`, possibly before returning."""
        now = self._slowed_at = self._shard.clock.monotonic()
        size_bytes = record_bytes(self._shard.state, session, ops)
        name = session, size_bytes.bit_length() // 2  # sizes within a factor of four
        lane = self._lanes.get(name)
        if not self._has_capacity(lane):
            refuse(_TOO_FAST)
            return
        if lane is None:
            lane = self._lanes[name] = _Lane(self._served + size_bytes, name)
            heapq.heappush(self._turns, lane)
        refused_at = now + WAIT_SHARE * (deadline - now)
        frame = _Frame(refused_at, next(self._numbers), size_bytes, len(ops), start, refuse)
        heapq.heappush(lane.frames, frame)
        lane.operations += frame.operations
        self._operations += frame.operations
        self._start_frames()
        self._tick_soon()

    def _serves(self) -> bool:
        shard = self._shard
        return shard.group.leader == shard.node and shard.moved is None and not shard.group.stopped

    def _has_capacity(self, lane: _Lane | None) -> bool:
        if self._operations < WAITING_MAX:
            return True
        is_below_share = lane is None or lane.operations < WAITING_MAX / len(self._lanes)
        return is_below_share and self._operations < 2 * WAITING_MAX

    def _start_frames(self) -> None:
        """Starts waiting frames, taking the lanes in turn, until the budget runs out of credit."""
        while self._turns:
            lane = self._turns[0]
            if not lane.frames:
                del self._lanes[heapq.heappop(self._turns).name]
                continue
            if self._serves() and not self._budget.spend(lane.frames[0].size_bytes):
                return
            frame = self._pop_first(lane)
            self._served += frame.size_bytes / len(self._lanes)
            if lane.frames:
                lane.turn = max(lane.turn, self._served) + lane.frames[0].size_bytes
                heapq.heapreplace(self._turns, lane)
            else:
                del self._lanes[heapq.heappop(self._turns).name]
            frame.start()

    def _pop_first(self, lane: _Lane) -> _Frame:
        frame = heapq.heappop(lane.frames)
        lane.operations -= frame.operations
        self._operations -= frame.operations
        return frame

    def _tick_soon(self) -> None:
        if self._lanes and not self._is_ticking:
            self._is_ticking = True
            self._shard.driver.call_at(self._shard.clock.monotonic() + TICK_S, self._tick)

    def _tick(self) -> None:
        now = self._shard.clock.monotonic()
        self._is_ticking = False
        self._start_frames()
        self._tick_soon()
        for lane in list(self._turns):
            while lane.frames and lane.frames[0].refused_at <= now:
                self._pop_first(lane).refuse(_TOO_FAST)
        if self._lanes and now >= self._sweep_at and self._tasks.may_stamp:
            self._sweep_at = now + SWEEP_S
            self._sweep(now)

    def _sweep(self, now: float) -> None:
        """Proposes an entry without operations, to free the expired idempotency records of idle users.

        `apply` drops a session's records only in its own runs, or when the last of them has expired.
        """
        idle = self._shard.state.sessions.with_expired_keys(self._shard.time_ms(), SWEEP_RECORDS_MIN)
        runs = [Run(session, 0, (), "") for session in idle[:SWEEP_SESSIONS_MAX]]
        if runs:
            self._tasks.propose(_SWEEP, lambda stamp_ms: encode_batch(stamp_ms, runs), now)
