"""Queues one namespace's requests before they are decoded, and starts them in chunks.

While another namespace is active, chunks are small, and only a few are in progress. That bounds the work that
another namespace finds ahead of it in the event loop, in the WAL and on the followers. Each queue starts
about one chunk per pass of the loop, so busy namespaces take turns. Work that finds its queue empty starts
immediately.

On a node that a flood keeps busy, a request waits at each of its steps. A queue therefore gives way while
another namespace has light traffic: it has fewer chunks in progress, and leaves gaps between them.

Invariants:
- Requests start in order of arrival. Only a renewal whose caller has nothing else waiting, and the later
  operations of a call that has started, may go first.
- A request waits at most LIMIT_WAIT_S for a limit, and at most half of its timeout in total. It is then
  refused with BUSY, unless it is a delete or renewal that the rates let pass.
"""

from __future__ import annotations

import asyncio
import math
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast.errors import HoldfastError, Reason, error

from holdfast_node import limits
from holdfast_node.cache.op import READ_KINDS, Op
from holdfast_node.quotas.tenants.rates import CHUNK_S, Bucket, Rates, Upkeep

# Costs are measured in keys. This many bytes cost as much as one key.
KEY_COST_BYTES: Final = limits.KIB
CHUNK_COST: Final = 128
"""The target cost of a chunk, about half a millisecond of the event loop.

An operation is not divided, so a chunk may cost more.
"""
CALL_COST: Final = 4
"""The cost of a call on top of its keys, which only this node's event loop pays."""
IN_PROGRESS_COST: Final = 8 * CHUNK_COST
GIVING_WAY_COST: Final = 2 * CHUNK_COST
GIVING_WAY_COST_PER_S: Final = 40_000
"""The cost that a queue may have in progress, and start per second, while it yields to light traffic.

Both include CALL_COST.
"""
READ_SHARE: Final = 0.25
"""The cost of a read relative to a write, when a queue slows down for other namespaces.

A read needs no sync and no work from the followers.
"""
STUCK_FACTOR: Final = 4
STUCK_S_MIN, STUCK_S_MAX = 0.02, 0.2
"""A chunk is stuck once it takes STUCK_FACTOR times as long as quick ones, within these bounds.

It then no longer counts as in progress, so that a shard without a leader does not stop the others.
"""
STUCK_GROWTH: Final = 1.25
"""The factor by which each slow response raises the stuck threshold.

A quick response lowers it immediately.
"""
LIMIT_WAIT_S: Final = 0.5
NOTICE_S: Final = 0.2
WAIT_SHARE: Final = 0.5
SLEEP_S_MIN: Final = 0.002
PAUSE_S_MAX: Final = 0.05
"""The longest pause after a large operation, while a queue slows down for other namespaces."""
WAITING_COST_MAX: Final = 16_384
"""The queued cost beyond which a stream that has a waiting frame is no longer read."""
REST_FACTOR: Final = 25
REST_S_MAX: Final = 2.0
"""A refused caller is delayed REST_FACTOR times as long as the refusal took, up to this limit."""
_BEYOND_SHARE: Final = error(
    Reason.BUSY,
    "the request could not start within half of its timeout: either the timeout is too short, or the"
    " namespace has sent more than its share of this node",
    retry_after_ms=int(1000 * LIMIT_WAIT_S),
)
LIGHT_S: Final = 0.5
"""How long a request that did not wait counts as light traffic.

This must be at least the report interval, because reports inform the other nodes.
"""


class Chunk:
    """Operations that started together. Pass the chunk to `Queue.end` when they are answered.

    Attributes:
        unanswered: A counter with which the owner tracks the remaining operations.
    """

    __slots__ = ("calls", "cost", "deposit", "reads", "started_at", "unanswered")
    unanswered: int

    def __init__(self, cost: int, calls: int, reads: int, deposit: float, now: float) -> None:
        self.cost, self.calls, self.reads, self.deposit, self.started_at = cost, calls, reads, deposit, now


class Work(ABC):
    """An entry in a tenant's queue: a frame, or unary calls that have arrived together.

    Attributes:
        cost: The cost, estimated without decoding.
        calls: The number of calls that one chunk of this work answers.
        unary: The operation of the first call, or None for a frame, whose client spreads out its own retries.
        limit_at: When the work stops waiting for a rate limit.
        late_at: When the work stops waiting for its turn.
        refusal: The error with which a part was refused. The rest is refused too, or later writes would
            overtake that part.
    """

    calls = 1
    unary: Op | None = None

    def __init__(self, operations: int, size_bytes: int, now: float, deadline: float) -> None:
        self.cost = operations + size_bytes // KEY_COST_BYTES
        self.deadline = deadline
        self.late_at = now + WAIT_SHARE * (deadline - now)
        self.limit_at = min(self.late_at, now + LIMIT_WAIT_S)
        self.refusal: HoldfastError | None = None

    @abstractmethod
    def is_over(self) -> bool:
        """Returns whether nothing is left to start or refuse."""

    @abstractmethod
    def upkeep(self) -> Upkeep | None:
        """Classifies the next operation as a delete or a lease renewal, or returns None if neither."""

    @abstractmethod
    def take(self, keys_max: float, bytes_max: float) -> Sequence[Op]:
        """Decodes at least one more operation, and returns the valid ones. The queue calls `start` next."""

    @abstractmethod
    def start(self, chunk: Chunk) -> None:
        """Starts the operations that the last call of `take` has decoded."""

    @abstractmethod
    def refuse(self, exc: HoldfastError) -> int:
        """Refuses the operations up to the next delete or renewal, and returns the cost of doing so."""


class LightTraffic:
    """Tracks which namespaces have light traffic, meaning that a recent request did not wait.

    Each node has one instance. The queues of other namespaces slow down for light traffic. A flood always
    waits, so no queue slows down for a flood.
    """

    def __init__(self) -> None:
        self._until: dict[str, float] = {}  # in ascending order of time
        self._elsewhere: Sequence[str] = ()
        self._elsewhere_until = -math.inf

    def record(self, namespace: str, now: float) -> None:
        """Marks a namespace as having light traffic, after one of its requests did not wait.

        Requests from workers and unknown callers are ignored.
        """
        if namespace not in ("", JOBS_NAMESPACE):
            self._until.pop(namespace, None)
            self._until[namespace] = now + LIGHT_S

    def learn(self, elsewhere: Sequence[str], until: float) -> None:
        """Records the namespaces that have light traffic on other nodes."""
        self._elsewhere, self._elsewhere_until = elsewhere, until

    def here(self, now: float) -> set[str]:
        """Returns the namespaces that have light traffic on this node."""
        self._until = {name: until for name, until in self._until.items() if now < until}
        return set(self._until)

    def has_other_than(self, namespace: str, now: float) -> bool:
        """Returns whether another namespace has light traffic, on any node."""
        for name, until in reversed(self._until.items()):
            if name != namespace:
                if now < until:
                    return True
                break
        return now < self._elsewhere_until and any(name != namespace for name in self._elsewhere)


class Queue:
    """Starts a namespace's requests in order, within its rate limits and its share of the node.

    Attributes:
        is_needed: Whether requests must go through the queue.
        waiting_cost: The total cost of the queued requests.
        limit_listeners: Callbacks that run while a limit holds up requests, at most every NOTICE_S.
    """

    def __init__(self, rates: Rates, light: LightTraffic, now: Callable[[], float]) -> None:
        self.rates = rates
        self._light = light
        self.is_needed = False
        self.waiting_cost = 0
        self.limit_listeners: dict[Callable[[], None], None] = {}
        self._notice_at = 0.0
        self._now = now
        self._is_shared = False
        self._waiting: deque[Work] = deque()
        self._in_progress: dict[Chunk, None] = {}  # the oldest first
        self._in_progress_cost = self._in_progress_calls = 0
        self._stuck_s = STUCK_S_MIN
        self._timer: asyncio.Handle | None = None
        self._waits_for: Bucket | None = None
        self._waits_for_capacity = self._is_running = False
        self._rest_until = self._paced_until = 0.0
        self._late_at = 0.0  # the latest `late_at` of the waiting work

    def configure(self, *, is_shared: bool) -> None:
        """Updates the queue after the rates or the active namespaces have changed.

        `is_shared` says whether another namespace is active.
        """
        self._is_shared = is_shared
        self.is_needed = is_shared or bool(self.rates.buckets or self._waiting)
        if self._waiting:
            self._run_after(0.0)

    def enter(self, work: Work, *, may_go_first: bool) -> None:
        """Adds work to the queue, and starts it immediately if it need not wait.

        `may_go_first` means that the work is a single operation that need not follow any other.
        """
        now = self._now()
        if not self._waiting:
            self._waiting.append(work)
            self.waiting_cost, self._late_at = work.cost, work.late_at
            if not self._is_running:
                self._run()
            if not self._waiting:
                self._light.record(self.rates.namespace, now)
            return
        if may_go_first and work.upkeep() is Upkeep.RENEWAL and self.rates.lets_go_first(now):
            self._start(work, now, is_charged=True)
            return
        if self._late_at - work.late_at > (work.late_at - now) / 2:  # its turn may come after its deadline
            asyncio.get_running_loop().call_later(work.late_at - now, self._refuse_hurried, work)
        self._late_at = max(self._late_at, work.late_at)
        is_first_due = True
        for earlier in reversed(self._waiting):  # they must not make it miss its deadline
            if earlier.limit_at <= work.limit_at:
                is_first_due = False
                break
            earlier.limit_at = work.limit_at
        self._waiting.append(work)
        self.waiting_cost += work.cost
        if is_first_due and not self._is_running:
            self._run()

    def start_now(self, work: Work) -> None:
        """Starts further operations of already admitted calls at once, and charges them to the rates.

        A refusal would waste the calls' earlier operations.
        """
        while not work.is_over():
            self._start(work, self._now(), is_charged=False)

    def _refuse_hurried(self, work: Work) -> None:
        while not work.is_over() and work is not self._waiting[0]:
            exhausted = self.rates.exhausted(now := self._now())
            work.refuse(self._limit_refusal(work, exhausted, now) if exhausted else _BEYOND_SHARE)

    def _limit_refusal(self, work: Work, exhausted: Bucket, now: float) -> HoldfastError:
        if work.unary is None:
            return self.rates.refusal(exhausted, now)
        operations, reads, written_bytes, _ = _measure([work.unary])
        at = self.rates.retry_at(operations, written_bytes, reads, now, work.deadline - LIMIT_WAIT_S / 2)
        return self.rates.refusal(exhausted, now, at - max(now, self._rest_until))  # minus the delay

    def end(self, chunk: Chunk) -> None:
        """Records that a chunk has been answered, or that its caller has gone. Call this once per chunk."""
        now = self._now()
        stuck_s = min(STUCK_FACTOR * (now - chunk.started_at), STUCK_GROWTH * self._stuck_s, STUCK_S_MAX)
        self._stuck_s = max(STUCK_S_MIN, stuck_s)
        if chunk.reads:
            self.rates.settle(chunk.reads, chunk.deposit, now)
        if chunk in self._in_progress:
            self._forget(chunk)
        if self._waits_for_capacity or (chunk.deposit and self._waits_for):
            self._run_after(0.0)

    def rest_until(self, took_s: float) -> float:
        """Returns the time until which to delay a caller whose refusal cost the node `took_s` seconds."""
        now = self._now()
        self._rest_until = min(max(self._rest_until, now) + REST_FACTOR * took_s, now + REST_S_MAX)
        return self._rest_until

    def _forget(self, chunk: Chunk) -> None:
        del self._in_progress[chunk]
        self._in_progress_cost -= chunk.cost
        self._in_progress_calls -= chunk.calls

    def _run_after(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        loop, self._waits_for_capacity = asyncio.get_running_loop(), False
        if seconds:
            self._timer = loop.call_later(max(seconds, SLEEP_S_MIN), self._run)
        else:
            self._timer = loop.call_soon(self._run)

    def _run(self) -> None:
        """Starts or refuses waiting operations, up to the budget for one pass of the event loop."""
        waiting, now = self._waiting, self._now()
        budget = CHUNK_COST if self._is_shared else limits.FRAME_OPERATIONS_MAX
        self._is_running, self._waits_for_capacity = True, False
        try:
            while waiting:
                if waiting[0].is_over():
                    self.waiting_cost -= waiting.popleft().cost
                elif budget <= 0:
                    self._run_after(0.0)
                    return
                elif cost := self._step(waiting[0], now):
                    budget -= cost
                else:
                    return
        finally:
            self._is_running = False
        self._wait_for(None, now)
        self.configure(is_shared=self._is_shared)

    def _step(self, work: Work, now: float) -> int:
        """Starts or refuses the next operations, and returns their cost.

        Returns 0 and sets a timer if they must wait.
        """
        exhausted = self.rates.exhausted(now)
        self._wait_for(exhausted, now)
        if work.refusal is None and exhausted and now >= work.limit_at:
            work.refusal = self.rates.refusal(exhausted, now)
        elif work.refusal is None and now >= work.late_at:
            work.refusal = _BEYOND_SHARE
        if not (exhausted or work.refusal):
            return 0 if self._must_wait(now) else self._start(work, now, is_charged=False)
        if bucket := self.rates.bucket_for(work.upkeep(), now):
            if self._must_wait(now):
                return 0
            bucket.take(1, now)
            return self._start(work, now, is_charged=True)
        if work.refusal is not None:
            return work.refuse(self._limit_refusal(work, exhausted, now) if exhausted else work.refusal)
        assert exhausted is not None
        wait_s = min(work.limit_at - now, -exhausted.balance(now) / exhausted.rate)
        self._run_after(min(wait_s, CHUNK_S) if work.upkeep() else wait_s)  # its own bucket fills meanwhile
        return 0

    def _must_wait(self, now: float) -> bool:
        """Returns whether the next chunk must wait for other namespaces, and sets a timer if so."""
        if not self._is_shared:
            return False
        cost_max, call_cost = IN_PROGRESS_COST, 0
        if self._light.has_other_than(self.rates.namespace, now):
            cost_max, call_cost = GIVING_WAY_COST, CALL_COST
            if (left_s := self._paced_until - now) > 0:
                self._run_after(left_s)
                return True
        else:
            self._paced_until = 0.0
        while self._in_progress_cost + call_cost * self._in_progress_calls >= cost_max:
            oldest = next(iter(self._in_progress))
            if (left_s := oldest.started_at + self._stuck_s - now) > 0:
                self._run_after(left_s)
                self._waits_for_capacity = True
                return True
            self._forget(oldest)
        return False

    def _wait_for(self, bucket: Bucket | None, now: float) -> None:
        if bucket is not None and now >= self._notice_at:
            self._notice_at = now + NOTICE_S
            for listener in self.limit_listeners:
                listener()
        if bucket is not self._waits_for:
            for each in self.rates.buckets:
                each.record_waiting(now, is_waiting=each is bucket)
            self._waits_for = bucket

    def _start(self, work: Work, now: float, *, is_charged: bool) -> int:
        """Starts the next chunk of the work, and returns its cost.

        `is_charged` means that the rates have already let a single operation pass.
        """
        keys_max, bytes_max = (1, math.inf) if is_charged else self.rates.chunk_max()
        if self._is_shared:
            keys_max, bytes_max = min(keys_max, CHUNK_COST), min(bytes_max, CHUNK_COST * KEY_COST_BYTES)
        operations, reads, written_bytes, keys = _measure(work.take(keys_max, bytes_max))
        deposit = 0.0 if is_charged else self.rates.charge(max(1, operations), written_bytes, reads, now)
        chunk = Chunk(max(1, keys + written_bytes // KEY_COST_BYTES), work.calls, reads, deposit, now)
        self._in_progress[chunk] = None
        self._in_progress_cost += chunk.cost
        self._in_progress_calls += chunk.calls
        cost = chunk.cost + CALL_COST * work.calls
        # One chunk can be saved up, so small requests that arrive together do not wait for each other.
        saved_s = CHUNK_COST / GIVING_WAY_COST_PER_S
        paced_cost = cost - reads * (1 - READ_SHARE)
        paced_until = max(self._paced_until, now - saved_s) + paced_cost / GIVING_WAY_COST_PER_S
        self._paced_until = min(paced_until, now + PAUSE_S_MAX)
        work.start(chunk)
        return cost


def _measure(ops: Sequence[Op]) -> tuple[int, int, int, int]:
    """Returns the number of rate-limited operations, reads, bytes written and keys touched."""
    operations = reads = written_bytes = further_keys = 0
    for op in ops:
        count = 1
        if op.many is not None:
            count = len(op.many.keys)
            if op.many.values:
                written_bytes += sum(map(len, op.many.keys)) + sum(map(len, op.many.values))
        elif op.value:
            written_bytes += len(op.key) + len(op.value)
        elif op.txn is not None:
            count = max(1, len(op.txn.then), len(op.txn.otherwise))
            written_bytes += _measure(op.txn.then + op.txn.otherwise)[2]
        elif op.range is not None:
            further_keys += op.limit or limits.DELETE_KEYS_MAX
        operations += count
        if op.kind in READ_KINDS:
            reads += count
    return operations, reads, written_bytes, operations + further_keys
