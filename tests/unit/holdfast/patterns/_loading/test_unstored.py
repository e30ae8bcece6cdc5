"""Random schedules of two processes that read and write through caches with write-behind, and a slow job."""

from __future__ import annotations

import asyncio
from collections import Counter
from types import MappingProxyType

import pytest
from holdfast.patterns._loading import unstored
from holdfast.patterns._outages import invalidations, shards

from tests.unit.holdfast.patterns._caches.test_cached import no_pauses  # noqa: F401
from tests.unit.holdfast.patterns._loading.test_filler import turns
from tests.unit.holdfast.patterns._loading.test_loads import KEYS, World

SEEDS = 10


class WorldBehind(World):
    """`rows` is the table. Writes of one key follow each other, so their numbers only grow."""

    options = MappingProxyType({"write_behind": True})

    def __init__(self, seed, monkeypatch):
        super().__init__(seed, monkeypatch)
        self.written, self.writing = Counter(), asyncio.Lock()
        first, second = (client.backend for client in self.clients)
        second.queues, second.watches.waiting = first.queues, first.watches.waiting

    async def write(self, cache):
        key = self.rng.choice(KEYS)
        async with self.writing:
            self.written[key] += 1
            await cache.set(key, self.written[key], ttl=self.rng.choice([None, 0.05]))
            for least in self.least.values():
                least[key] = self.written[key]
        if self.rng.random() < 0.5:
            await self.delay()
            cache._client.evict(f"r/{key}")

    async def store(self, page):
        await turns(self.rng.randrange(200))
        for change in page.changes:
            key, row = int(change.key.removeprefix(b"r/")), int(change.value)
            self.wrong += [("stored again", key, row)] * (row <= self.rows[key])
            self.rows[key] = row

    async def run(self):
        changes = self.clients[0].changes
        await changes.create("db", stores=True)
        job = asyncio.create_task(changes.follow("db", self.store))
        wrong = await super().run()
        for key in KEYS:
            await changes.wait(f"r/{key}")
        job.cancel()
        return wrong + [("lost", self.rows, self.written)] * (self.rows != self.written)


@pytest.fixture
def faults(monkeypatch):
    monkeypatch.setattr(invalidations, "PAUSE_S", 0)
    monkeypatch.setattr(shards, "PAUSE_S", 0)
    return lambda seeds: (
        (seed, found) for seed in seeds if (found := asyncio.run(WorldBehind(seed, monkeypatch).run()))
    )


def test_no_schedule_serves_a_row_that_lacks_a_write(faults):
    """Nor does a loaded row go back to the table, which has every last write in the end."""
    assert not list(faults(range(SEEDS)))


def test_the_schedules_find_a_load_that_does_not_wait(faults, monkeypatch):
    """So they would find a real fault of this kind."""
    monkeypatch.setattr(unstored, "may_be_stored", lambda *_: False)
    assert any(faults(range(10 * SEEDS)))
