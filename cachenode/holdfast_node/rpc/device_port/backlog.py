"""Keeps the calls of a returning fleet outside the node, and tells those that cannot wait when to return.

A refusal costs half as much as a Sync, so a call waits if its deadline allows it. The pace is the best one
seen lately: a device that returns too early only waits again, but one that returns too late leaves the nodes
idle.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Final

from holdfast.errors import HoldfastError

from holdfast_node import limits
from holdfast_node.requests.admission import BATCH_MAX, ReturnTimes

WINDOW: Final = 2 * BATCH_MAX
"""Calls that wait in the node: its next batch is always there."""
WAITING_MAX, WAITING_BYTES_MAX = 25_000, 64 << 20
FIRST_CALL_S: Final = 0.002
PACE_CALLS, PACES = 256, 32
"""The pace is measured over 256 calls, and the last 32 measurements are kept."""


class Backlog:
    """First come, first served."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._waiting: OrderedDict[asyncio.Future[None], None] = OrderedDict()
        self._in_node = self._waiting_bytes = 0
        self._times = ReturnTimes(now)
        self._paces = deque([FIRST_CALL_S], maxlen=PACES)  # seconds for a call, while others waited
        self._pace_began, self._pace_calls = 0.0, 0

    async def enter(self, timeout_s: float, size_bytes: int = 0) -> None:
        """Waits for a place in the window. Call `leave` once afterwards. Raises BUSY."""
        if self._in_node < WINDOW:
            self._in_node += 1
            return
        room = min(WAITING_MAX, limits.WAIT_SHARE * timeout_s / min(self._paces))
        if len(self._waiting) >= room or self._waiting_bytes + size_bytes > WAITING_BYTES_MAX:
            raise self._refusal()
        turn = asyncio.get_running_loop().create_future()
        self._waiting[turn] = None
        self._waiting_bytes += size_bytes
        try:
            async with asyncio.timeout(limits.WAIT_SHARE * timeout_s):
                await turn
        except (TimeoutError, asyncio.CancelledError) as problem:
            self._waiting.pop(turn, None)
            if not turn.cancelled():
                self.leave()
            raise (self._refusal() if isinstance(problem, TimeoutError) else problem) from None
        finally:
            self._waiting_bytes -= size_bytes

    def leave(self) -> None:
        """A call has left the node's queue."""
        while self._waiting:
            turn, _ = self._waiting.popitem(last=False)
            if not turn.done():
                turn.set_result(None)
                self._count()
                return
        self._in_node -= 1
        self._pace_calls = 0

    def _count(self) -> None:
        if self._pace_calls == PACE_CALLS:
            self._paces.append(max(self._now() - self._pace_began, 0.001) / PACE_CALLS)
            self._pace_calls = 0
        if not self._pace_calls:
            self._pace_began = self._now()
        self._pace_calls += 1

    def _refusal(self) -> HoldfastError:
        # Half of the backlog, so that the first devices return before it is empty.
        return self._times.refusal(len(self._waiting) // 2, min(self._paces))
