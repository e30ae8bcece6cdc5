"""The operations of a cache as its caller sees them: with values, and inside its database transactions.

They run in the caller's thread or task; see `callers.py`. A `ttl_ms` of 0 means that the value has expired.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any

from holdfast._process.elapsed import elapsed_ms
from holdfast._shared.protocol.arguments import TTL_MS_MAX
from holdfast.django._changes import DELETED, Change, Transactions
from holdfast.django._sessions import SessionCopies, Sessions, Unread, not_saved
from holdfast.django._store import Store, together
from holdfast.django._values import MISSING, NEVER_MS, data_of, dumps, loads
from holdfast.patterns._caches.reader import Reader
from holdfast.patterns._loading.entries import Entry, Fetched, Wanted
from holdfast.patterns._loading.filler import Filler
from holdfast.patterns._loading.loader import Loader, Packer, Prepared
from holdfast.patterns._loading.settings import Settings
from holdfast.patterns._outages.callers import Caller
from holdfast.patterns._outages.invalidations import AT_ONCE, Scope
from holdfast.patterns._values.codec import Codec
from holdfast.types import Reading


class _Codec(Codec):
    def decode(self, data: bytes, key: bytes | None = None) -> Any:  # noqa: ARG002 - it has no rows
        if (value := loads(data)) is MISSING:
            raise ValueError("it cannot be read")
        return value


class _Packer(Packer):
    """Entries have no header, so that `get` and `incr` can use them. `ttl` is in ms."""

    def prepare(
        self, wanted: Wanted, value: Any, _codec: Codec, ttl: Any, _tags: Mapping[str, str]
    ) -> Prepared:
        data = dumps(value, wanted.key)
        return Prepared(value, None, 0) if data is None else Prepared(value, Entry(data), ttl)


class _Reader(Reader):
    def _is_due(self, _key: bytes, _reading: Reading, _entry: Entry) -> bool:
        """Values are good until they expire, also those that never do."""
        return False


class Loading:
    """`get_or_set` with a function: the loads of `Cached`, in the backend's stored form. One for a store."""

    def __init__(self, store: Store) -> None:
        settings = Settings(store.prefix, None, {"bound_ms": store.bound_ms, "cache_timeout": store.limit_s})
        settings.breaker_pause_ms = 0  # no breaker: callers expect only the exceptions of their function
        counts: Counter[str] = Counter()
        filler = Filler(settings, counts)
        filler.packer = _Packer(settings)
        self._reader, self._codec = _Reader(settings, counts, filler), _Codec(None, None)

    async def fetch(
        self, caller: Caller, key: bytes, function: Callable[[], Any], ttl_ms: int | None
    ) -> Fetched[Any]:
        loader = Loader(function, "call", self._codec, ttl=TTL_MS_MAX if ttl_ms is None else ttl_ms)
        return await self._reader.fetch(caller, Wanted(key), loader)


class Operations:
    """See the module docstring. One for each store; any number of threads may use it."""

    def __init__(self, store: Store, *, follows: bool) -> None:
        self.store = store
        self.transactions = Transactions(store, follows=follows)
        self._loading = Loading(store)

    # ---- reading ----

    async def get(self, caller: Caller, key: bytes, default: Any = MISSING) -> Any:
        if change := self.transactions.find(key):
            return loads(change.current, default)
        reading = await self.store.read(caller, key)
        return default if reading is None else loads(reading.value, default)

    async def get_many(self, caller: Caller, keys: Collection[bytes]) -> dict[bytes, Any]:
        """With MISSING for those that have no value."""
        found = {key: change.current for key in keys if (change := self.transactions.find(key))}
        asked, store = [key for key in keys if key not in found], self.store
        for first in range(0, len(asked), AT_ONCE):
            some = asked[first : first + AT_ONCE]
            readings = await caller.run(caller.cluster.read_many(some, store.bound_ms, store.limit_s))
            found.update(zip(some, map(data_of, readings), strict=True))
        return {key: loads(data) for key, data in found.items()}

    async def left_ms(self, caller: Caller, key: bytes) -> int | None:
        """0: the key is missing. None: it never expires."""
        if change := self.transactions.find(key):
            return 0 if change.data is None else change.left_ms
        reading = await self.store.read(caller, key)
        if reading is None or data_of(reading) is None:
            return 0
        return reading.ttl_ms if 0 < reading.ttl_ms <= NEVER_MS else None

    async def scan(self, caller: Caller, prefix: bytes) -> dict[bytes, bool] | None:
        """See `Store.scan`."""
        found = await caller.run(self.store.scan(caller.cluster, prefix))
        if found is not None:
            for changes in self.transactions.known():
                own = changes.by_key.items()
                found |= {key: each.current is not None for key, each in own if key.startswith(prefix)}
        return found

    # ---- values ----

    async def set(self, caller: Caller, values: Mapping[bytes, Any], ttl_ms: int | None) -> list[bytes]:
        """Returns the keys that were not stored. They have no old value either."""
        dumped = {key: dumps(value, key) if ttl_ms != 0 else None for key, value in values.items()}
        stored = {key: data for key, data in dumped.items() if data is not None}
        dropped = [key for key in dumped if key not in stored]
        await self.delete(caller, dropped, may_raise=ttl_ms == 0)
        failed = await self._store(caller, stored, ttl_ms) if stored else []
        return failed if ttl_ms == 0 else dropped + failed

    async def _store(self, caller: Caller, stored: dict[bytes, bytes], ttl_ms: int | None) -> list[bytes]:
        store, cluster = self.store, caller.cluster
        if written := self.transactions.open(caller, only_written=True):
            marks = await caller.run(together(partial(store.reserve, cluster, key) for key in stored))
            for (key, data), mark in zip(stored.items(), marks, strict=True):
                self.transactions.hold(written[0], key, Change(data, mark, elapsed_ms(), ttl_ms))
            return [key for key, mark in zip(stored, marks, strict=True) if not mark]
        for changes in self.transactions.known():
            for key in stored.keys() & changes.by_key.keys():
                changes.forget(key)
                changes.refilled.add(key)
        sets = (partial(store.set, cluster, key, data, ttl_ms) for key, data in stored.items())
        outcomes = await caller.run(together(sets))
        return [key for key, is_stored in zip(stored, outcomes, strict=True) if not is_stored]

    async def get_or_load(
        self, caller: Caller, key: bytes, function: Callable[[], Any], ttl_ms: int | None
    ) -> Any:
        change = self.transactions.find(key)
        if change and (value := loads(change.current)) is not MISSING:
            return value
        fetched = await self._loading.fetch(caller, key, function, ttl_ms)
        is_in_transaction = fetched.source == "loader" and self.transactions.open(caller)
        if is_in_transaction and await self.get(caller, key) is MISSING:
            self.keep(caller, key, fetched.value, ttl_ms)
        return fetched.value

    def keep(self, caller: Caller, key: bytes, value: Any, ttl_ms: int | None) -> None:
        """Lets the transaction read back a value that may be outdated or uncommitted. Nobody else gets it."""
        before = self.transactions.find(key)
        mark = None if before is None or before.mark is None else 0
        change = Change(dumps(value, key), mark, elapsed_ms(), ttl_ms)
        self.transactions.hold(self.transactions.open(caller)[0], key, change)

    # ---- deleting ----

    async def delete(self, caller: Caller, keys: Collection[bytes], *, may_raise: bool = True) -> bool:
        """Deletes keys now, and again when the caller's transactions commit."""
        if not keys:
            return False
        held = [change.current is not None for key in keys if (change := self.transactions.find(key))]
        for changes in self.transactions.open(caller):
            for key in keys:
                if key in changes.added:
                    changes.forget(key)
                else:
                    changes.put(key, DELETED)
        scope = Scope(self.store.prefix, frozenset(keys))
        existed = await caller.run(self.store.delete(caller.cluster, scope, may_raise=may_raise))
        return any(held) if held else existed

    async def delete_range(self, caller: Caller, prefix: bytes, *, may_raise: bool = True) -> None:
        for changes in self.transactions.open(caller):
            changes.ranges.add(prefix)
            for key in [key for key in changes.by_key if key.startswith(prefix)]:
                changes.forget(key)
        await caller.run(self.store.delete(caller.cluster, Scope(prefix), may_raise=may_raise))

    # ---- locks and counters: they take effect at once, unless the transaction has set the key ----

    async def add(
        self, caller: Caller, key: bytes, value: Any, ttl_ms: int | None, *, is_lock: bool = True
    ) -> bool:
        change = self.transactions.find(key)
        if change and change.current is not None:
            return False
        if ttl_ms == 0:
            reading = await self.store.read(caller, key)
            return reading is not None and data_of(reading) is None
        data = dumps(value, key)
        if data is None or not await caller.run(self.store.add(caller.cluster, key, data, ttl_ms)):
            return False
        for changes in self.transactions.open(caller):
            changes.forget(key)
            if is_lock:
                changes.added.add(key)
        return True

    async def incr(self, caller: Caller, key: bytes, delta: Any) -> Any:
        """See `Store.incr`."""
        if change := self.transactions.find(key):
            if (value := loads(change.current)) is MISSING:
                return MISSING
            if change.mark is not None:
                self._replace(key, change._replace(data=dumps(value + delta, key)))
                return value + delta
            for changes in self.transactions.known():  # `get_or_set` has begun a counter, which all share
                changes.forget(key)
            await self.add(caller, key, value, change.left_ms, is_lock=False)
        return await caller.run(self.store.incr(caller.cluster, key, delta))

    async def touch(self, caller: Caller, key: bytes, ttl_ms: int | None) -> bool:
        if ttl_ms == 0:
            return await self.delete(caller, [key])
        if change := self.transactions.find(key):
            if change.current is not None:
                passed_ms = round(elapsed_ms() - change.at_ms)
                self._replace(key, change._replace(ttl_ms=ttl_ms and ttl_ms + passed_ms))
            return change.current is not None
        return await caller.run(self.store.touch(caller.cluster, key, ttl_ms))

    def _replace(self, key: bytes, change: Change) -> None:
        for changes in self.transactions.known():
            if key in changes.by_key:
                changes.put(key, change)


class SessionOperations(Operations):
    """For the engine `cache`."""

    def __init__(self, store: Sessions) -> None:
        super().__init__(store, follows=False)

    async def get(self, caller: Caller, key: bytes, default: Any = MISSING) -> Any:
        reading = await self.store.read(caller, key)
        if reading is not None:
            return loads(reading.value, default)
        is_for_django = default is None and not caller.cluster.invalidations.covers(key)
        return Unread(key) if is_for_django else default

    async def set(self, caller: Caller, values: Mapping[bytes, Any], ttl_ms: int | None) -> list[bytes]:
        stored = {}
        for key, value in values.items():
            if isinstance(value, Unread) and value.key == key:
                if value:
                    raise not_saved("it could not be read")
            elif dumps(value, key) is None:
                raise not_saved("it is too large")
            else:
                stored[key] = value
        return await super().set(caller, stored, ttl_ms)


class CopyOperations(Operations):
    """For the engine `cached_db`."""

    store: SessionCopies

    async def fill(self, caller: Caller, key: bytes, value: Any, ttl_ms: int | None) -> bool:
        """The `set` after a miss."""
        if self.transactions.find(key) or self.transactions.open(caller, only_written=True):
            self.keep(caller, key, value, ttl_ms)
            return True
        if ttl_ms == 0 or (data := dumps(value, key)) is None:
            return False
        return await caller.run(self.store.fill(caller.cluster, key, data, ttl_ms))
