"""Lets the standing rollouts of a namespace count their groups one after the other.

Each count reads a whole group, and devices that report give every group a reason for one. If each rollout
only rested after its own counts, a hundred of them would keep the nodes busy all the time.
"""

from __future__ import annotations

import asyncio
import math
from typing import Final

REST_FACTOR: Final = 4
"""The pause after a turn, as a multiple of its duration. There is none while devices may lack defaults."""


class Turns:
    """A queue of rollouts. Each is known by the event that wakes it when it has moved to the front."""

    def __init__(self) -> None:
        self._queue: dict[asyncio.Event, bool] = {}
        self._free_at = 0.0

    def join(self, waiter: asyncio.Event, *, has_gap: bool) -> float:
        """Queues a rollout, unless it is queued. Returns the loop's time of its turn, if that is known.

        `has_gap` says that devices may have joined or left its group unnoticed.
        """
        self._queue[waiter] = has_gap
        if waiter is not next(iter(self._queue)):
            return math.inf
        return 0.0 if any(self._queue.values()) else self._free_at

    def leave(self, waiter: asyncio.Event, busy_s: float | None = None) -> None:
        """Removes a rollout, if it is queued. If it has had its turn, that took `busy_s`."""
        if waiter not in self._queue:
            return
        was_first = waiter is next(iter(self._queue))
        del self._queue[waiter]
        # Gaps go first, or each would make all that wait before it count without a pause. But not after a
        # count has failed: rollouts that keep failing return with a gap, and would pass the others for ever.
        if was_first and busy_s is not None:
            with_gap = {each: has_gap for each, has_gap in self._queue.items() if has_gap}
            self._queue = with_gap | self._queue
        self._free_at = max(self._free_at, asyncio.get_running_loop().time() + REST_FACTOR * (busy_s or 0))
        if self._queue:
            next(iter(self._queue)).set()
