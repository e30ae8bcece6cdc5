"""Runs Django cache operations on Python values, taking database transactions into account.

They run in the caller's thread or task; see `callers.py`. A `ttl_ms` of 0 means that the value has expired.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from typing import Any

from holdfast._shared.system import elapsed_ms
from holdfast.django._changes import DELETED, Change, Transactions
from holdfast.django._loading import Load, Loading, has_tenant
from holdfast.django._options import Options
from holdfast.django._protections import Matches, Protections
from holdfast.django._sessions import SessionCopies, Unread, not_saved
from holdfast.django._store import NOT_AN_INT64, Store, together
from holdfast.django._values import INT64, MISSING, NEVER_MS, all_unpickled, data_of, dumped, unpickled
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._errors import InvalidationError
from holdfast.patterns._loading.loader import bound_here, enclosing_keys
from holdfast.patterns._outages.callers import Caller
from holdfast.patterns._outages.invalidations import AT_ONCE, Scope
from holdfast.patterns._outages.shards import WaitPolicy
from holdfast.patterns._transactions import django_db
from holdfast.patterns._transactions.failures import Failure
from holdfast.types import Reading


def report(failure: Failure) -> None:
    """Raises the error of an unconfirmed delete, or leaves it to the commit of the caller's transaction."""
    django_db.use_connections()  # with FOLLOW_TRANSACTIONS off, `transactions` does not know of Django
    transactions.report(failure)


@contextlib.contextmanager
def _reported(caller: Caller, scope: Scope) -> Iterator[None]:
    try:
        yield
    except InvalidationError as error:
        report(Failure(error, partial(caller.cluster.invalidations.is_pending, scope)))


def _left_ms(reading: Reading) -> int | None:
    if data_of(reading) is None:
        return 0
    return reading.ttl_ms if 0 < reading.ttl_ms <= NEVER_MS else None


class Operations:
    """Django cache operations on one `Store` that respect database transactions. They are thread-safe.

    FOLLOW_TRANSACTIONS turns on `transactions` (True), `protections` (None) or neither (False).
    """

    def __init__(self, store: Store, options: Options) -> None:
        self.store, self._follows = store, options.follow_transactions
        self.transactions = Transactions(store, follows=self._follows is True)
        self.protections = Protections(store, are_on=self._follows is None)
        self._loading = Loading(store, options)

    # ---- reading ----

    async def get(self, caller: Caller, key: bytes, default: Any = MISSING) -> Any:
        if change := self.transactions.find(key):
            return await unpickled(caller, key, change.current, default)
        reading = await self.store.read(caller, key)
        return default if reading is None else await unpickled(caller, key, reading.value, default)

    async def get_many(self, caller: Caller, keys: Collection[bytes]) -> dict[bytes, Any]:
        """Returns the value of each key, with `MISSING` for keys that have none."""
        stored = {key: change.current for key in keys if (change := self.transactions.find(key))}
        to_read, store = [key for key in keys if key not in stored], self.store
        for first in range(0, len(to_read), AT_ONCE):
            batch = to_read[first : first + AT_ONCE]
            readings = await caller.run(
                caller.cluster.read_many(batch, bound_here(store.bound_ms), store.limit_s)
            )
            stored.update(zip(batch, map(data_of, readings), strict=True))
        return await all_unpickled(caller, stored)

    async def left_ms(self, caller: Caller, key: bytes) -> int | None:
        """Returns the key's remaining time to live, 0 if it is missing, or None if it never expires."""
        if change := self.transactions.find(key):
            return 0 if change.data is None else change.left_ms
        reading = await self.store.read(caller, key)
        return 0 if reading is None else _left_ms(reading)

    async def get_for_update(self, caller: Caller, key: bytes) -> tuple[Any, int | None] | None:
        """Returns the value or `MISSING`, and its `left_ms`. Waits as a write does, and then returns None."""
        if change := self.transactions.find(key):
            return await unpickled(caller, key, change.current), change.left_ms
        reading = await caller.run(self.store.read_for_update(caller.cluster, key))
        return None if reading is None else (await unpickled(caller, key, reading.value), _left_ms(reading))

    async def scan(
        self, caller: Caller, prefix: bytes, matches: Matches, wait_policy: WaitPolicy
    ) -> dict[bytes, bool] | None:
        """Lists keys like `Store.scan`, including the buffered changes of the caller's transactions."""
        keys = await caller.run(self.store.scan(caller.cluster, prefix, matches, wait_policy))
        if keys is not None:
            for changes in self.transactions.known():
                own = changes.by_key.items()
                keys |= {key: each.current is not None for key, each in own if matches(key)}
        return keys

    # ---- values ----

    async def set(self, caller: Caller, values: Mapping[bytes, Any], ttl_ms: int | None) -> list[bytes]:
        """Stores values and returns the keys that failed. Those keys do not keep their old value either."""
        made = dict.fromkeys(values) if ttl_ms == 0 else await dumped(caller, values)
        stored = {key: data for key, data in made.items() if data is not None}
        dropped = [key for key in made if key not in stored]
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
        self.protections.stored(caller, stored)
        sets = (partial(store.set, cluster, key, data, ttl_ms) for key, data in stored.items())
        outcomes = await caller.run(together(sets))
        return [key for key, is_stored in zip(stored, outcomes, strict=True) if not is_stored]

    async def get_or_load(
        self,
        caller: Caller,
        key: bytes,
        function: Callable[[], Any],
        ttl_ms: int | None,
        *,
        has_custom_key: bool,
    ) -> Any:
        change = self.transactions.find(key)
        if change and (value := await unpickled(caller, key, change.current)) is not MISSING:
            return value
        load = Load(caller, key, function, ttl_ms, self._loading.settings)
        if self._loading.settings.stale_ms:
            load.is_bound_to_caller = has_custom_key or await has_tenant(caller)
        if self._follows is not True and self._must_not_wait(key):
            hit = await self._loading.hit(caller, load)
            return hit.value if hit else await self._load_and_add(caller, load)
        fetched = await self._loading.fetch(caller, load)
        if fetched.source != "loader":
            return fetched.value
        value = fetched.value
        if not self.transactions.open(caller, only_written=True):
            value = await self._winner(caller, load, value)
        if self.transactions.open(caller) and await self.get(caller, key) is MISSING:
            await self.keep(caller, key, value, ttl_ms)
        return value

    def _must_not_wait(self, key: bytes) -> bool:
        """Returns whether the caller must load the key itself instead of waiting for another load.

        The other load might be the caller's own, or be waiting for a row that the caller's transaction has
        locked.
        """
        is_nested = any(key in keys for keys in enclosing_keys(self.store.prefix))
        return self._follows is False or is_nested or bool(self.protections.written())

    async def _load_and_add(self, caller: Caller, load: Load) -> Any:
        """Runs the callable and stores its result with `add`, as Django's own backends do."""
        value, data, ttl_ms = await load.run()
        if data is not None and ttl_ms != 0:
            add = self.store.add(caller.cluster, load.key, data, ttl_ms, is_of_read=True)
            revision = await caller.run(add)
            if revision:
                self.protections.loaded(caller, load.key, revision)
            if revision != 0:
                return value
        reading = await caller.read(load.key, None, self.store.limit_s)
        return await unpickled(caller, load.key, data_of(reading), value)

    async def _winner(self, caller: Caller, load: Load, value: Any) -> Any:
        """Returns the value that is cached after a load, which another caller may have stored."""
        is_down = caller.cluster.shards.is_down(load.key, is_write=True)
        reading = None if is_down else await caller.read(load.key, None, self.store.limit_s)
        if load.result and (reading is None or reading.value == load.result.data):
            self.protections.loaded(caller, load.key, 0 if reading is None else reading.revision)
            return value
        return await unpickled(caller, load.key, data_of(reading), value)

    async def keep(self, caller: Caller, key: bytes, value: Any, ttl_ms: int | None) -> None:
        """Buffers a value that only the caller's transaction can read, as it may be stale or uncommitted."""
        data = (await dumped(caller, {key: value}))[key]
        before = self.transactions.find(key)
        mark = None if before is None or before.mark is None else 0
        change = Change(data, mark, elapsed_ms(), ttl_ms)
        self.transactions.hold(self.transactions.open(caller)[0], key, change)

    # ---- deleting ----

    async def delete(self, caller: Caller, keys: Collection[bytes], *, may_raise: bool = True) -> int:
        """Deletes keys and returns how many existed.

        Unless FOLLOW_TRANSACTIONS is False, the delete is repeated when the caller's transactions commit.
        """
        if not keys:
            return 0
        held = {key: change.current is not None for key in keys if (change := self.transactions.find(key))}
        must_confirm = may_raise and self.store.confirms
        self.protections.deleted(caller, keys, must_confirm=must_confirm)
        for changes in self.transactions.open(caller):
            changes.must_confirm |= must_confirm
            for key in keys:
                if key in changes.added:
                    changes.forget(key)
                else:
                    changes.put(key, DELETED)
        calls = [
            partial(self.store.delete, caller.cluster, Scope(self.store.prefix, part), may_raise=may_raise)
            for part in (frozenset(keys).difference(held), frozenset(held))
            if part
        ]
        counts = [0]
        with _reported(caller, Scope(self.store.prefix, frozenset(keys))):
            counts = await caller.run(together(calls))
        return sum(held.values()) + (counts[0] if len(held) < len(keys) else 0)

    async def delete_range(self, caller: Caller, prefix: bytes, *, may_raise: bool = True) -> None:
        must_confirm = may_raise and self.store.confirms
        self.protections.deleted_range(caller, prefix, must_confirm=must_confirm)
        for changes in self.transactions.open(caller):
            changes.must_confirm |= must_confirm
            changes.ranges.add(prefix)
            for key in [key for key in changes.by_key if key.startswith(prefix)]:
                changes.forget(key)
        with _reported(caller, Scope(prefix)):
            await caller.run(self.store.delete(caller.cluster, Scope(prefix), may_raise=may_raise))

    # ---- locks and counters: they take effect immediately, unless the transaction has set the key ----

    async def add(
        self, caller: Caller, key: bytes, value: Any, ttl_ms: int | None, *, is_lock: bool = True
    ) -> bool:
        change = self.transactions.find(key)
        if change and change.current is not None:
            return False
        if ttl_ms == 0:
            reading = await self.store.read(caller, key)
            return reading is not None and data_of(reading) is None
        data = (await dumped(caller, {key: value}))[key]
        if data is None or not await caller.run(self.store.add(caller.cluster, key, data, ttl_ms)):
            return False
        self.protections.stored(caller, [key], is_lock=is_lock)
        for changes in self.transactions.open(caller):
            changes.forget(key)
            if is_lock:
                changes.added.add(key)
        return True

    async def incr(self, caller: Caller, key: bytes, delta: Any) -> Any:
        """Adds `delta` to a cached value, with the same results as `Store.incr`.

        If the caller's transaction has set the key, the buffered value is incremented instead.
        """
        if change := self.transactions.find(key):
            if (value := await unpickled(caller, key, change.current)) is MISSING:
                return MISSING
            if change.mark is not None:
                total = value + delta
                self._replace(key, change._replace(data=(await dumped(caller, {key: total}))[key]))
                return total
            for changes in self.transactions.known():  # `get_or_set` has begun a counter, which all share
                changes.forget(key)
            await self.add(caller, key, value, change.left_ms, is_lock=False)
        if type(delta) is int and delta in INT64:
            total = await caller.run(self.store.incr(caller.cluster, key, delta))
            if total is not NOT_AN_INT64:
                return total
        return await self._incr_in_caller(caller, key, delta)

    async def _incr_in_caller(self, caller: Caller, key: bytes, delta: Any) -> Any:
        """Increments with a compare-and-set loop, for floats, Decimals and numbers beyond 64 bits."""
        store, cluster = self.store, caller.cluster
        while (seen := await caller.run(store.read_for_update(cluster, key))) is not None:
            if (value := await unpickled(caller, key, seen.value)) is MISSING:
                return MISSING
            total = value + delta
            if (data := (await dumped(caller, {key: total}))[key]) is None:
                return MISSING
            is_updated = await caller.run(store.update(cluster, key, seen, data))
            if is_updated is None:
                break
            if is_updated:
                return total
        return None

    async def touch(self, caller: Caller, key: bytes, ttl_ms: int | None) -> bool:
        if ttl_ms == 0:
            return bool(await self.delete(caller, [key]))
        if change := self.transactions.find(key):
            if ttl_ms is None and change.ttl_ms is None:
                return False  # as in Redis: there is no timeout to remove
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
    """The operations for Django's `cache` session engine."""

    async def get(self, caller: Caller, key: bytes, default: Any = MISSING) -> Any:
        reading = await self.store.read(caller, key)
        if reading is not None:
            return await unpickled(caller, key, reading.value, default)
        is_for_django = default is None and not caller.cluster.invalidations.covers(key)
        return Unread(key) if is_for_django else default

    async def set(self, caller: Caller, values: Mapping[bytes, Any], ttl_ms: int | None) -> list[bytes]:
        stored = {}
        for key, value in values.items():
            if isinstance(value, Unread) and value.key == key:
                if value:
                    raise not_saved("it could not be read")
            elif (await dumped(caller, {key: value}))[key] is None:
                raise not_saved("it is too large")
            else:
                stored[key] = value
        return await super().set(caller, stored, ttl_ms)


class CopyOperations(Operations):
    """The operations for Django's `cached_db` session engine."""

    store: SessionCopies

    async def fill(self, caller: Caller, key: bytes, value: Any, ttl_ms: int | None) -> bool:
        """Caches a session that was loaded from the database after a miss."""
        if self.transactions.find(key) or self.transactions.open(caller, only_written=True):
            await self.keep(caller, key, value, ttl_ms)
            return True
        if ttl_ms == 0 or (data := (await dumped(caller, {key: value}))[key]) is None:
            return False
        return await caller.run(self.store.fill(caller.cluster, key, data, ttl_ms))
