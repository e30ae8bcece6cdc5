"""Random schedules of two processes that read and write through caches with write-behind, and a slow job."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import dataclass
from types import MappingProxyType

import pytest
from holdfast.patterns import Cached
from holdfast.patterns._loading import loads
from holdfast.patterns._outages import invalidations, shards
from holdfast.testing import FakeClient

from tests.unit.holdfast.patterns._loading.schedules import KEYS, World
from tests.unit.holdfast.patterns.loaders import in_loop, turns

pytestmark = pytest.mark.usefixtures("no_pauses")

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


@pytest.mark.slow
def test_no_schedule_serves_a_row_that_lacks_a_write(faults):
    """Nor does a loaded row go back to the table, which has every last write in the end."""
    assert not list(faults(range(SEEDS)))


def test_the_schedules_find_a_load_that_does_not_wait(faults, monkeypatch):
    """So they would find a real fault of this kind."""
    monkeypatch.setattr(loads, "may_be_stored", lambda *_: False)
    assert any(faults(range(10 * SEEDS)))


@in_loop
async def test_a_load_that_waited_for_a_slot_is_not_shared_with_a_caller_after_a_write():
    """It begins after that caller did, but its row was only known to be current when its marker was set."""
    client, table, is_free = FakeClient(), {"slow": "", "k": "old"}, asyncio.Event()

    async def load(key):
        await is_free.wait()
        return table[key]

    async def started(key):
        task = asyncio.create_task(cache.get(key))
        await turns(100)
        return task

    await client.changes.create("db", stores=True)
    cache = Cached(client, prefix="r/", ttl=60, load=load, write_behind=True, concurrency=1, cache_timeout=30)
    earlier = [await started("slow"), await started("k")]
    await cache.set("k", "new")
    client.evict("r/k")
    later = await started("k")
    is_free.set()
    await asyncio.gather(*earlier)
    await client.changes.follow("db", lambda page: table.update(k="new"), once=True)

    assert await later == "new"


@dataclass
class Member:
    name: str
    is_admin: bool = False


@in_loop
async def test_a_write_that_is_cancelled_just_as_its_loader_returns_is_not_sent():
    """The write loads the row to find out whether the loader fills in the field that has its default."""
    client = FakeClient()

    async def load(_):
        writing.cancel()
        return Member("Ann")

    await client.changes.create("db", stores=True)
    cache = Cached(
        client, prefix="r/", ttl=60, load=load, serializer=Member, write_behind=True, load_timeout=30
    )
    writing = asyncio.create_task(cache.set("k", Member("Bea")))
    await asyncio.wait([writing])

    assert writing.cancelled()
    assert not await client.get("r/k")


@in_loop
async def test_load_many_may_return_the_tuple_keys_that_it_was_given():
    client, table = FakeClient(), {(1, "a/b"): "first", (2, "c"): "second"}

    async def load_many(keys):
        return {key: table[key] for key in keys}

    await client.changes.create("db", stores=True)
    cache = Cached(client, prefix="r/", ttl=60, load_many=load_many, write_behind=True)

    assert await cache.get_many(list(table)) == ["first", "second"]
