"""Processes that load and change rows in an order that a seed decides."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
from collections import Counter
from contextvars import ContextVar
from types import MappingProxyType

from holdfast import Outcome
from holdfast.patterns import Cached, InvalidationError, LoadError
from holdfast.patterns._caches import reader
from holdfast.patterns._loading import loads, markers, tags
from holdfast.patterns._outages.cluster import Cluster
from holdfast.patterns._transactions import records
from holdfast.patterns._transactions.statements import Kind
from holdfast.testing import FakeClient

from tests.unit.holdfast.patterns.loaders import turns
from tests.waiting import waiting_until

KEYS = (0, 1, 2)
TAGGED = (1, 2)
UNCOMMITTED = -1
snapshot = ContextVar("snapshot", default=None)


class World:
    """Rows are numbers that only grow. `least` has, for each process, those that it must see."""

    options = MappingProxyType({})

    def __init__(self, seed, monkeypatch):
        self.rng, self.rows, self.wrong = random.Random(seed), Counter(), []
        self.clients = [FakeClient() for _ in range(2)]
        for client in self.clients:
            client.backend.store = self.clients[0].backend.store
            client.backend._carry_out = self.delayed(client.backend._carry_out)
        self.caches = [self.cache_of(client, is_batch=seed % 2) for client in self.clients]
        self.least = {cache: Counter() for cache in self.caches}
        steps, backend = itertools.count(), self.clients[0].backend
        start_ms = backend.now_ms
        for module in (loads, markers, reader, records):
            monkeypatch.setattr(module, "elapsed_ms", lambda: backend.now_ms - start_ms + next(steps) / 1e6)

    def cache_of(self, client, *, is_batch):
        return Cached(
            client,
            prefix="r/",
            ttl=1,
            stale_for=self.rng.choice([0, 60]),
            load=self.load,
            load_many=self.load_many if is_batch else None,
            tags=lambda key: ["tag"] * (key in TAGGED),
            concurrency=2,
            cache_timeout=30,
            **self.options,
        )

    async def delay(self):
        await turns(int(30 * self.rng.random() ** 3))

    def delayed(self, carry_out):
        async def slowly(*arguments):
            await self.delay()
            try:
                return await carry_out(*arguments)
            finally:
                await self.delay()

        return slowly

    async def load(self, key):
        return (await self.load_many([key]))[key]

    async def load_many(self, keys):
        is_in_transaction = any(each.is_open for each in records.used.get())
        rows = {key: (snapshot.get() if is_in_transaction else self.rows)[key] for key in keys}
        await turns(int(80 * self.rng.random() ** 2))
        if self.rng.random() < 0.05:
            raise LookupError
        return rows

    async def read(self, cache):
        keys, least = self.rng.sample(KEYS, self.rng.choice([1, 1, 3])), self.least[cache].copy()
        found = await cache.get_many(keys) if len(keys) > 1 else [await cache.get(keys[0])]
        self.wrong += [(key, row) for key, row in zip(keys, found, strict=True) if row < least[key]]

    async def read_in_transaction(self, cache):
        """It may get old rows itself. Nobody else may get them from it."""
        transaction, has_written = records.Transaction(self, is_new=True), self.rng.random() < 0.3
        if has_written:  # as a session with changes that are not flushed: it has no snapshot yet
            transaction._has_written = True
            records.use(transaction)
        else:
            transaction.will_run(Kind.READ)
        snapshot.set(dict.fromkeys(KEYS, UNCOMMITTED) if has_written else self.rows.copy())
        try:
            await turns(self.rng.randrange(150))
            await cache.get_many(self.rng.sample(KEYS, 2))
        finally:
            transaction.end()

    async def write(self, cache):
        key = self.rng.choice(KEYS)
        keys, invalidate = self.rng.choice(
            [([key], lambda: cache.invalidate(key))] * 2
            + [(TAGGED, lambda: cache.invalidate_tags("tag"))] * 2
            + [(KEYS, cache.invalidate_all)]
        )
        self.rows.update(keys)
        written, informed = Counter({key: self.rows[key] for key in keys}), self.caches
        try:
            await invalidate()
        except InvalidationError:
            informed = [cache]
        for each in informed:
            self.least[each] |= written

    async def give_up(self, cache):
        task = asyncio.create_task(self.read(cache))
        await turns(self.rng.randrange(60))
        async with waiting_until("the cancelled task has ended"):
            while not task.done():  # again and again, as anyio does
                task.cancel()
                await turns(1)
        if not task.cancelled():
            task.result()

    async def disturb(self, cache):
        if self.rng.random() < 0.3:
            cache._client.evict(self.rng.choice([b"r/0", b"r/1", tags.key_of("tag")]))
        else:
            method = self.rng.choice(["compare_and_set", "delete", "delete_range", "txn"])
            cache._client.fail_next(method, Outcome.UNKNOWN, happened=self.rng.random() < 0.5, times=3)

    async def act(self, cache):
        actions = [self.read, self.read_in_transaction, self.write, self.give_up, self.disturb]
        for action in self.rng.choices(actions, [6, 3, 3, 1, 1], k=10):
            with contextlib.suppress(LoadError):
                await action(cache)

    async def run(self):
        """Returns what was read wrongly, or is left over."""
        work = asyncio.gather(*map(self.act, self.caches * 3))
        async with waiting_until("the work has ended"):
            while not work.done():
                for client in self.clients:
                    client.advance(5)
                await turns(1)
        await work
        for client, cache in zip(self.clients, self.caches, strict=True):
            await cache.settled()
            cluster = Cluster.of(client)
            own, kept = cache._reader.loads_of(cluster), cluster.invalidations
            self.wrong += [*own.source.slots._holders, *kept._keys, *kept._ranges, *kept._unsettled]
            self.wrong += [ticket for _, ticket in own._running.values() if not ticket.awaited]
        return self.wrong
