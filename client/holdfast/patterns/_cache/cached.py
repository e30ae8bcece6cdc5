"""A cache in front of a database: read-through, write-through and invalidation.

This module answers callers. `_loads.py` chooses the process that loads; `_source.py` protects the database.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
import random
from collections import Counter, OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from functools import partial
from typing import Any, Final, Generic, Literal, NamedTuple, TypedDict, TypeVar

from holdfast._shared.cached_values import ABSENT, LOADING, jittered
from holdfast._shared.protocol.argument_types import invalid, real, wrong_type
from holdfast._shared.protocol.arguments import BOUND_MS_MAX
from holdfast.client import Client
from holdfast.errors import HoldfastError
from holdfast.patterns._arguments import (
    Key,
    Seconds,
    checked_client,
    count,
    duration_ms,
    full_key,
    listed,
    name_of,
)
from holdfast.patterns._cache.loads import CLAIM_MS, Filled, Loads, is_outage
from holdfast.patterns._cache.source import Source
from holdfast.patterns._errors import CircuitOpenError, InvalidationError, LoadError, StoreError, noted_on
from holdfast.patterns._values.serializers import JSON, Serializer, stored, value_of
from holdfast.types import Reading

K = TypeVar("K", bound=Key)
V = TypeVar("V")
T = TypeVar("T")

log = logging.getLogger("holdfast.patterns")

REFRESHES_MAX: Final = 1000  # at a time; further stale values wait for a later read
REFRESH_SPREAD_S: Final = 0.5  # spreads the lease requests of processes that see the same stale value
KEYS_AT_ONCE: Final = 256


class Fetched(NamedTuple, Generic[V]):
    """A value and where it came from.

    Attributes:
        value: None if the loader has found nothing.
        source: "memory" (the near cache), "cluster" or "loader".
        age_s: seconds since it was stored.
        stale: it is older than its `ttl`, or was stored without one and so has no known age.
    """

    value: V | None
    source: Literal["memory", "cluster", "loader"]
    age_s: float
    stale: bool


class Options(TypedDict, total=False):
    """The optional arguments of `Cached`, for `BlockingCached` and `@cached`."""

    stale_for: Seconds
    negative_ttl: Seconds | None
    serializer: Serializer[Any]
    bound_ms: int | None
    refresh_ahead: float
    jitter: float
    load_timeout: Seconds
    concurrency: int
    breaker_failures: int
    breaker_pause: Seconds
    passes: tuple[type[Exception], ...]


def _check_types(load: object, store: object, serializer: object, passes: object) -> None:
    for field, function in (("load", load), ("store", store)):
        if not callable(function):
            raise wrong_type(field, "a function", function)
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise invalid(field, "has a `yield`, so calling it would not run it")
    if not all(callable(getattr(serializer, name, None)) for name in Serializer._fields):
        raise wrong_type("serializer", "JSON, TEXT, BYTES or Serializer(dumps, loads)", serializer)
    if not (
        isinstance(passes, tuple) and all(isinstance(e, type) and issubclass(e, Exception) for e in passes)
    ):
        raise wrong_type("passes", "a tuple of exception classes, such as (KeyError,)", passes)


class Cached(Generic[K, V]):
    """Values of a loader, kept in the cluster. Create it once, and share it within the process.

    Times are seconds or timedeltas. `load` and `store` may be async; plain functions run in threads.

    Args:
        client: a client of the namespace to use.
        prefix: the prefix of its keys in the cluster. Nothing else may use it.
        load: returns the value of a key, or None if there is none.
        ttl: how long a value is fresh.
        store: writes a value to the database and commits, for `write`.
        stale_for: how long after that it is still served, while it is loaded again in the background.
        negative_ttl: how long None is kept; 0: not at all. Default: `ttl`, but at most 5 s.
        serializer: JSON, TEXT, BYTES or your own.
        bound_ms: reads may miss invalidations by others for this long. A near cache needs this bound.
        refresh_ahead: a read in this last fraction of `ttl` loads the value again in the background.
        jitter: `ttl` varies between keys by this fraction, up and down.
        load_timeout: the time limit for one call of `load` or `store`. The wait before it has the same limit.
        concurrency: calls of `load` and `store` at a time, in this process.
        breaker_failures: the circuit breaker opens after this many failures of `load` in a row.
        breaker_pause: while the breaker is open, `load` is called once in this time.
        passes: exceptions of `load` that are answers, such as NotFound. Callers get them unchanged. They do
            not count as failures, and are not cached.

    Attributes:
        counts: the number of answers from each source, and of "stale", "loads" and "failures".
    """

    def __init__(
        self,
        client: Client,
        *,
        prefix: str | bytes,
        load: Callable[[K], Awaitable[V | None]] | Callable[[K], V | None],
        ttl: Seconds,
        store: Callable[[K, V], object] | None = None,
        stale_for: Seconds = 0,
        negative_ttl: Seconds | None = None,
        serializer: Serializer[V] = JSON,
        bound_ms: int | None = None,
        refresh_ahead: float = 0.2,
        jitter: float = 0.1,
        load_timeout: Seconds = 10,
        concurrency: int = 10,
        breaker_failures: int = 5,
        breaker_pause: Seconds = 5,
        passes: tuple[type[Exception], ...] = (),
    ) -> None:
        self._client = checked_client(client, "Cached")
        _check_types(load, load if store is None else store, serializer, passes)
        for field, share in (("refresh_ahead", refresh_ahead), ("jitter", jitter)):
            if not 0 <= real(share, field) < 1:
                raise invalid(field, f"is a share of ttl, from 0 to below 1, not {share}")
        self.counts: Counter[str] = Counter()
        self._prefix = name_of(prefix, "prefix")
        self._load, self._store, self._serializer = load, store, serializer
        self._ttl_ms, self._stale_ms = (
            duration_ms(ttl, "ttl"),
            duration_ms(stale_for, "stale_for", or_zero=True),
        )
        negative_ttl = min(self._ttl_ms / 1000, 5) if negative_ttl is None else negative_ttl
        self._negative_ms = duration_ms(negative_ttl, "negative_ttl", or_zero=True)
        self._bound_ms = None if bound_ms is None else count(bound_ms, "bound_ms", BOUND_MS_MAX)
        self._ahead, self._jitter = refresh_ahead, jitter
        self._concurrency = count(concurrency, "concurrency", 10_000)
        self._clock_ms = client._backend.clock_ms
        self._source = Source(
            self._clock_ms,
            self._concurrency,
            duration_ms(load_timeout, "load_timeout"),
            count(breaker_failures, "breaker_failures", 10_000),
            duration_ms(breaker_pause, "breaker_pause"),
            passes,
        )
        self._loads = Loads(client, self._source)
        self._fills: dict[bytes, asyncio.Task[Filled]] = {}
        self._refreshes: set[bytes] = set()
        self._tried: OrderedDict[tuple[bytes, int], float] = OrderedDict()  # earliest time of a new refresh
        self._invalidated: OrderedDict[bytes, float] = OrderedDict()  # b"": all keys; see `_bound_of`
        self._tasks: set[asyncio.Task[Any]] = set()

    # ---- reading ----

    async def get(self, key: K) -> V | None:
        """The value; None if the loader finds none. Raises LoadError if the load fails."""
        return (await self.fetch(key)).value

    async def fetch(self, key: K) -> Fetched[V]:
        """As `get`, with the value's age and source."""
        return await self._fetch(full_key(self._prefix, key), partial(self._load, key))

    async def get_many(self, keys: Iterable[K]) -> list[V | None]:
        """As `get` for each key, in their order."""
        wanted, values = listed(keys), []
        turns = asyncio.Semaphore(self._concurrency)  # its own loads must not make each other time out

        async def get(key: K) -> V | None:
            return (await self._fetch(full_key(self._prefix, key), partial(self._load, key), turns)).value

        for first in range(0, len(wanted), KEYS_AT_ONCE):
            values += await asyncio.gather(*map(get, wanted[first : first + KEYS_AT_ONCE]))
        return values

    async def warm(self, keys: Iterable[K], *, rate: float = 100) -> None:
        """Loads the keys that are missing, at most `rate` a second. After an interruption, call it again."""
        if real(rate, "rate") <= 0:
            raise invalid("rate", f"must be above 0, not {rate}")
        wanted, step, loop = listed(keys), max(1, int(rate / 10)), asyncio.get_running_loop()
        for first in range(0, len(wanted), step):
            began, before = loop.time(), self.counts["loads"]
            await self.get_many(wanted[first : first + step])
            await asyncio.sleep(began + min(step, self.counts["loads"] - before) / rate - loop.time())

    async def _fetch(
        self, key: bytes, call: Callable[[], Any], turns: asyncio.Semaphore | None = None
    ) -> Fetched[V]:
        self._client._home.check()
        began = next(self._loads.moments)
        found: Reading | bytes | Exception | None
        found = seen = await self._loads.read(key, self._bound_of(key))
        while not isinstance(found, bytes):
            if isinstance(found, Exception):
                raise found
            if found is not None and (fetched := self._decoded(key, found)) is not None:
                if self._needs_refresh(key, found):
                    self._refreshes.add(key)
                    self._spawn(self._refresh(key, found, call))
                return self._counted(fetched)
            async with turns or contextlib.nullcontext():
                if key not in self._fills or self._fills[key].done():
                    self._fills[key] = self._spawn(self._fill(key, call, found))
                filled = await asyncio.shield(self._fills[key])
            # A load that began before this call may lack a write that has ended since.
            is_current = filled.moment > began or (seen is not None and seen.revision == filled.mark)
            found = filled.found if is_current else None
        return self._counted(Fetched(value_of(self._serializer, found), "loader", 0.0, False))

    def _bound_of(self, key: bytes) -> int | None:
        """The bound for a read. None (linearizable) while a replica may lack an invalidation made here."""
        own = self._invalidated
        return None if own and max(own.get(key, 0), own.get(b"", 0)) > self._clock_ms() else self._bound_ms

    def _counted(self, fetched: Fetched[V]) -> Fetched[V]:
        self.counts[fetched.source] += 1
        self.counts["stale"] += fetched.stale
        return fetched

    def _decoded(self, key: bytes, found: Reading) -> Fetched[V] | None:
        """Decodes a reading. None: the key is missing or loading, or the serializer cannot read it."""
        if found.value is None or found.value == LOADING:
            return None
        try:
            value = value_of(self._serializer, found.value)
        except Exception:  # noqa: BLE001 - a serializer may raise anything
            return None
        age_s = max(0, self._lifetime_ms(key, found.value) - found.ttl_ms) / 1000 if found.ttl_ms else 0.0
        is_stale = found.value != ABSENT and found.ttl_ms <= self._stale_ms
        return Fetched(value, "memory" if found.served.path == "memory" else "cluster", age_s, is_stale)

    def _lifetime_ms(self, key: bytes, data: bytes) -> int:
        if data == ABSENT:
            return self._negative_ms
        return jittered(self._ttl_ms, key, self._jitter) + self._stale_ms

    # ---- loading ----

    async def _fill(self, key: bytes, call: Callable[[], Any], missed: Reading | None) -> Filled:
        try:
            load = partial(self._loaded, key, call)
            return await self._loads.fill(
                key, load, lambda found: self._decoded(key, found) is not None, missed
            )
        finally:
            del self._fills[key]

    async def _loaded(self, key: bytes, call: Callable[[], Any]) -> tuple[bytes | Exception, int]:
        try:
            data = await self._source.load(key, call, lambda value: stored(self._serializer, value, key))
        except LoadError:
            self.counts["failures"] += 1
            raise
        self.counts["loads"] += 1
        return data, self._lifetime_ms(key, data) if isinstance(data, bytes) else 0

    def _needs_refresh(self, key: bytes, found: Reading) -> bool:
        return (
            found.ttl_ms <= self._stale_ms + self._ahead * jittered(self._ttl_ms, key, self._jitter)
            and found.value != ABSENT
            and key not in self._refreshes
            and len(self._refreshes) < REFRESHES_MAX
            and self._clock_ms() >= self._tried.get((key, found.revision), 0)
            and not self._source.slots.locked()  # callers that have no value come first
            and not self._source.refusal(key)
        )

    async def _refresh(self, key: bytes, found: Reading, call: Callable[[], Any]) -> None:
        try:
            spread_s = min(REFRESH_SPREAD_S, found.ttl_ms / 4000, self._ttl_ms / 10_000)
            await asyncio.sleep(spread_s * random.uniform(0.5, 1))
            await self._loads.refresh(key, found.revision, partial(self._loaded, key, call))
        except (CircuitOpenError, HoldfastError) as problem:
            log.debug("%r was not refreshed: %s", key, problem)
        except LoadError as problem:
            log.warning("%s; the cached value stays", problem)
        finally:
            self._refreshes.discard(key)
            self._tried[key, found.revision] = self._clock_ms() + CLAIM_MS / 3
            if len(self._tried) > 10 * REFRESHES_MAX:
                self._tried.popitem(last=False)

    def _spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Starts a task that continues if its caller is cancelled."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        return task

    async def settled(self) -> None:
        """Waits for the work in the background. For tests, and before a short program closes its client."""
        while self._tasks:
            await asyncio.wait(self._tasks)

    # ---- writing ----

    async def write(self, key: K, value: V) -> None:
        """Calls `store`, then invalidates the key. Raises StoreError, InvalidationError."""
        self._client._home.check()
        store, source, name = self._store, self._source, full_key(self._prefix, key)
        if store is None:
            raise invalid("store", "is not given: pass it to Cached, or use `writing`")

        has_stored = asyncio.Event()

        async def through() -> None:
            source.lend_slot()
            async with self.writing(key):
                try:
                    await source.threads.call(partial(store, key, value), source.slots.release)
                except Exception as problem:
                    raise StoreError(f"the store of {name!r} raised {problem!r}") from problem
                finally:
                    has_stored.set()

        try:
            async with asyncio.timeout(source.timeout_s):
                await source.slots.acquire()
        except TimeoutError:
            message = f"the store of {name!r} was not called: it waited {source.timeout_s:g} s for others"
            raise StoreError(f"{message}, see `concurrency`") from None
        # A store that is late is not cancelled: it may still commit, and must be followed by its delete.
        task = self._spawn(through())
        self._client._home.finish_before_close(
            task, f"{name!r} may stay outdated, as its store has not ended"
        )
        try:
            await asyncio.wait_for(has_stored.wait(), source.timeout_s)
        except TimeoutError:
            raise StoreError(f"the store of {name!r} took more than {source.timeout_s:g} s") from None
        await asyncio.shield(task)

    @contextlib.asynccontextmanager
    async def writing(self, *keys: K) -> AsyncIterator[None]:
        """Invalidates the keys at the end of the block. Commit inside the block.

        The keys are also invalidated if the block raises, because it may have committed.
        A thread that outlasts a cancelled block may commit after that. For threads, use `write`.
        """
        self._client._home.check()
        for key in keys:
            full_key(self._prefix, key)
        try:
            yield
        except BaseException as problem:
            with noted_on(problem):
                await self.invalidate(*keys)
            raise
        await self.invalidate(*keys)

    async def invalidate(self, *keys: K) -> None:
        """Deletes keys after a commit. Loads in progress are not stored. Raises InvalidationError."""
        self._client._home.check()
        names = [full_key(self._prefix, key) for key in keys]

        async def delete() -> None:
            for first in range(0, len(names), KEYS_AT_ONCE):
                await asyncio.gather(*map(self._client.delete, names[first : first + KEYS_AT_ONCE]))

        await self._confirmed(delete(), names, f"{names[0]!r}" if len(names) == 1 else f"{len(names)} keys")

    async def invalidate_all(self) -> None:
        """As `invalidate`, for all keys of the prefix."""
        self._client._home.check()
        await self._confirmed(
            self._client.delete_range(prefix=self._prefix), [b""], f"the keys at {self._prefix!r}"
        )

    async def _confirmed(self, delete: Coroutine[Any, Any, object], names: list[bytes], what: str) -> None:
        task = self._spawn(delete)
        self._client._home.finish_before_close(task, f"{what} may still be cached")
        try:
            await asyncio.shield(task)
        except HoldfastError as problem:
            if not is_outage(problem):
                raise
            raise InvalidationError(f"{what} may still be cached ({problem}): invalidate again") from problem
        if self._bound_ms:
            own, now_ms = self._invalidated, self._clock_ms()
            while own and next(iter(own.values())) <= now_ms:
                own.popitem(last=False)
            for name in names:
                own[name] = now_ms + self._bound_ms
                own.move_to_end(name)
