"""Runs garbage collections on a timer, so that each has few objects to scan.

Python starts one when allocations exceed deallocations by a threshold. Under a steady load each new event of
a history replaces an old one, so none starts, while every new object waits for its first scan. The collection
that starts at last stops the node for about a microsecond for each of them.

The middle generation holds what the young collections have left, so it takes at most as long as they took
together. It is collected when that sum reaches MIDDLE_AFTER_S. On a quiet node, cycles thus have seconds to
become garbage before they move to the oldest generation.

A full collection cannot be divided, so it must be rare. Python would start one after a number of middle
collections, which are frequent here. So __main__.py turns that off, and this module goes by the time.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable
from typing import Final

COLLECT_EVERY_S: Final = 0.25
MIDDLE_AFTER_S: Final = 0.0005
FULL_EVERY_S_MIN: Final = 60.0
FULL_REST: Final = 3000
"""The minimum interval between full collections, as a multiple of the last one's duration."""
_YOUNG, _MIDDLE, _OLD = range(3)


class YoungGarbage:
    """Runs garbage collection on a timer: the youngest generation regularly, the others when due."""

    def __init__(self, cpu_seconds: Callable[[], float]) -> None:
        """Creates the collector. `cpu_seconds` returns the CPU time of the calling thread."""
        self._cpu_seconds = cpu_seconds
        self._young_s = 0.0  # time spent in young collections since the last middle one
        self._until_full_s = FULL_EVERY_S_MIN

    async def run(self) -> None:
        """Runs garbage collections periodically until cancelled."""
        while True:
            await asyncio.sleep(COLLECT_EVERY_S)
            self.collect()

    def collect(self) -> None:
        """Runs the garbage collection that is due, unless `gc` is disabled, as it is at startup."""
        if not gc.isenabled():
            return
        self._until_full_s -= COLLECT_EVERY_S
        if self._until_full_s <= 0:
            self._until_full_s = max(FULL_EVERY_S_MIN, FULL_REST * self._timed(_OLD))
            self._young_s = 0.0
        elif self._young_s >= MIDDLE_AFTER_S:
            gc.collect(_MIDDLE)
            self._young_s = 0.0
        else:
            self._young_s += self._timed(_YOUNG)

    def _timed(self, generation: int) -> float:
        began = self._cpu_seconds()
        gc.collect(generation)
        return self._cpu_seconds() - began
