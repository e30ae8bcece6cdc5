"""Decides which work a node accepts, which waits, and when the rest should return.

Every frame and every unary operation passes `refusal`. Calls of devices take several operations each, so they
first wait in a `Queue`, and are served in batches.

gRPC hands over one call in each pass of the event loop. If each started at once, each would pay for a Raft
round and a disk sync of its own, and the rest would wait inside gRPC, where nobody can answer them. So calls
that arrive close together are first collected, and then started together.

Each refused caller gets a later time than the one before it, at the pace at which calls are served. So a
fleet that arrives together returns as an even stream.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter, deque
from collections.abc import Callable
from typing import Final

from holdfast.errors import HoldfastError, Reason, error

from holdfast_node import limits
from holdfast_node.requests.context import NodeContext

BATCH_MAX: Final = 24
FEW: Final = 4
"""A call joins a running batch that has fewer calls left than this, unless others wait."""
QUIET_S: Final = 0.002
"""A batch starts when no call has arrived for this long."""
COLLECT_S_MAX: Final = 0.03
URGENT_S: Final = 15.0
"""When a refused call has less time left than this, others are about to expire inside gRPC."""
REFUSE_S_MAX: Final = 0.4
"""Only then does a batch wait this long for them, because a refusal costs half as much as a Sync."""
BATCH_S_MAX: Final = 0.5
"""A call that takes longer is waiting for its shard. Until it ends, calls for that shard hold up no batch.

A busy node must stay well below this. Otherwise batches pile up, and all other callers wait behind them.
"""
URGENT_FOR_S: Final = 0.1
SLOW_MAX: Final = 256
"""With this many such calls for one shard, its new ones are refused: their retries would fill the node."""
WAITING_MAX: Final = 512
"""With thousands of open calls, a pass of the garbage collector takes long enough to cause an election."""
RETURN_S_MIN, RETURN_S_MAX = 0.25, 600.0
CALM_S: Final = 10.0
"""After this long without a full batch, the times that were given out are forgotten."""

# Retry delay of refused callers: at least this, plus a random part of the time that the node needs for the
# operations it has accepted.
BUSY_RETRY_MS: Final = 50
BUSY_RETRY_MS_MAX: Final = 1000


def refusal(context: NodeContext, size_bytes: int, operations: int, timeout_ms: int) -> HoldfastError | None:
    """Why the node has no room for these operations. The caller counts accepted ones in `traffic`."""
    traffic = context.traffic
    if not operations:
        return None
    # A timeout above the default does not raise the limit: a patient caller must not take the room of others.
    milliseconds = max(1000, min(timeout_ms or limits.TIMEOUT_MS_DEFAULT, limits.TIMEOUT_MS_DEFAULT))
    operations_max = limits.NODE_IN_FLIGHT_OPERATIONS_A_SECOND * milliseconds // 1000
    if traffic.in_flight_bytes + size_bytes > limits.NODE_IN_FLIGHT_BYTES_MAX:
        held = f"{limits.NODE_IN_FLIGHT_BYTES_MAX} bytes"
    elif traffic.in_flight_operations + operations > operations_max:
        held = f"{traffic.in_flight_operations} operations"
    else:
        return None
    message = f"the node holds {held} of unanswered requests"
    return error(Reason.BUSY, message, retry_after_ms=retry_after_ms(context))


def stopped(context: NodeContext) -> HoldfastError | None:
    """The refusal of a node that shuts down. It still forwards unary calls to other nodes."""
    return error(Reason.STOPPED, "the node is shutting down") if context.closing else None


def retry_after_ms(context: NodeContext) -> int:
    """A random delay, so that callers refused together do not retry together."""
    needs_ms = 1000 * context.traffic.in_flight_operations // limits.NODE_IN_FLIGHT_OPERATIONS_A_SECOND
    return BUSY_RETRY_MS + random.randrange(max(BUSY_RETRY_MS, min(BUSY_RETRY_MS_MAX, needs_ms)))


def _busy(wait_s: float) -> HoldfastError:
    message = f"too many calls for devices are waiting: come back in {wait_s:.1f} s"
    return error(Reason.BUSY, message, retry_after_ms=int(1000 * wait_s))


class ReturnTimes:
    """Gives each refused caller a later time than the one before it."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self.reserved_until = 0.0

    def refusal(self, waiting: int, call_s: float) -> HoldfastError:
        """BUSY, with a time behind the waiting calls, each of which takes `call_s`."""
        now = self._now()
        wait_s = max(self.reserved_until - now, waiting * call_s, RETURN_S_MIN) + call_s
        if wait_s >= RETURN_S_MAX:
            return _busy(wait_s * random.uniform(0.5, 1))
        self.reserved_until = now + wait_s
        return _busy(wait_s)


class Queue:
    """Calls of devices that wait for their batch."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._waiting: deque[tuple[asyncio.Future[None], int]] = deque()  # each with its group
        self._working: dict[asyncio.Future[None], int] = {}
        self._overdue: dict[asyncio.Future[None], int] = {}  # of earlier batches
        self._started: Counter[int] = Counter()  # calls that have not ended, by group
        self._timer: asyncio.Handle | None = None  # None: idle
        self._call_s = 0.002  # a moving average over full batches
        self._arrived_at = self._urgent_at = self._full_at = 0.0
        self._times = ReturnTimes(now)
        self._is_full = False

    async def enter(self, timeout_s: float, group: int = 0, *, reserves: bool = True) -> Callable[[], None]:
        """Waits for a batch. Returns the function to call when the work is done, or waits for other calls.

        Raises BUSY. reserves: the refusal reserves a time to return; otherwise it names a short one.
        """
        self._arrived_at, patience_s = self._now(), limits.WAIT_SHARE * timeout_s
        room = min(WAITING_MAX, max(BATCH_MAX, patience_s / self._call_s))
        if len(self._waiting) > room or self._started[group] >= SLOW_MAX:
            if reserves and timeout_s < URGENT_S:
                self._urgent_at = self._arrived_at
            raise self._refusal(reserves)
        turn = asyncio.get_running_loop().create_future()
        if not self._waiting and 0 < len(self._working) < FEW:
            turn.set_result(None)
            self._working[turn] = group
        else:
            self._waiting.append((turn, group))
        if self._timer is None:  # not at once: the device port hands over many calls in one pass
            self._timer = asyncio.get_running_loop().call_soon(self._start)
        try:
            async with asyncio.timeout(patience_s):
                await turn
        except (TimeoutError, asyncio.CancelledError) as problem:
            self._leave(turn)
            raise (self._refusal(reserves) if isinstance(problem, TimeoutError) else problem) from None
        self._started[group] += 1
        left = [turn]

        def leave() -> None:
            if left:
                self._started[group] -= 1
                self._leave(left.pop())

        return leave

    def _start(self) -> None:
        stuck = set(self._overdue.values())
        while self._waiting and len(self._working) < BATCH_MAX:
            turn, group = self._waiting.popleft()
            if not turn.done():
                turn.set_result(None)
                if group not in stuck:
                    self._working[turn] = group
        self._is_full = len(self._working) == BATCH_MAX
        if self._is_full:
            if self._now() - self._full_at > CALM_S:
                self._times.reserved_until = 0.0
            self._full_at = self._now()
        self._timer = asyncio.get_running_loop().call_later(BATCH_S_MAX, self._end) if self._working else None

    def _leave(self, turn: asyncio.Future[None]) -> None:
        self._overdue.pop(turn, None)
        if turn in self._working:
            del self._working[turn]
            if not self._working:
                self._end()

    def _end(self) -> None:
        assert self._timer is not None, "a batch has one"
        self._timer.cancel()
        self._overdue |= self._working
        self._working.clear()
        if self._is_full:
            took_s = min(self._now() - self._full_at, BATCH_S_MAX)  # more was a pause of the process
            self._call_s += (took_s / BATCH_MAX - self._call_s) / 16
        self._collect(self._now())

    def _collect(self, began: float, seen: float = 0.0) -> None:
        quiet_s, limit_s = QUIET_S, COLLECT_S_MAX if len(self._waiting) < BATCH_MAX else 0
        if self._urgent_at > began - URGENT_FOR_S:
            quiet_s, limit_s = 4 * QUIET_S, REFUSE_S_MAX
        if self._waiting and self._arrived_at != seen and self._now() < began + limit_s:
            self._timer = asyncio.get_running_loop().call_later(
                quiet_s, self._collect, began, self._arrived_at
            )
        else:
            self._start()

    def _refusal(self, reserves: bool) -> HoldfastError:
        return (
            self._times.refusal(len(self._waiting), self._call_s) if reserves else _busy(random.uniform(1, 3))
        )
