"""An operator who sets and reads labels of a node during faults, one call after the other.

The placement group stores labels, so this shows whether it loses acknowledged changes or returns old ones.
Each call is one attempt at one node. A change without an answer may take effect later, so the next attempt
uses another value. `checkers/labels.py` describes the notes.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from typing import Final

from holdfast_chaos.checkers.labels import READ, SET
from holdfast_chaos.cluster.admin import CALL_ERRORS
from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.history.record import Type
from holdfast_chaos.workloads.recorder import Recorder

NAMES: Final = tuple(f"chaos-{number}" for number in range(6))
EVERY_S: Final = 0.05
WITHIN_S: Final = 0.5
READ_AT_LAST_S: Final = 20.0


class LabelOperator:
    """Repeatedly sets and reads the labels of the node whose id is `node`."""

    def __init__(
        self, cluster: Cluster, recorder: Recorder, node: int, rng: random.Random, every_s: float = EVERY_S
    ) -> None:
        self._every_s = every_s
        self._cluster = cluster
        self._recorder = recorder
        self._node = node
        self._rng = rng
        self._tries = 0

    async def run(self) -> None:
        """Alternates between setting and reading labels until the task is cancelled."""
        while True:
            await self._set()
            await asyncio.sleep(self._every_s)
            await self._read()

    async def read_finally(self) -> None:
        """Reads the labels one last time, retrying until a node responds or the timeout expires."""
        loop = asyncio.get_running_loop()
        end = loop.time() + READ_AT_LAST_S
        while self._is_there and not await self._read():
            if loop.time() > end:
                self._recorder.note(READ, {"found": None})
                break
            await asyncio.sleep(EVERY_S)

    @property
    def _is_there(self) -> bool:
        """Whether the node still exists: one that lost its disk gets a new id."""
        return self._cluster.number_of(self._node) != 0

    async def _set(self) -> None:
        number = self._random_running_node()
        if number is None or not self._is_there:
            return
        self._tries += 1
        name, value = NAMES[self._tries % len(NAMES)], str(self._tries)
        outcome = Type.INFO
        try:
            with suppress(*CALL_ERRORS):
                await self._cluster.admin.label(number, self._node, name, value, WITHIN_S)
                outcome = Type.OK
        finally:  # also if it is cancelled during the call
            self._recorder.note(SET, {"name": name, "value": value, "told": outcome})

    async def _read(self) -> bool:
        number = self._random_running_node()
        if number is None:
            return False
        labels = None
        with suppress(*CALL_ERRORS):
            labels = await self._cluster.admin.labels(number, self._node, WITHIN_S)
        if labels is not None:
            self._recorder.note(READ, {"found": labels})
        return labels is not None

    def _random_running_node(self) -> int | None:
        """Returns the number of a random running node, or None if all nodes are down."""
        numbers = [node.number for node in self._cluster.nodes.values() if node.is_running]
        return self._rng.choice(numbers) if numbers else None
