"""Serves calls in batches, queues those that will be in time, and tells the others when to return.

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
from contextvars import ContextVar
from typing import Final

from holdfast.errors import HoldfastError, Reason, error

BATCH_MAX: Final = 24
FEW: Final = 4
"""A call joins a running batch that has fewer calls left than this, unless others wait."""
QUIET_S: Final = 0.002
"""A batch starts when no call has arrived for so long."""
COLLECT_S_MAX: Final = 0.03
URGENT_S: Final = 15.0
"""When a refused call has less time left than this, others are about to expire inside gRPC."""
REFUSE_S_MAX: Final = 0.4
"""Only then does a batch wait so long for them, because a refusal costs half as much as a Sync."""
BATCH_S_MAX: Final = 0.5
"""A call that takes longer is waiting for its shard. Until it ends, calls for that shard hold up no batch.

A busy node must stay well below this. Otherwise batches pile up, and all other callers wait behind them.
"""
URGENT_FOR_S: Final = 0.1
SLOW_MAX: Final = 256
"""With so many such calls for one shard, its new ones are refused: their retries would fill the node."""
WAITING_MAX: Final = 512
"""With thousands of open calls, a pass of the garbage collector takes long enough to cause an election."""
RETURN_S_MIN, RETURN_S_MAX = 0.25, 600.0
CALM_S: Final = 10.0
"""After so long without a full batch, the times that were given out are forgotten."""

on_start: ContextVar[Callable[[], None]] = ContextVar("on_start", default=lambda: None)
"""Called when the call of this task leaves a queue. The device port then sends the next one."""


def _busy(wait_s: float) -> HoldfastError:
    message = f"too many calls for devices are waiting: come back in {wait_s:.1f} s"
    return error(Reason.BUSY, message, retry_after_ms=int(1000 * wait_s))


class ReturnTimes:
    """Gives each refused caller a later time than the one before it."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self.booked_until = 0.0

    def refusal(self, waiting: int, call_s: float) -> HoldfastError:
        """BUSY, with a time behind so many waiting calls, each of which takes `call_s`."""
        now = self._now()
        wait_s = max(self.booked_until - now, waiting * call_s, RETURN_S_MIN) + call_s
        if wait_s >= RETURN_S_MAX:
            return _busy(wait_s * random.uniform(0.5, 1))
        self.booked_until = now + wait_s
        return _busy(wait_s)


class Admission:
    """One queue."""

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

    async def enter(self, timeout_s: float, group: int = 0, *, books: bool = True) -> Callable[[], None]:
        """Waits for a batch. Returns the function to call when the work is done, or waits for other calls.

        Raises BUSY. books: with a time of its own; otherwise with a short one.
        """
        self._arrived_at, patience_s = self._now(), timeout_s / 2
        room = min(WAITING_MAX, max(BATCH_MAX, patience_s / self._call_s))
        if len(self._waiting) > room or self._started[group] >= SLOW_MAX:
            if books and timeout_s < URGENT_S:
                self._urgent_at = self._arrived_at
            raise self._refusal(books)
        turn = asyncio.get_running_loop().create_future()
        if not self._waiting and 0 < len(self._working) < FEW:
            turn.set_result(None)
            self._working[turn] = group
        else:
            self._waiting.append((turn, group))
        if self._timer is None:  # not at once: the device port hands over many calls in one pass
            self._timer = asyncio.get_running_loop().call_soon(self._start)
        try:
            async with asyncio.timeout(1.5 * patience_s):
                await turn
        except (TimeoutError, asyncio.CancelledError) as problem:
            self._leave(turn)
            raise (self._refusal(books) if isinstance(problem, TimeoutError) else problem) from None
        on_start.get()()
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
                self._times.booked_until = 0.0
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

    def _refusal(self, books: bool) -> HoldfastError:
        return self._times.refusal(len(self._waiting), self._call_s) if books else _busy(random.uniform(1, 3))
