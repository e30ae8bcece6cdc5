"""Simulates services that cache a shared database's rows in the cluster and in near caches.

They run alongside the other clients of a run.

The simulated database lives in this process, and stores only a version number for each row. Reads and writes
are recorded as notes, which `checkers/services/cache.py` describes and checks.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from contextlib import suppress
from typing import Final

import holdfast
from holdfast.patterns import Cached, PatternError

from holdfast_chaos.checkers.services.cache import OVERTAKEN, READ, WRITE
from holdfast_chaos.plan.keyspace import PARTS, PREFIXES
from holdfast_chaos.workloads.client import TIMEOUT_S
from holdfast_chaos.workloads.recorder import Recorder

SERVICES: Final = 3
ROWS: Final = [f"{part}.{number}/row" for part in range(PARTS) for number in (1, 3, 5, 9)]
"""The names of the rows. They sort between each shard's other keys, so splits separate them."""
BOUNDS_MS: Final = (None, 100, 400, 1000)
LOAD_S_MAX: Final = 0.2
READ_EVERY_S, WRITE_EVERY_S = 0.03, 0.15


class CacheUsers:
    """Services that read and write the rows of a simulated database through the cache."""

    def __init__(self, endpoints: str, recorder: Recorder, rng: random.Random) -> None:
        self._endpoints, self._recorder, self._rng = endpoints, recorder, rng
        self._versions: Counter[str] = Counter()
        self._writes_ended: Counter[str] = Counter()

    async def run(self) -> None:
        """Runs all services until the task is cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for number in range(SERVICES):
                tasks.create_task(self._serve(number))

    async def _serve(self, number: int) -> None:
        prefix = PREFIXES["cache"]
        connecting = holdfast.connect(self._endpoints, timeout_s=30, near_cache=holdfast.NearCache(prefix))
        async with connecting as client, asyncio.TaskGroup() as tasks:
            client.timeout_s = TIMEOUT_S
            for bound_ms in BOUNDS_MS:
                rows: Cached[str, int] = Cached(
                    client, prefix=prefix, load=self._load, ttl=1, stale_for=20, bound_ms=bound_ms
                )
                for _ in range(2):
                    tasks.create_task(self._read(number, rows, bound_ms))
            tasks.create_task(self._write(number, rows))

    async def _load(self, row: str) -> int:
        version, before = self._versions[row], self._writes_ended[row]
        await asyncio.sleep(LOAD_S_MAX * self._rng.random() ** 2)
        if self._writes_ended[row] > before:
            self._recorder.note(OVERTAKEN, key=row)
        return version

    async def _read(self, number: int, rows: Cached[str, int], bound_ms: int | None) -> None:
        while True:
            await asyncio.sleep(self._rng.expovariate(1 / READ_EVERY_S))
            row, began_ns = self._rng.choice(ROWS), self._recorder.now_ns()
            with suppress(PatternError):
                fetched = await rows.fetch(row)
                read = {
                    "client": number,
                    "version": fetched.value,
                    "began_ns": began_ns,
                    "source": fetched.source,
                }
                self._recorder.note(READ, read, key=row, bound_ms=bound_ms)

    async def _write(self, number: int, rows: Cached[str, int]) -> None:
        while True:
            await asyncio.sleep(self._rng.expovariate(1 / WRITE_EVERY_S))
            row = self._rng.choices(ROWS, (1, 1, 4, 12) * PARTS)[0]  # some live long enough to be refreshed
            with suppress(PatternError):
                async with rows.writing(row):
                    self._versions[row] = version = self._versions[row] + 1
                self._writes_ended[row] += 1
                self._recorder.note(WRITE, {"client": number, "version": version}, key=row)
