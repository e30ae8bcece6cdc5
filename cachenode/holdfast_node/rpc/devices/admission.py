"""Lets few calls work at a time, queues those that will be in time, and tells the others when to return.

Each refused caller gets a later time than the one before it, at the pace at which calls are served. So a
fleet that arrives together returns as an even stream, and few devices are refused twice.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable
from typing import Final

from holdfast.errors import HoldfastError, Reason, error

WORKING_MAX: Final = 32
TURN_S: Final = 0.25
"""A call that takes longer is waiting for its shard, and no longer holds up others."""
WAIT_S_MAX: Final = 2.0
RETURN_S_MAX: Final = 600.0
CALM_S: Final = 10.0
"""After so long without a queue, the times that were given out are forgotten."""
OVERBOOKING: Final = 1.2
"""Refusing takes CPU too, so the pace will be higher when the callers return."""


class Admission:
    """One queue."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._working = 0
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._call_s = 0.02  # a moving average
        self._booked_until = 0.0
        self._crowded_at = 0.0

    async def enter(self, timeout_s: float) -> Callable[[], None]:
        """Waits for a turn, and returns the function that ends it. Raises BUSY."""
        if self._working < WORKING_MAX:
            self._working += 1
        else:
            await self._wait(min(WAIT_S_MAX, timeout_s / 2))
        began, has_left = self._now(), False

        def leave() -> None:
            nonlocal has_left
            if not has_left:
                has_left = True
                timer.cancel()
                self._call_s += (self._now() - began - self._call_s) / (16 * WORKING_MAX)
                self._pass_on()

        timer = asyncio.get_running_loop().call_later(TURN_S, leave)
        return leave

    async def _wait(self, patience_s: float) -> None:
        began = self._now()
        if began - self._crowded_at > CALM_S:
            self._booked_until = 0.0
        self._crowded_at = began
        if len(self._waiting) * self._call_s / WORKING_MAX > patience_s:
            raise self._refusal()
        turn = asyncio.get_running_loop().create_future()
        self._waiting.append(turn)
        try:
            async with asyncio.timeout(1.5 * patience_s):
                await turn
        except (TimeoutError, asyncio.CancelledError) as problem:
            if not turn.cancelled():
                self._pass_on()
            raise (self._refusal() if isinstance(problem, TimeoutError) else problem) from None

    def _pass_on(self) -> None:
        while self._waiting:
            if not (turn := self._waiting.popleft()).done():
                turn.set_result(None)
                return
        self._working -= 1

    def _refusal(self) -> HoldfastError:
        now = self._now()
        wait_s = max(self._booked_until - now, TURN_S) + self._call_s / WORKING_MAX / OVERBOOKING
        if wait_s < RETURN_S_MAX:
            self._booked_until = now + wait_s
        else:
            wait_s *= random.uniform(0.5, 1)
        message = f"too many calls for devices are waiting: come back in {wait_s:.1f} s"
        return error(Reason.BUSY, message, retry_after_ms=int(1000 * wait_s))
