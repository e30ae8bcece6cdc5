"""Changes what is cached: sets and invalidates keys, and writes through to the database."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import math
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, Final

from holdfast._shared.logged_errors import logged_error
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.protocol.arguments import TTL_MS_MIN
from holdfast._shared.text import seconds_text
from holdfast.client import Client
from holdfast.errors import HoldfastError, PermissionDeniedError, Reason, error
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._caches import switch
from holdfast.patterns._caching import caching, is_stored
from holdfast.patterns._errors import InvalidationError, NotStoredError, StoreError, noted_on
from holdfast.patterns._loading import tags
from holdfast.patterns._loading.entries import Entry, Lookup, entry_of
from holdfast.patterns._loading.filler import Filler
from holdfast.patterns._loading.loader import (
    Loader,
    call_in_thread,
    enclosing,
    enclosing_keys,
    enforces_timeout,
    is_async,
    runs_in_caller,
)
from holdfast.patterns._loading.settings import Settings, Ttl, fresh_ms
from holdfast.patterns._loading.source import Source
from holdfast.patterns._outages.callers import Caller, ThreadCaller, from_anywhere
from holdfast.patterns._outages.cluster import Cluster
from holdfast.patterns._outages.invalidations import Scope
from holdfast.patterns._outages.shards import WaitPolicy, logged_cache_key
from holdfast.patterns._transactions.failures import Failure
from holdfast.patterns._values import django_zone, unloaded
from holdfast.patterns._values.codec import Codec

COMMIT_S: Final = 1.0  # a commit that was under way when its task was cancelled lands within this time


class Writer:
    """The write path of one cache."""

    def __init__(self, settings: Settings, filler: Filler) -> None:
        self._settings, self._filler = settings, filler

    async def invalidate(self, caller: Caller, scope: Scope, arguments: Iterable[object] = ()) -> None:
        """Deletes keys now, and again when the caller's transaction commits. Raises InvalidationError."""
        must_confirm = self._settings.confirms and not switch.is_off()
        repeat = partial(self._at_commit, caller, scope, must_confirm)
        transactions.repeat_at_commit(scope.covers, repeat, arguments)
        try:
            await caller.call(partial(self._begin, caller, scope, must_confirm))
        except InvalidationError as error:
            failure = Failure(error, partial(caller.cluster.invalidations.is_pending, scope))
            transactions.report(failure, arguments)

    def _begin(self, caller: Caller, scope: Scope, must_confirm: bool) -> asyncio.Future[int]:
        wait_policy = WaitPolicy.INSIST if must_confirm else WaitPolicy.NONE
        return caller.cluster.invalidations.invalidate(scope, self._settings.limit_s, wait_policy)

    def _at_commit(self, caller: Caller, scope: Scope, must_confirm: bool) -> Awaitable[None] | None:
        """Repeats an invalidation after a commit, which may run in any thread, not only the caller's."""
        begin = partial(self._begin, caller, scope, must_confirm)
        return from_anywhere(caller.cluster, begin, must_confirm=must_confirm)

    async def after_block(self, caller: Caller, scope: Scope, exc: BaseException | None) -> None:
        """Invalidates the scope's keys after a block of code has written to the database.

        It does so even if the block raised, because the block may still have committed.
        """
        if exc is None:
            await self.invalidate(caller, scope)
            return
        if isinstance(exc, asyncio.CancelledError):
            caller.soon(lambda: caller.cluster.later(COMMIT_S, scope))
        with noted_on(exc):
            await self.invalidate(caller, scope)

    async def set(self, caller: Caller, wanted: Lookup, value: Any, codec: Codec, ttl: Ttl) -> None:
        """Stores a value, or invalidates the old one if that fails for any reason.

        Raises BadValueError, or InvalidError if write-behind stores the key.
        """
        settings, cluster = self._settings, caller.cluster
        scope, is_stored = Scope(settings.prefix, frozenset([wanted.key])), False
        if _has_row(cluster, wanted.key):
            raise self._changes_no_row(wanted.key)
        with transactions.view() as view:
            may_store = not (view.has_written or switch.is_off())
        try:
            tag_readings = (
                await caller.run(tags.prepare(cluster, wanted.tags, settings.limit_s)) if wanted.tags else {}
            )
            versions = {tag: tags.version_of(reading) or "" for tag, reading in tag_readings.items()}
            _, entry, ttl_ms = self._filler.packer.prepare(wanted, value, codec.encode, ttl, versions)
            if may_store and entry is not None and ttl_ms and len(versions) == len(wanted.tags):
                put = partial(caching(cluster.client).put, wanted.key, entry.packed(), ttl_ms=ttl_ms)
                is_stored = True  # from here on, `cluster.write` invalidates the key on failure
                await caller.run(cluster.write(settings.prefix, wanted.key, put, settings.limit_s))
        finally:
            if not is_stored:
                transactions.repeat_at_commit(scope.covers, partial(self._at_commit, caller, scope, False))
                await caller.call(partial(self._begin, caller, scope, False))
        if _has_row(cluster, wanted.key):  # the client has only now heard of the job
            await caller.call(partial(self._begin, caller, scope, False))
            raise self._changes_no_row(wanted.key)

    def _changes_no_row(self, key: bytes) -> HoldfastError:
        why = f"a write-behind job stores {self._settings.logged(key)}, and `set` would not reach its table"
        return invalid(
            "write_behind", f"must be True, because {why}. To drop a cached value, use `invalidate`"
        )

    # ---- writing through ----

    async def write(self, caller: Caller, source: Source, key: bytes, store: partial[Any]) -> None:
        """Calls `store`, then invalidates the key. Raises StoreError, InvalidationError."""
        if runs_in_caller(caller, store.func, self._settings) and not enforces_timeout(
            caller, self._settings
        ):
            await self._write_here(caller, source, key, store, lambda: None)
        else:
            await caller.in_background(self._write_in_background(caller.background, source, key, store))

    async def _write_in_background(
        self, caller: Caller, source: Source, key: bytes, store: partial[Any]
    ) -> None:
        """Runs the write in a background task, and waits for `store` until the timeout.

        A late `store` is not cancelled, because it may still commit and must then be followed by its
        invalidation.
        """
        steps = asyncio.Semaphore(0)
        work = self._write_here(caller, source, key, store, steps.release)
        name = self._settings.logged(key)
        task = self._filler.spawn(caller, work, f"{name} may stay outdated, as its store has not ended")
        for _ in range(2):  # it may end without a store
            task.add_done_callback(lambda _: steps.release())
        await steps.acquire()
        try:
            async with asyncio.timeout(self._settings.timeout_s):
                await steps.acquire()
        except TimeoutError:
            raise StoreError(
                f"the store of {name} took more than {seconds_text(self._settings.timeout_s or 0)}"
            ) from None
        await asyncio.shield(task)

    async def _write_here(
        self, caller: Caller, source: Source, key: bytes, store: partial[Any], step: Callable[[], None]
    ) -> None:
        """Calls `store` within the concurrency limit, and then invalidates the key.

        It calls `step` before and after `store`.
        """
        prefix, slots, holder = self._settings.prefix, source.slots, object()
        with transactions.view() as view:  # a caller inside a load or transaction needs no slot
            needs_slot = not (enclosing_keys(prefix) or view.has_written or view.since_ms < math.inf)
        scope, is_called = Scope(prefix, frozenset([key])), False
        try:
            try:
                if not needs_slot or await caller.run(slots.acquire(holder)):
                    is_called = True
                    step()
                    with enclosing(prefix, frozenset()):
                        await self._call(caller, key, store)
            finally:
                step()
                caller.soon(lambda: slots.release(holder))
        except BaseException as exc:
            if is_called:
                await self.after_block(caller, scope, exc)
            raise
        if not is_called:
            message = f"the store of {self._settings.logged(key)} was not called"
            raise StoreError(
                f"{message}: it waited {seconds_text(slots.wait_s)} for others, see `concurrency`"
            )
        await self.after_block(caller, scope, None)

    async def _call(self, caller: Caller, key: bytes, store: partial[Any]) -> Any:
        is_thread = isinstance(caller, ThreadCaller)
        is_direct = is_thread or is_async(store.func)
        try:
            result = store() if is_direct else await call_in_thread(store, self._settings.cleanup)
            if inspect.isawaitable(result):
                result = await (caller.call(lambda: result) if is_thread else result)
        except Exception as exc:
            raise StoreError(f"the store of {self._settings.logged(key)} raised {logged_error(exc)}") from exc
        return result

    # ---- writing behind ----

    async def probe(self, caller: Caller, source: Source, wanted: Lookup, loader: Loader) -> Any:
        """Returns the loader's current value without caching it.

        Returns None if the loader fails, because a write-behind write must work without the database.
        """
        settings, slots, holder = self._settings, source.slots, object()
        if loader.kind == "none" or source.refusal(wanted.key) or enclosing_keys(settings.prefix):
            return None
        call, value = partial(loader.bound([wanted])), None
        try:
            with contextlib.suppress(Exception), enclosing(settings.prefix, frozenset()):
                if not await caller.run(slots.acquire(holder)):
                    return None
                if runs_in_caller(caller, loader.function, settings) and not enforces_timeout(
                    caller, settings
                ):
                    result = await self._call(caller, wanted.key, call)
                else:
                    result = await caller.in_background(
                        self._load_in_time(caller.background, wanted.key, call)
                    )
                [value] = loader.values_of(result, [wanted], settings)
        finally:
            caller.soon(lambda: slots.release(holder))
        return value

    async def _load_in_time(self, caller: Caller, key: bytes, load: partial[Any]) -> Any:
        async with asyncio.timeout(self._settings.timeout_s):  # `wait_for` can swallow a cancellation
            return await self._call(caller, key, load)


def _has_row(cluster: Cluster, key: bytes) -> bool:
    """Returns whether the client has heard that write-behind stores this key."""
    client = cluster.client
    return key.startswith(client._backend.stored_prefixes(client.namespace) or ())


async def prepare_behind(
    caller: Caller, key: bytes, value: Any, codec: Codec, ttl: Ttl, settings: Settings,
    probe: Callable[[], Awaitable[Any]],
) -> tuple[bytes, int]:  # fmt: skip
    """Returns a write-behind value, encoded without a header, and its TTL. Raises BadValueError."""
    if value is None:
        raise invalid("value", "may not be None with `write_behind`: to delete the row, use `remove`")
    data, ttl = codec.encode_bare(value, key), settings.ttl_of if ttl is None else ttl
    if codec.is_default and (own := unloaded.defaults(value)):
        doubts = await unloaded.doubts(own, await _cached(caller, key, codec), probe)
        data = codec.encode_bare(value, key, doubts) if doubts else data
    data = django_zone.marked(data) if codec.is_default else data
    own_ms = 0 if ttl is None else max(TTL_MS_MIN, fresh_ms(ttl(value) if callable(ttl) else ttl))
    return data, Entry(data, own_ms).lifetime_ms(key, settings)


async def _cached(caller: Caller, key: bytes, codec: Codec) -> tuple[Any, bytes] | None:
    """Returns the key's cached value and its stored bytes, or None if this program cannot read them."""
    with contextlib.suppress(PermissionDeniedError):
        if entry := entry_of(await caller.run(caller.cluster.client.get(key))):
            with contextlib.suppress(Exception):  # a serializer may raise anything
                return None if (value := codec.decode(entry.data)) is None else (value, entry.data)
    return None


async def write_behind(
    cluster: Cluster, key: bytes, prepared: tuple[bytes, int] | None, *, wait: bool
) -> None:
    """Writes a write-behind key, or removes it if `prepared` is None.

    Failures raise HoldfastError or NotStoredError, because the cluster holds the only copy of the change.
    """
    client = cluster.client
    await _check_stored(client, key)
    try:
        if prepared is None:
            revision = (await client.remove(key)).revision
        else:
            revision = (await client.put(key, prepared[0], ttl_ms=prepared[1])).revision
    finally:
        cluster.invalidations.written(key)
    try:
        if wait:
            await client.changes.wait(key, revision)
    except HoldfastError as exc:  # this error would wrongly suggest that nothing has changed
        message = f"{logged_cache_key(key)} is changed in the cluster, but not in the database"
        raise NotStoredError(f"{message} ({logged_error(exc)}): see `__cause__`") from exc


async def _check_stored(client: Client, key: bytes) -> None:
    if await is_stored(client, key):
        return
    # This client may not have heard of a new consumer yet.
    if not any(each.stores and key.startswith(each.prefix) for each in await client.changes.list()):
        name = logged_cache_key(key)
        message = f"nothing would store {name} of namespace {client.namespace}, so it is not changed"
        advice = f"run `holdfast write-behind create -n {client.namespace}` first"
        raise error(Reason.UNKNOWN_CONSUMER, f"{message}: {advice}")
