"""A cache in front of a database: read-through, write-through and invalidation.

This module validates the calls, and `reader.py` and `writer.py` carry them out.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import math
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final

from holdfast._shared.protocol.argument_types import invalid, real
from holdfast._shared.system import elapsed_ms
from holdfast.errors import HoldfastError
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._arguments import Key, Seconds, listed
from holdfast.patterns._caches import switch, writer
from holdfast.patterns._caches.reader import Reader
from holdfast.patterns._caches.writer import Writer
from holdfast.patterns._errors import InvalidationError, PatternError
from holdfast.patterns._loading import tags as tag_keys
from holdfast.patterns._loading.entries import Fetched, Lookup
from holdfast.patterns._loading.filler import Filler
from holdfast.patterns._loading.loader import Loader, call_in_thread, is_async
from holdfast.patterns._loading.settings import (
    Exceptions,
    Options,
    Settings,
    Tags,
    Ttl,
    check_function,
    fresh_ms,
)
from holdfast.patterns._outages.callers import AnyClient, Caller, caller_of, check_client
from holdfast.patterns._outages.invalidations import Scope
from holdfast.patterns._outages.shards import CACHE_TIMEOUT_S, is_outage
from holdfast.patterns._transactions.failures import Failure
from holdfast.patterns._values.codec import Codec

KEYS_AT_ONCE: Final = 1000
CONCURRENCY: Final = 10


class Cached[K: Key | tuple[Key, ...], V]:
    """A read-through cache that keeps a loader's values in the cluster.

    ```python
    users = Cached(client, prefix="user/", load=read_user, ttl=60)
    user = await users.get(17)  # calls read_user(17) on a miss

    async with users.writing(17):  # invalidates the key afterwards
        await rename_user(17, "Anna")
    ```

    Create the cache once and share it within the process. Durations are seconds or `timedelta` objects. An
    async `load` or `store` runs in the caller's task. A plain function would block the event loop, so it runs
    in a new thread with a copy of the caller's context.

    Args:
        client: A client, or a function that returns the current process's client.
        prefix: The prefix of this cache's keys in the cluster. Nothing else may use it.
        ttl: How long a value stays fresh, or None for no limit. It can also be a function that takes a value
            and returns its `ttl`, or 0 to skip caching it.
        load: Returns the value of a key, or None if there is none. Without a loader, use `set` and
            `get_or_set`.
        load_many: Takes a list of up to 1000 keys, and returns a dict of the keys that have a value.
        store: Writes a key's value to the database and commits. `write` calls it.
        write_behind: Makes `set` and `remove` update the database through a `holdfast write-behind` job.
        stale_for: How long after `ttl` a value is still served while it is refreshed in the background.
        refresh_ahead: The final fraction of `ttl` during which a read triggers a background refresh. Defaults
            to 0.2 with `stale_for`, and to 0 otherwise.
        cleanup: Called after each `load` or `store` that ran in the background or in a separate thread, in
            that same task or thread.
        negative_ttl: How long a None result is cached, or 0 not to cache it. Defaults to `ttl`, but at most 5
            seconds.
        jitter: The fraction by which a fixed `ttl` is shortened at most, so that keys do not expire together.
        serializer: A type, `PICKLE`, `JSON`, `TEXT`, `BYTES` or your own `Serializer`. By default it is
            chosen from the loader's return type.
        tags: Returns the tags of a key, for use with `invalidate_tags`.
        bound_ms: How many milliseconds reads may lag behind other clients' invalidations. It is required for
            reads to use a near cache.
        cache_timeout: How long a shard may stay unresponsive before it is bypassed until it recovers.
        confirm_invalidations: Whether a failed invalidation raises. It is retried in either case.
        load_timeout: The timeout for one call of `load` or `store`. With it, a plain function runs in a
            separate thread.
        concurrency: The maximum number of concurrent `load` and `store` calls in this process, or None for no
            limit.
        breaker_failures: The number of consecutive database failures that opens the circuit breaker.
        breaker_pause: The interval between trial calls of `load` while the breaker is open.
        failures: Exceptions that count as database failures, in addition to connection errors, timeouts and
            `OperationalError`.
        passes: Exceptions from `load` that are valid results, such as `NotFound`. They reach the caller
            without being wrapped in `LoadError`, and remove a stale value.

    Attributes:
        counts: Counters of the reads served from each source ("memory", "cluster" and "loader"), and of
            "stale", "loads", "not_stored" and "failures".
    """

    _blocks = False  # whether its callers are plain threads

    def __init__(
        self,
        client: AnyClient,
        *,
        prefix: str | bytes,
        ttl: Ttl,
        load: Callable[[K], Awaitable[V | None]] | Callable[[K], V | None] | None = None,
        load_many: Callable[[list[K]], Awaitable[Mapping[K, V]] | Mapping[K, V]] | None = None,
        store: Callable[[K, V], object] | None = None,
        write_behind: bool = False,
        stale_for: Seconds = 0,
        refresh_ahead: float | None = None,
        cleanup: Callable[[], object] | None = None,
        negative_ttl: Seconds | None = None,
        jitter: float = 0.1,
        serializer: Any = None,
        tags: Tags | None = None,
        bound_ms: int | None = None,
        cache_timeout: Seconds = CACHE_TIMEOUT_S,
        confirm_invalidations: bool = True,
        load_timeout: Seconds | None = None,
        concurrency: int | None = CONCURRENCY,
        breaker_failures: int = 5,
        breaker_pause: Seconds = 5,
        failures: Exceptions = (),
        passes: Exceptions = (),
    ) -> None:
        given: Any = locals()
        options: Any = {name: given[name] for name in Options.__annotations__}
        check_client(client, blocks=self._blocks)
        for field, function in (("load", load), ("load_many", load_many), ("store", store)):
            if function is not None:
                check_function(function, field)
        if write_behind and store is not None:
            raise invalid("store", "excludes `write_behind`: the job writes to the database")
        self.counts: Counter[str] = Counter()
        self._client, self._store = client, store
        self._settings = settings = Settings(prefix, ttl, options, write_behind=write_behind)
        is_batch = load is None and load_many is not None
        self._codec = Codec(
            serializer, load or load_many, is_batch=is_batch, is_row=write_behind, prefix=settings.prefix
        )
        one = load and Loader(load, "key", self._codec)
        many = load_many and Loader(load_many, "keys", self._codec)
        none = Loader(lambda _: None, "none", self._codec)
        self._loader_of_one, self._loader_of_many = one or many or none, many or one or none
        self._filler = Filler(settings, self.counts)
        self._reader = Reader(settings, self.counts, self._filler)
        self._writer = Writer(settings, self._filler)
        transactions.observe()

    # ---- reading ----

    async def get(self, key: K) -> V | None:
        """Returns the value of a key, loading it on a miss, or None if the loader finds nothing.

        Raises:
            LoadError: The value was not cached, and loading it failed.
        """
        return (await self.fetch(key)).value

    async def fetch(self, key: K) -> Fetched[V]:
        """Returns the value of a key like `get`, together with its age and source."""
        return await self._fetch(self._wanted(key), self._loader_of_one)

    async def get_or_set(
        self, key: K, load: Callable[[], Awaitable[V] | V], *, ttl: Ttl = None, tags: Iterable[Key] = ()
    ) -> V:
        """Returns the cached value, or on a miss calls `load` and caches its result.

        Args:
            key: The key, without the cache's prefix.
            load: A function without arguments. Its exceptions reach the caller unchanged.
            ttl: Overrides the cache's `ttl` for this value.
            tags: Additional tags for this value.
        """
        check_function(load, "load")
        loader = Loader(load, "call", self._codec.for_call(load), ttl=_checked(ttl))
        value: V = (await self._fetch(self._wanted(key, tags), loader)).value  # type: ignore[assignment]
        return value

    async def get_many(self, keys: Iterable[K]) -> list[V | None]:
        """Returns the values of the keys in order, loading the missing ones like `get`.

        With `load_many`, missing keys are loaded in batches of up to 1000.
        """
        wanted, loader = [self._wanted(key) for key in listed(keys)], self._loader_of_many
        unique, fetched = list({each.key: each for each in wanted}.values()), {}
        for first in range(0, len(unique), KEYS_AT_ONCE):
            fetched.update(await self._fetch_many(unique[first : first + KEYS_AT_ONCE], loader))
        return [fetched[each.key].value for each in wanted]

    async def warm(self, keys: Iterable[K], *, rate: float = 100) -> None:
        """Loads the keys that are not cached yet, at up to `rate` keys per second.

        If it is interrupted, call it again. Keys whose loader raises an exception in `passes` are skipped.

        Raises:
            HoldfastError: The cluster did not respond.
            PatternError: The cluster refused the values, or none of them could be cached.
        """
        if real(rate, "rate") <= 0:
            raise invalid("rate", f"must be above 0, not {rate}")
        wanted, step, before = listed(keys), max(1, int(min(rate / 10, KEYS_AT_ONCE))), self.counts.copy()
        caller = self._caller()
        for first in range(0, len(wanted), step):
            began_ms, loads = elapsed_ms(), self.counts["loads"]
            passed = await self._warm_step(caller, wanted[first : first + step])
            pause_s = (
                min(step, self.counts["loads"] - loads + passed) / rate - (elapsed_ms() - began_ms) / 1000
            )
            await caller.run(asyncio.sleep(pause_s))
        done = self.counts - before
        if 0 < done["loads"] <= done["not_stored"]:
            message = f"none of {done['loads']} loaded values was stored: they are too large, have no `ttl`,"
            raise PatternError(f"{message} cannot be serialized unchanged, or were read in a transaction")

    async def _warm_step(self, caller: Caller, keys: list[K]) -> int:
        """Warms one batch of keys, and returns how many of them raised an exception in `passes`."""
        if self._loader_of_one.kind == "none":
            raise invalid("load", "is not given: pass it or `load_many` to the cache")
        if switch.is_off():
            raise PatternError(f"nothing is stored: caching is off by `bypass` or {switch.VARIABLE}")
        cluster, loads = caller.cluster, self._reader.loads_of(caller.cluster)
        for _ in range(2):  # an election may interrupt the first attempt
            await caller.run(cluster.client.get_many([self._wanted(key).key for key in keys]))
            await caller.run(cluster.shards.recovered())
            loads.last_store_error = None
            passed = await self._load_missing(keys)
            if loads.last_store_error is None:
                return passed
        raise PatternError(
            f"the cluster does not take the values ({loads.last_store_error}): warm again later"
        )

    async def _load_missing(self, keys: list[K]) -> int:
        """Loads the missing keys, and returns how many of them raised an exception in `passes`.

        Such an exception does not say which key caused it, so the batch is bisected.
        """
        try:
            await self.get_many(keys)
        except self._settings.passes:
            half = len(keys) // 2
            return (
                await self._load_missing(keys[:half]) + await self._load_missing(keys[half:]) if half else 1
            )
        return 0

    def _wanted(self, key: K, tags: Iterable[Key] = ()) -> Lookup:
        name, tags_of = self._settings.key_of(key), self._settings.tags
        if tags_of is None and tags == ():
            return Lookup(name, key)
        own = tag_keys.names_of(tags_of(key)) if tags_of else ()
        return Lookup(name, key, tuple(sorted({*own, *tag_keys.names_of(tags)})))

    def _caller(self) -> Caller:
        transactions.observe()
        caller = caller_of(self._client, blocks=self._blocks)
        caller.cluster.invalidations.record_bound(self._settings.bound_ms)
        return caller

    def _reading_caller(self) -> Caller | None:
        """Returns the caller for a read, or None if the read should bypass the cache."""
        if self._settings.write_behind:  # the database alone may be outdated
            return self._caller()
        try:
            return None if switch.is_off() else self._caller()
        except HoldfastError as error:  # raised by the function that returns the client
            if not is_outage(error):
                raise
            return None

    async def _fetch(self, wanted: Lookup, loader: Loader) -> Fetched[V]:
        if caller := self._reading_caller():
            return await self._reader.fetch(caller, wanted, loader)
        return (await self._uncached([wanted], loader))[wanted.key]

    async def _fetch_many(self, wanted: list[Lookup], loader: Loader) -> dict[bytes, Fetched[V]]:
        caller, reader, began_ms = self._reading_caller(), self._reader, elapsed_ms()
        if caller is None:
            return await self._uncached(wanted, loader)
        readings = await reader.read(caller, wanted, loader, is_first=True)
        if loader.kind != "key":
            return await reader.resolve(caller, readings, loader, began_ms)
        fetched = await reader.hits(caller, readings, loader, began_ms)
        missing = (each for each in wanted if each.key not in fetched)

        async def load_in_turn() -> None:
            for each in missing:
                fetched[each.key] = await reader.fetch(caller, each, loader)

        if self._blocks or len(fetched) == len(wanted) or transactions.shares_connection(loader.arguments):
            await load_in_turn()
        else:  # use no more tasks than slots, or they would make each other time out
            await _all_or_none(
                load_in_turn, min(len(wanted) - len(fetched), self._settings.concurrency or math.inf)
            )
        return fetched

    async def _uncached(self, wanted: list[Lookup], loader: Loader) -> dict[bytes, Fetched[V]]:
        batches = [wanted] if loader.kind == "keys" else [[each] for each in wanted]
        values = [value for batch in batches for value in await self._load_directly(batch, loader)]
        self.counts.update(loader=len(values), loads=len(values), not_stored=len(values))
        return {
            each.key: Fetched(value, "loader", 0.0, False) for each, value in zip(wanted, values, strict=True)
        }

    async def _load_directly(self, wanted: list[Lookup], loader: Loader) -> list[Any]:
        try:
            if self._blocks or is_async(loader.function):
                result = loader.bound(wanted)()
            else:
                result = await call_in_thread(loader.bound(wanted), self._settings.cleanup)
            if inspect.isawaitable(pending := result):
                result = await (self._caller().call(lambda: pending) if self._blocks else pending)
            return loader.values_of(result, wanted, self._settings)
        except Exception as error:
            answer = loader.shared_error(error, wanted[0].key, self._settings)
            if answer is None or answer is error:
                raise
            raise answer from error

    async def settled(self) -> None:
        """Waits for background refreshes to finish, which is useful in tests.

        During an outage, it also waits up to the client's timeout for the cluster to recover.
        """
        caller = self._caller()
        await caller.in_background(self._filler.settled())
        await caller.run(caller.cluster.settled())

    # ---- writing ----

    async def set(
        self, key: K, value: V | None, *, ttl: Ttl = None, tags: Iterable[Key] = (), wait: bool = False
    ) -> None:
        """Stores a value in the cache, or invalidates the key if the value cannot be stored.

        If two processes set a key, the later call wins even if its value is older, so `invalidate` is safer
        after a database write. With `write_behind`, this also writes the row and raises the same errors as
        `remove`. Without it, a key that a write-behind job stores raises InvalidError.

        Args:
            key: The key, without the cache's prefix.
            value: The value. With `write_behind`, it cannot be None.
            ttl: Overrides the cache's `ttl` for this value.
            tags: Additional tags for this value. They cannot be used with `write_behind`.
            wait: With `write_behind`, return only when the database has the row.
        """
        settings = self._settings
        if not (wait or settings.write_behind):
            caller = self._writing_caller()
            await self._writer.set(caller, self._wanted(key, tags), value, self._codec, _checked(ttl))
            return
        name = self._row_key(key, "wait")
        if tags:
            raise invalid("tags", "cannot be stored with `write_behind`: the table gets the value as it is")
        caller = self._caller()
        source = self._reader.loads_of(caller.cluster).source
        probe = partial(self._writer.probe, caller, source, Lookup(name, key), self._loader_of_one)
        prepared = await writer.prepare_behind(caller, name, value, self._codec, ttl, settings, probe)
        await caller.run(writer.write_behind(caller.cluster, name, prepared, wait=wait))

    async def remove(self, key: K, *, wait: bool = False) -> None:
        """Deletes a key and its database row. Requires `write_behind`.

        Args:
            key: The key, without the cache's prefix.
            wait: Return only when the database has deleted the row.

        Raises:
            HoldfastError: The cluster did not acknowledge the change.
            NotStoredError: With `wait`, the cluster has the change, but the database rejected it or did not
                receive it in time.
        """
        name, caller = self._row_key(key, "remove"), self._caller()
        await caller.run(writer.write_behind(caller.cluster, name, None, wait=wait))

    def _row_key(self, key: K, field: str) -> bytes:
        if not self._settings.write_behind:
            raise invalid(field, "is for a cache with `write_behind=True`; this one changes no rows")
        return self._settings.row_key_of(key)

    async def write(self, key: K, value: V) -> None:
        """Writes a value to the database by calling `store`, and then invalidates the key.

        With `write_behind`, it is the same as `set`.

        Raises:
            StoreError: `store` raised an exception or timed out.
            InvalidationError: The cluster did not confirm the invalidation.
        """
        if self._settings.write_behind:
            await self.set(key, value)
            return
        caller, name = self._caller(), self._settings.key_of(key)
        if self._store is None:
            raise invalid("store", "is not given: pass it to Cached, or use `writing`")
        source = self._reader.loads_of(caller.cluster).source
        await self._writer.write(caller, source, name, partial(self._store, key, value))

    @contextlib.asynccontextmanager
    async def writing(self, *keys: K) -> AsyncIterator[None]:
        """Invalidates the keys at the end of the block. Commit inside the block.

        The keys are also invalidated if the block raises, because it may have committed.
        A thread that outlasts a cancelled block may commit after that. For threads, use `write`.
        """
        caller, scope = self._caller(), self._scope(keys)
        try:
            yield
        except BaseException as error:
            await self._writer.after_block(caller, scope, error)
            raise
        await self._writer.after_block(caller, scope, None)

    async def invalidate(self, *keys: K) -> None:
        """Removes keys from the cache, and prevents loads in progress from storing them.

        Inside a transaction of SQLAlchemy or Django, the invalidation is repeated after the commit, and only
        the commit raises InvalidationError.

        Raises:
            InvalidationError: The cluster did not confirm the invalidation. The client keeps retrying it.
        """
        await self._invalidate(self._scope(keys))

    async def invalidate_all(self) -> None:
        """Invalidates every key of this cache, with the same guarantees as `invalidate`."""
        await self._invalidate(Scope(self._settings.prefix))

    async def invalidate_tags(self, *tags: Key) -> None:
        """Invalidates the values that have any of these tags, in all caches of the namespace."""
        keys = map(tag_keys.key_of, tag_keys.names_of(tags, math.inf))
        await self._invalidate(Scope(tag_keys.PREFIX, frozenset(keys)))

    def _scope(self, keys: Iterable[K]) -> Scope:
        prefix = self._settings.prefix
        return Scope(prefix, frozenset(map(self._settings.key_of, keys)))

    async def _invalidate(self, scope: Scope, arguments: Iterable[object] = ()) -> None:
        try:
            caller = self._writing_caller()
        except InvalidationError as error:
            transactions.report(Failure(error), arguments)
            return
        await self._writer.invalidate(caller, scope, arguments)

    def _writing_caller(self) -> Caller:
        try:
            return self._caller()
        except HoldfastError as error:
            if not is_outage(error):
                raise
            message = f"there is no client ({error}), so old values stay: connect with `wait=False`"
            raise InvalidationError(message) from error


def _checked(ttl: Ttl) -> Ttl:
    if not callable(ttl):
        fresh_ms(ttl)
    return ttl


async def _all_or_none(work: Callable[[], Awaitable[None]], times: float) -> None:
    """Runs `work` `times` times concurrently, and cancels the remaining runs if one fails."""
    if times <= 1:
        await work()
        return
    tasks = [asyncio.ensure_future(work()) for _ in range(int(times))]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
