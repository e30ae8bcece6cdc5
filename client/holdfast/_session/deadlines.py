"""Ends the calls of a session at their deadlines, with one timer for all of them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from holdfast._session.call import Call

PRECISION_S: Final = 0.01
_NEVER: Final = float("inf")


class Deadlines:
    """Watches tables of calls. Their owner calls `arm` for each deadline before `next_at`."""

    def __init__(self, tables: Sequence[dict[int, Call]], expire: Callable[[Call], None]) -> None:
        self.next_at = _NEVER
        self._tables = tables
        self._expire = expire
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None

    def arm(self, deadline: float) -> None:
        """Sets the timer."""
        self.cancel()
        self.next_at = max(deadline, self._loop.time() + PRECISION_S)
        self._timer = self._loop.call_at(self.next_at, self._sweep)

    def cancel(self) -> None:
        """Stops the timer."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self.next_at = None, _NEVER

    def _sweep(self) -> None:
        """Expires calls past their deadline, removes finished ones, and waits for the next deadline."""
        self.cancel()
        now, earliest = self._loop.time(), _NEVER
        for table in self._tables:
            for call in list(table.values()):
                if call.done():
                    table.pop(call.sequence, None)
                elif call.deadline <= now:
                    self._expire(call)
                elif call.deadline < earliest:
                    earliest = call.deadline
        if earliest < _NEVER:
            self.arm(earliest)
