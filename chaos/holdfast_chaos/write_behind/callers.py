"""The clients of a write-behind run, which record what they see for `judge.py`.

Every key begins with a slot, and shards are cut only between slots. Most keys are written once or a few
times, so that no later write hides a lost one. A few are written all the time, so that an old page of a
paused worker meets newer rows.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import AsyncIterator, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any, Final

import holdfast
from holdfast import EventKind, HoldfastError, RefusedError
from holdfast.patterns import Cached, PatternError

from holdfast_chaos.history.key_writes import Write
from holdfast_chaos.workloads.tasks import cancel, is_wanted, now_ms
from holdfast_chaos.write_behind.database import Database
from holdfast_chaos.write_behind.judge import Departure, Observed, Read, Wait

PREFIX: Final = "row/"
SLOTS: Final = [f"{number:02}" for number in range(16)]
CLIENTS: Final = 3
WRITERS, HOT_WRITERS, READERS = 32, 8, 16
WAITS_MAX: Final = 32
"""The maximum number of concurrent waits for a write to reach the database."""
PATIENT_S: Final = 60.0
"""The timeout of each call. It is longer than a fault, so that few outcomes are unknown."""
_DEPARTURES: Final = {EventKind.EXPIRED: "expired", EventKind.EVICTED: "evicted"}


class Callers:
    """The writers, the cache readers and the watch of a write-behind run.

    `rate` is the number of writes per second, not counting those through `Cached`, if every response were
    immediate.
    """

    def __init__(self, database: Database, seen: Observed, rng: random.Random, rate: float) -> None:
        self._database, self._seen, self._rng = database, seen, rng
        self._pause_s = (WRITERS + HOT_WRITERS) / rate
        self._numbers = itertools.count(1)
        self._is_ending = False
        self._waits: set[asyncio.Task[None]] = set()

    @asynccontextmanager
    async def running(self, endpoints: str, namespace: str) -> AsyncIterator[None]:
        """Runs all callers during the block. At its end, their last calls are completed."""
        async with AsyncExitStack() as stack:
            clients = [
                await stack.enter_async_context(
                    holdfast.connect(endpoints, namespace=namespace, timeout_s=PATIENT_S)
                )
                for _ in range(CLIENTS)
            ]
            cache: Cached[str, int] = Cached(
                clients[0], prefix=PREFIX, ttl=1, load=self._load, write_behind=True
            )
            work: list[Coroutine[Any, Any, None]] = [
                *(self._write_new_keys(clients[n % CLIENTS]) for n in range(WRITERS)),
                *(self._write_one_key(clients[n % CLIENTS]) for n in range(HOT_WRITERS)),
                *(self._use_cache(cache) for _ in range(READERS)),
            ]
            tasks = [asyncio.create_task(each) for each in work]
            watch = asyncio.create_task(self._watch(clients[1]))
            try:
                yield
                self._is_ending = True
                await asyncio.gather(*tasks)
                await asyncio.gather(*self._waits)
            finally:
                await cancel([*tasks, *self._waits, watch])

    def _new_key(self) -> str:
        return f"{self._rng.choice(SLOTS)}/{next(self._numbers)}"

    async def _goes_on(self) -> bool:
        await asyncio.sleep(self._rng.expovariate(1 / self._pause_s))
        return not self._is_ending

    async def _noted(self, key: str, value: str | None, call: Coroutine[Any, Any, object]) -> bool:
        """Performs and records a write.

        Returns False if it failed, in which case the key must not be written again.
        """
        writes = self._seen.writes[key]
        writes.append(Write(value, now_ms()))
        try:
            await call
        except (HoldfastError, PatternError) as error:
            if isinstance(error, RefusedError):
                writes.pop()
                self._seen.counts["refused"] += 1
            return False
        writes[-1] = writes[-1]._replace(acked_ms=now_ms())
        return True

    # ---- with the client ----

    async def _write_new_keys(self, client: holdfast.Client) -> None:
        while not self._is_ending:
            key = self._new_key()
            for _ in range(self._rng.choice((1, 1, 1, 2, 3, 5))):
                if not (await self._goes_on() and await self._write(client, key)):
                    break

    async def _write_one_key(self, client: holdfast.Client) -> None:
        key = self._new_key()
        while await self._goes_on():
            if not await self._write(client, key):
                key = self._new_key()

    async def _write(self, client: holdfast.Client, key: str) -> bool:
        """Puts or removes a key, and sometimes follows that with a wait or an invalidation."""
        rng, value = self._rng, None if self._rng.random() < 0.15 else str(next(self._numbers))
        ttl_ms = rng.choice((None, None, 50, 500))
        call = (
            client.remove(PREFIX + key) if value is None else client.put(PREFIX + key, value, ttl_ms=ttl_ms)
        )
        if not await self._noted(key, value, call):
            return False
        if rng.random() < 0.1 and len(self._waits) < WAITS_MAX:
            task = asyncio.create_task(self._wait(client, key, len(self._seen.writes[key]) - 1))
            self._waits.add(task)
            task.add_done_callback(self._waits.discard)
        if rng.random() < 0.1:
            with suppress(HoldfastError):
                await client.delete(PREFIX + key)
                self._seen.counts["invalidations"] += 1
        return True

    async def _wait(self, client: holdfast.Client, key: str, position: int) -> None:
        """Waits for a write to reach the database and records the time, while the writer continues."""
        try:
            await client.changes.wait(PREFIX + key)
        except HoldfastError as error:
            if isinstance(error, TimeoutError | ConnectionError):
                self._seen.counts["waits_timed_out"] += 1
            else:
                self._seen.failures.append(f"the wait for {key} failed: {error}")
        else:
            self._seen.waits.append(Wait(key, position, now_ms()))

    # ---- with Cached ----

    def _load(self, key: str) -> int | None:
        row = self._database.row(key)
        self._seen.counts["loads"] += 1
        return None if row is None else int(row)

    async def _use_cache(self, cache: Cached[str, int]) -> None:
        """Keeps writing keys through `Cached` and reading them back, usually after an invalidation.

        After an invalidation, the change queue may be the only place that has the value.
        """
        key = self._new_key()
        while await self._goes_on():
            number = None if self._rng.random() < 0.15 else next(self._numbers)
            call = cache.remove(key) if number is None else cache.set(key, number)
            if not await self._noted(key, None if number is None else str(number), call):
                key = self._new_key()
                continue
            with suppress(HoldfastError, PatternError):
                if self._rng.random() < 0.7:
                    await cache.invalidate(key)
                    self._seen.counts["invalidations"] += 1
                cached = await cache.get(key)
                position = len(self._seen.writes[key]) - 1
                self._seen.reads.append(Read(key, position, None if cached is None else str(cached)))
            if self._rng.random() < 0.3:
                key = self._new_key()

    async def _watch(self, client: holdfast.Client) -> None:
        """Records the expiries and evictions that a watch shows, which may not be all of them."""
        while is_wanted():
            with suppress(HoldfastError):
                async with client.watch(prefix=PREFIX, keys_only=True) as watch:
                    async for event in watch:
                        if isinstance(event, holdfast.Event) and event.kind in _DEPARTURES:
                            key = event.key.decode().removeprefix(PREFIX)
                            self._seen.departures.append(Departure(key, _DEPARTURES[event.kind], now_ms()))
            await asyncio.sleep(0.1)
