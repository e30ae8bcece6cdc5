"""Implements `get_or_set` with a callable, using the loading logic of `Cached` and the backend's format."""

from __future__ import annotations

import inspect
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

from holdfast._shared.cached_values import jittered
from holdfast._shared.protocol.arguments import TTL_MS_MAX
from holdfast._shared.system import elapsed_ms
from holdfast.django._options import Options
from holdfast.django._store import Store
from holdfast.django._values import (
    MISSING,
    REFRESHED,
    are_scalars,
    dumped,
    dumps,
    in_django_thread,
    is_django_thread_blocked,
    is_plain_data,
    stored_ttl_ms,
    unpickled,
)
from holdfast.keys import VALUE_BYTES_MAX
from holdfast.patterns._caches.reader import Reader
from holdfast.patterns._loading.entries import Entry, Fetched, Lookup
from holdfast.patterns._loading.filler import Filler
from holdfast.patterns._loading.loader import Loader, Packer, Prepared, bound_here, call_in_thread
from holdfast.patterns._loading.settings import Settings
from holdfast.patterns._outages.callers import Caller, ThreadCaller, run_blocking
from holdfast.patterns._transactions import django_db
from holdfast.patterns._values.codec import Codec
from holdfast.types import Reading


class Loaded(NamedTuple):
    """A loaded value and its stored form. `data` is None if the value is too large to cache."""

    value: Any
    data: bytes | None
    ttl_ms: int | None


class Load:
    """Runs the callable of one `get_or_set` call.

    In an async call, the callable may be async, and runs in the caller's task as in Django's own backends.

    Attributes:
        result: The loaded value, or None until the callable has run.
        is_bound_to_caller: Whether the callable may depend on the request's tenant, which a background
            refresh would not have.
    """

    def __init__(
        self, caller: Caller, key: bytes, function: Callable[[], Any], ttl_ms: int | None, settings: Settings
    ) -> None:
        self.key = key
        self.result: Loaded | None = None
        self.is_bound_to_caller = False
        self.codec = _Codec()
        self._caller, self._function, self._ttl_ms, self._settings = caller, function, ttl_ms, settings
        self._in_thread = isinstance(caller, ThreadCaller)

    @property
    def loader(self) -> Loader:
        """The `Loader` for this call.

        The callable is its argument, so that captured sessions are detected.
        """
        call = self._plain if self._in_thread else self._awaited
        loader = Loader(
            call, "call", self.codec, (self._function,), is_bound_to_caller=self.is_bound_to_caller
        )
        if self._in_thread:
            return loader
        return loader._replace(copied=lambda: loader._replace(function=self._refreshed))

    async def run(self) -> Loaded:
        return self._plain(self._function) if self._in_thread else await self._awaited(self._function)

    def _plain(self, function: Callable[[], Any]) -> Loaded:
        value = function()
        if inspect.isawaitable(value):
            value = run_blocking(self._caller.run(_result_of(value)))
        return self._loaded(value, dumps(value, self.key))

    async def _awaited(self, function: Callable[[], Any]) -> Loaded:
        """Loads and pickles the value for an async call.

        Plain data is pickled outside the request's thread, which may be waiting for this load.
        """
        value = await called(function)
        if is_plain_data(value):
            return await self._pickled_apart(value)
        return self._loaded(value, (await dumped(self._caller, {self.key: value}))[self.key])

    async def _refreshed(self, function: Callable[[], Any]) -> Loaded:
        """Loads and pickles the value for a refresh, which outlives the request and cannot use its thread."""
        return await self._pickled_apart(await called(function))

    async def _pickled_apart(self, value: Any) -> Loaded:
        dump = partial(dumps, value, self.key)
        return self._loaded(value, dump() if are_scalars([value]) else await call_in_thread(dump, None))

    def _loaded(self, value: Any, data: bytes | None) -> Loaded:
        ttl_ms, stale_ms = self._ttl_ms, self._settings.stale_ms
        if ttl_ms:
            ttl_ms = jittered(ttl_ms, self.key, self._settings.jitter)
            if stale_ms and data is not None and len(data) < VALUE_BYTES_MAX:
                data, ttl_ms = REFRESHED + data, min(ttl_ms + stale_ms, TTL_MS_MAX)
        self.result = Loaded(value, data, ttl_ms)
        return self.result


async def called(function: Callable[[], Any]) -> Any:
    result = function()
    return await result if inspect.isawaitable(result) else result


async def _result_of(pending: Awaitable[Any]) -> Any:
    is_django_thread_blocked.set(True)
    return await pending


async def has_tenant(caller: Caller) -> bool:
    """Returns True if a database connection of the request has selected a tenant, or if that is unknown."""
    if isinstance(caller, ThreadCaller):
        return django_db.has_tenant()
    return is_django_thread_blocked.get() or await in_django_thread(django_db.has_tenant)


class _Pickled(NamedTuple):
    data: bytes


class _Codec(Codec):
    """A codec for one call, which leaves values pickled because `decode` cannot use Django's thread."""

    def __init__(self) -> None:
        self._unreadable: set[bytes] = set()

    def decode(self, data: bytes, key: bytes | None = None) -> _Pickled:  # noqa: ARG002 - it has no rows
        if data in self._unreadable:
            raise ValueError("it cannot be read")
        return _Pickled(data)

    async def unpickle(self, caller: Caller, key: bytes, fetched: Fetched[Any]) -> Fetched[Any] | None:
        """Unpickles a fetched value, or returns None if it is unreadable.

        `decode` rejects unreadable data from then on, so that it counts as missing.
        """
        if not isinstance(fetched.value, _Pickled):
            return fetched
        if (value := await unpickled(caller, key, fetched.value.data)) is MISSING:
            self._unreadable.add(fetched.value.data)
            return None
        return fetched._replace(value=value)


class _Packer(Packer):
    """Packs entries without a header, so that `get` and `incr` can use them."""

    def prepare(
        self, _wanted: Lookup, loaded: Loaded, _encode: object, _ttl: Any, _tags: Mapping[str, str]
    ) -> Prepared:
        value, data, ttl_ms = loaded
        if data is None:
            return Prepared(value, None, 0)
        return Prepared(value, Entry(data), stored_ttl_ms(ttl_ms))


class _Reader(Reader):
    def _is_due(self, key: bytes, reading: Reading, entry: Entry) -> bool:
        """Returns whether a refresh is due. Values from `set` and values that never expire need none."""
        may_be_stale = entry.data.startswith(REFRESHED) and reading.ttl_ms > 0
        return may_be_stale and super()._is_due(key, reading, entry)


class Loading:
    """Serves Django's `get_or_set` for one store, loading and caching the values that are missing."""

    def __init__(self, store: Store, options: Options) -> None:
        self.settings = settings = Settings(
            store.prefix,
            None,
            {
                "bound_ms": store.bound_ms,
                "cache_timeout": store.limit_s,
                "jitter": options.jitter,
                "stale_for": options.stale_for,
                "refresh_ahead": 0,
            },
        )
        settings.breaker_pause_ms = 0  # no breaker: callers expect only the exceptions of their function
        settings.minds_transactions = options.follow_transactions is True
        counts: Counter[str] = Counter()
        filler = Filler(settings, counts)
        filler.packer = _Packer(settings)
        self._reader = _Reader(settings, counts, filler)

    async def fetch(self, caller: Caller, load: Load) -> Fetched[Any]:
        """Returns the cached value or loads it.

        Callers in all processes share one load. If the key is deleted meanwhile, the result is not cached.
        """
        while True:
            fetched = await self._reader.fetch(caller, Lookup(load.key), load.loader)
            if readable := await load.codec.unpickle(caller, load.key, fetched):
                return readable

    async def hit(self, caller: Caller, load: Load) -> Fetched[Any] | None:
        """Returns the cached value without loading it, or None on a miss. Starts a refresh if one is due."""
        began_ms, settings = elapsed_ms(), self.settings
        readings = {
            Lookup(load.key): await caller.read(load.key, bound_here(settings.bound_ms), settings.limit_s)
        }
        hit = (await self._reader.hits(caller, readings, load.loader, began_ms)).get(load.key)
        return await load.codec.unpickle(caller, load.key, hit) if hit else None
