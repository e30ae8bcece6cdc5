"""Decides which work a node accepts, which work waits, and when refused callers should retry.

Every frame and every unary operation passes `refusal`, and then the queue of its tenant (quotas/tenants/).
Device calls take several operations each, so they first wait in a `Queue`, and are served in batches.

Each refused caller gets a later retry time than the one before it, at the pace at which calls are served. A
fleet that arrives all at once therefore returns as an even stream.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter, deque
from collections.abc import Callable
from typing import Final

from holdfast.errors import HoldfastError, Reason, error

from holdfast_node import limits
from holdfast_node.quotas.tenants.tenants import Tenant
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext

BATCH_MAX: Final = 64
JOINABLE_BATCH_SIZE: Final = 8
"""The size below which a running batch accepts new calls, provided that no others are waiting."""
BATCH_S_MAX: Final = 0.5
"""The longest time that a batch may hold up the next one.

A call that takes longer is waiting for its shard. Until it ends, calls for that shard hold up no batch. A
busy node must stay well below this time, or batches pile up and all other callers wait behind them.
"""
SLOW_MAX: Final = 256
"""The most unfinished calls for one shard.

Further calls are refused, because their retries would fill the node.
"""
WAITING_MAX: Final = 40_000
"""The most calls that may wait.

A refusal costs half as much as a Sync, so a call waits whenever its deadline allows.
"""
ARRIVAL_SHARE: Final = 0.4
"""The share of a call's cost that is spent reading it.

An arriving fleet slows the batches down, but only for a while.
"""
RETRY_S_MIN, RETRY_S_MAX = 0.25, 600.0
CALM_S: Final = 10.0
"""The time without a full batch after which the reserved retry times are forgotten."""

# Retry delay of refused callers: at least this, plus a random part of the time that the node needs for the
# operations it has accepted.
BUSY_RETRY_MS: Final = 50
BUSY_RETRY_MS_MAX: Final = 1000


def refusal(
    context: NodeContext, tenant: Tenant, size_bytes: int, operations: int, timeout_ms: int
) -> HoldfastError | None:
    """Returns BUSY if the node has no capacity for these operations, and otherwise None.

    The caller must pass accepted operations to `context.hold`.
    """
    traffic = context.traffic
    if not operations:
        return None
    # A timeout above the default does not raise the limit, so that a caller cannot use it to take others'
    # capacity.
    milliseconds = max(1000, min(timeout_ms or limits.TIMEOUT_MS_DEFAULT, limits.TIMEOUT_MS_DEFAULT))
    operations_max = limits.NODE_IN_FLIGHT_OPERATIONS_A_SECOND * milliseconds // 1000
    bytes_max = int(limits.NODE_IN_FLIGHT_BYTES_MAX * context.buffers_share)
    if traffic.in_flight_bytes + size_bytes > bytes_max:
        held = f"{bytes_max} bytes"
    elif traffic.in_flight_operations + operations > operations_max:
        held = f"{traffic.in_flight_operations} operations"
    else:
        return None
    most = limits.NODE_IN_FLIGHT_OPERATIONS_A_SECOND * limits.TIMEOUT_MS_DEFAULT // 1000
    if _fits_reserve(tenant.held_bytes, traffic.in_flight_bytes, size_bytes, bytes_max) and _fits_reserve(
        tenant.held_operations, traffic.in_flight_operations, operations, most
    ):
        return None
    message = f"the node holds {held} of unanswered requests"
    return error(Reason.BUSY, message, retry_after_ms=retry_after_ms(context))


def _fits_reserve(own: int, total: int, more: int, capacity: int) -> bool:
    """Returns whether a lightly loaded namespace may exceed the capacity that others have filled."""
    is_light = own + more <= capacity // limits.LIGHT_TENANT_PARTS and own < total
    return is_light and total + more <= capacity + capacity // limits.RESERVE_PARTS


def stopped(context: NodeContext) -> HoldfastError | None:
    """Returns STOPPED if the node is shutting down. Such a node still forwards unary calls to others."""
    return error(Reason.STOPPED, "the node is shutting down") if context.closing else None


def retry_after_ms(context: NodeContext) -> int:
    """Returns a random retry delay, so that callers refused together do not retry together."""
    needs_ms = 1000 * context.traffic.in_flight_operations // limits.NODE_IN_FLIGHT_OPERATIONS_A_SECOND
    return BUSY_RETRY_MS + random.randrange(max(BUSY_RETRY_MS, min(BUSY_RETRY_MS_MAX, needs_ms)))


def _busy(wait_s: float) -> HoldfastError:
    message = f"too many device calls are waiting: retry in {wait_s:.1f} s"
    return error(Reason.BUSY, message, retry_after_ms=int(1000 * wait_s))


class RetryTimes:
    """Gives each refused caller a later retry time than the one before it."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self.reserved_until = 0.0

    def refusal(self, waiting: int, call_s: float) -> HoldfastError:
        """Returns BUSY with a retry time after the waiting calls, each of which takes `call_s`."""
        now = self._now()
        wait_s = max(self.reserved_until - now, waiting * call_s, RETRY_S_MIN) + call_s
        if wait_s >= RETRY_S_MAX:
            return _busy(wait_s * random.uniform(0.5, 1))
        self.reserved_until = now + wait_s
        return _busy(wait_s)


class Ticket:
    """A call's position in the queue.

    `then` is called when its batch starts, or with BUSY if that is too late.
    """

    __slots__ = ("call", "group", "has_started", "then")

    def __init__(self, call: Call, group: int, then: Callable[[Ticket, HoldfastError | None], None]) -> None:
        self.call = call
        self.group = group
        self.then = then
        self.has_started = False


class Queue:
    """A queue that starts device calls in batches. A waiting call has no task and no timer."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[Ticket] = deque()
        self._working: set[Ticket] = set()
        self._overdue: set[Ticket] = set()  # The unfinished calls of earlier batches.
        self._started: Counter[int] = Counter()  # calls that have not ended, by group
        self._timer: asyncio.Handle | None = None  # None while the queue is idle.
        self._call_s = 0.0005  # a moving average over full batches
        self._full_at = 0.0
        self._arrivals = 0  # since the batch began
        self._times = RetryTimes(now)
        self._is_full = False

    def enter(self, ticket: Ticket, *, reserves: bool = True) -> None:
        """Queues a call, or raises BUSY. Once the call has started, its owner must call `leave`.

        If `reserves` is true, a refusal reserves a retry time. Otherwise it suggests a short delay.
        """
        self._arrivals += 1
        wait_s_max = limits.WAIT_SHARE * (ticket.call.deadline - self._now())
        capacity = min(WAITING_MAX, max(BATCH_MAX, wait_s_max / self._call_s))
        if len(self._waiting) > capacity or self._started[ticket.group] >= SLOW_MAX:
            raise self._refusal() if reserves else _busy(random.uniform(1, 3))
        if not self._waiting and 0 < len(self._working) < JOINABLE_BATCH_SIZE:
            self._working.add(ticket)
            self._begin(ticket)
            return
        self._waiting.append(ticket)
        if self._timer is None:  # deferred: further calls arrive in this pass of the loop
            self._timer = self._loop.call_soon(self._start)

    def leave(self, ticket: Ticket) -> None:
        """Removes a call that has finished or is waiting for other calls. Repeating it has no effect."""
        if ticket.has_started:
            ticket.has_started = False
            self._started[ticket.group] -= 1
            if not self._started[ticket.group]:
                del self._started[ticket.group]
            self._overdue.discard(ticket)
            if ticket in self._working:
                self._working.remove(ticket)
                if not self._working:
                    self._end()

    def _begin(self, ticket: Ticket) -> None:
        ticket.has_started = True
        self._started[ticket.group] += 1
        ticket.then(ticket, None)

    def _start(self) -> None:
        stuck, now = {ticket.group for ticket in self._overdue}, self._now()
        for _ in range(min(len(self._waiting), 2 * BATCH_MAX)):  # refusals take time too
            ticket = self._waiting.popleft()
            call = ticket.call
            if call.is_over:
                continue
            is_late = now - call.began > limits.WAIT_SHARE * (call.deadline - call.began)
            if is_late or self._started[ticket.group] >= SLOW_MAX:
                ticket.then(ticket, self._refusal())
                continue
            if ticket.group not in stuck:
                self._working.add(ticket)
            self._begin(ticket)
            if len(self._working) == BATCH_MAX:
                break
        self._is_full = len(self._working) == BATCH_MAX
        if self._is_full:
            if now - self._full_at > CALM_S:
                self._times.reserved_until = 0.0
            self._full_at, self._arrivals = now, 0
        if self._working:
            self._timer = self._loop.call_later(BATCH_S_MAX, self._end)
        else:
            self._timer = self._loop.call_soon(self._start) if self._waiting else None

    def _end(self) -> None:
        assert self._timer is not None, "a batch has one"
        self._timer.cancel()
        self._overdue |= self._working
        self._working.clear()
        if self._is_full:
            # Anything longer was a pause of the process.
            took_s = min(self._now() - self._full_at, BATCH_S_MAX)
            calls = BATCH_MAX + ARRIVAL_SHARE * max(0, self._arrivals - BATCH_MAX)
            self._call_s += (took_s / calls - self._call_s) / 16
        self._timer = self._loop.call_soon(self._start)

    def _refusal(self) -> HoldfastError:
        # Count only half of the queue, so that the first devices return before it is empty.
        return self._times.refusal(len(self._waiting) // 2, self._call_s)
