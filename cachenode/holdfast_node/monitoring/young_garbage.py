"""Starts garbage collections by time, so that each has few objects to scan.

Python starts one when allocations exceed deallocations by a threshold. Under a steady load each new event of
a history replaces an old one, so none starts, while every new object waits for its first scan. The collection
that starts at last stops the node for about a microsecond for each of them.

A collection resets Python's count. So the counts are added up here, and the older generations are collected
after as many allocations as without this module.
"""

from __future__ import annotations

import asyncio
import gc
from typing import Final

COLLECT_EVERY_S: Final = 0.25
_YOUNG, _MIDDLE, _OLD = range(3)


class YoungGarbage:
    """Collects the youngest generation regularly, and the others when they are due."""

    def __init__(self) -> None:
        self._allocated = 0  # less the deallocations, since it last collected an older generation

    async def run(self) -> None:
        """Collects until it is cancelled."""
        while True:
            await asyncio.sleep(COLLECT_EVERY_S)
            self.collect()

    def collect(self) -> None:
        """Does nothing while the collector is disabled, as it is during the start."""
        if not gc.isenabled():
            return
        allocated, _, middle_collections = gc.get_count()
        objects_max, young_collections_max, middle_collections_max = gc.get_threshold()
        self._allocated += allocated
        # Python collects a generation in the collection after the one that has exceeded its threshold.
        if self._allocated < objects_max * (young_collections_max + 2):
            gc.collect(_YOUNG)
            return
        self._allocated = 0
        gc.collect(_OLD if middle_collections > middle_collections_max else _MIDDLE)
