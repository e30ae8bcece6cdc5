"""Lets a limited number of callers work at a time, in the order of their arrival."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable


class Turns:
    """A fair semaphore whose turns expire after `seconds`, so that stuck callers cannot block the others."""

    def __init__(self, limit: Callable[[], int], seconds: float) -> None:
        self._limit = limit
        self._seconds = seconds
        self._holders: dict[Hashable, asyncio.TimerHandle] = {}
        self._waiting: OrderedDict[Hashable, Callable[[], object]] = OrderedDict()

    def take(self, holder: Hashable, begin: Callable[[], object]) -> None:
        """Calls `begin` when it is the holder's turn, which may be now."""
        self._waiting[holder] = begin
        self._grant()

    def leave(self, holder: Hashable) -> None:
        """Ends the holder's turn, or its wait for one. Calling it again has no effect."""
        self._waiting.pop(holder, None)
        if (timer := self._holders.pop(holder, None)) is not None:
            timer.cancel()
            self._grant()

    def _grant(self) -> None:
        while self._waiting and len(self._holders) < self._limit():
            holder, begin = self._waiting.popitem(last=False)
            self._holders[holder] = asyncio.get_running_loop().call_later(self._seconds, self.leave, holder)
            begin()
