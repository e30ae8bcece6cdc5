"""Django's cache API. Each method is written once, as a coroutine for threads and tasks; see `callers.py`.

Invariant: the application's code runs where Django's own backends run it. In an async method, a callable
default runs in the caller's task, while KEY_FUNCTION and pickling run in the request's thread. Work that
continues in the background gets finished keys and bytes.
"""

from __future__ import annotations

import inspect
import re
import warnings
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from contextvars import ContextVar
from functools import wraps
from typing import Any, Concatenate, Final

from django.core.cache.backends.base import (
    DEFAULT_TIMEOUT,
    MEMCACHE_MAX_KEY_LENGTH,
    BaseCache,
    CacheKeyWarning,
    default_key_func,
)

from holdfast._process import fork_guard
from holdfast._shared.cached_values import shortened
from holdfast._shared.protocol.arguments import TTL_MS_MIN
from holdfast.blocking import BlockingClient
from holdfast.django import _globs as globs
from holdfast.django._errors import not_counted, not_found, would_restart_counter
from holdfast.django._loading import called
from holdfast.django._lock import Lock
from holdfast.django._operations import CopyOperations, Operations, SessionOperations, report
from holdfast.django._options import Options, misconfigured, options_of
from holdfast.django._protections import Matches
from holdfast.django._sessions import COPY, SESSION, SessionCopies, Sessions
from holdfast.django._store import Store, Throttles
from holdfast.django._values import (
    KEY_MAX,
    MISSING,
    are_scalars,
    in_django_thread,
    lifetime_ms,
    loads,
    prefix_of,
)
from holdfast.errors import InvalidError
from holdfast.patterns import _transactions as transactions
from holdfast.patterns._caches import switch
from holdfast.patterns._errors import InvalidationError
from holdfast.patterns._loading.loader import bound_here
from holdfast.patterns._outages.callers import Caller, ThreadCaller, caller_of, run_blocking
from holdfast.patterns._outages.shards import WaitPolicy
from holdfast.patterns._transactions import django_db, unconfirmed
from holdfast.patterns._transactions.failures import Failure

Version = int | None

# The session that `cached_db` is loading from the database. Requests may share a backend object.
_missed: ContextVar[bytes | None] = ContextVar("holdfast_missed_session", default=None)
# How the keys of Django REST framework's throttles begin. They count failed requests too.
THROTTLE: Final = "throttle_"
_SPECIAL: Final = (SESSION, THROTTLE)
_NOT_FOR_MEMCACHED: Final = re.compile(r"[\x00-\x20\x7f]")


class Alias:
    """The state shared by the backend objects of a cache alias.

    Django creates a backend object for each thread and async context. Sessions have their own prefix, so the
    near cache does not cover them, and they survive when a long outage drops all other values.
    """

    def __init__(self, options: Options, key_prefix: str) -> None:
        options.check()
        prefix, of_sessions = prefix_of("django", key_prefix), prefix_of("django-session", key_prefix)
        at_once = options._replace(follow_transactions=False, stale_for=0)
        self.options, self.client = options, options.connect(options.namespace, prefix)
        self.values = Operations(Store(prefix, options, options.near_cache_ms), options)
        self.throttles = Operations(Throttles(prefix, options), at_once)
        self.sessions = SessionOperations(Sessions(of_sessions, options), at_once)
        self.copies = CopyOperations(SessionCopies(of_sessions, options), options)
        self._callers: dict[tuple[int, bool], Caller] = {}
        django_db.follow_commits()
        if options.follow_transactions is not False:
            transactions.observe()

    def operations_for(self, key: object) -> Operations:
        if not (isinstance(key, str) and key.startswith(_SPECIAL)):
            return self.values
        if key.startswith(THROTTLE):
            return self.throttles
        return self.copies if key.startswith(COPY) else self.sessions

    def caller(self, *, blocks: bool) -> Caller:
        """Returns this process's `Caller` for blocking methods if `blocks` is set, or else for async ones."""
        result = self._callers.get((fork_guard.count(), blocks))
        if result is None:
            result = caller_of(self.client, blocks=blocks)
            result.cluster.invalidations.record_bound(self.options.near_cache_ms)
            result.cluster.shards.pings_nodes = True
            self._callers[fork_guard.count(), blocks] = result
        return result


_known: dict[tuple[Options, str], Alias] = {}


def alias_of(options: Options, key_prefix: str) -> Alias:
    """Returns the shared `Alias` for these settings. Raises ImproperlyConfigured if they are invalid."""
    try:
        known = (options, key_prefix)
        return _known.get(known) or _known.setdefault(known, Alias(options, key_prefix))
    except InvalidError as error:
        raise misconfigured(error.message) from error


def _both[**P, T](
    method: Callable[Concatenate[HoldfastCache, Caller, P], Coroutine[Any, Any, T]],
) -> tuple[
    Callable[Concatenate[HoldfastCache, P], T],
    Callable[Concatenate[HoldfastCache, P], Coroutine[Any, Any, T]],
]:
    """Builds the blocking and the async form of a method."""

    @wraps(method)
    def plain(self: HoldfastCache, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run_blocking(method(self, self._alias.caller(blocks=True), *args, **kwargs))

    @wraps(method)
    async def awaited(self: HoldfastCache, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await method(self, await self._task_caller(), *args, **kwargs)

    own, _caller, *others = inspect.signature(method).parameters.values()
    for each in (plain, awaited):
        vars(each)["__signature__"] = inspect.Signature([own, *others])
    return plain, awaited


class HoldfastCache(BaseCache):  # type: ignore[misc]  # Django has no types
    """A Django cache backend that stores its values in a Holdfast cluster.

    ```python
    CACHES = {"default": {"BACKEND": "holdfast.django.HoldfastCache", "LOCATION": "10.0.0.1:7400"}}
    ```

    It implements Django's cache API, and the django-redis extensions `ttl`, `persist`, `expire`, `keys`,
    `iter_keys`, `delete_pattern` and `lock`. `close` keeps the connection open, because Django calls it after
    every request. See docs/guide/django.md for the options.

    Raises:
        ImproperlyConfigured: The settings in `CACHES` are invalid.
    """

    def __init__(self, location: str | Iterable[str] | None, params: Mapping[str, Any]) -> None:
        super().__init__(params)
        if isinstance(params.get("TIMEOUT"), float):  # Django drops the fraction
            self.default_timeout = params["TIMEOUT"]
        self._options = options_of(location, params.get("OPTIONS", {}))
        self._first_alias = alias_of(self._options, str(self.key_prefix))

    @property
    def _alias(self) -> Alias:
        """The shared `Alias` state for this cache's current KEY_PREFIX.

        A lazy KEY_PREFIX may differ between requests, so it is evaluated on every call.
        """
        if type(self.key_prefix) is str:
            return self._first_alias
        return alias_of(self._options, str(self.key_prefix))

    async def _alias_for(self, caller: Caller) -> Alias:
        return await self._making_keys(caller, [], lambda: self._alias)

    async def _task_caller(self) -> Caller:
        """Returns the caller for async methods. With a near cache, each prefix has its own client."""
        is_lazy = type(self.key_prefix) is not str
        alias = await in_django_thread(lambda: self._alias) if is_lazy else self._alias
        return alias.caller(blocks=False)

    @property
    def client(self) -> BlockingClient:
        """The underlying client, for patterns such as `@cached`. It works at import time and after a fork."""
        return self._alias.client

    def validate_key(self, key: str) -> None:
        """Warns about keys that memcached would reject, as Django does, but without showing them."""
        if len(key) > MEMCACHE_MAX_KEY_LENGTH:
            message = (
                f"Cache key will cause errors if used with memcached (longer than {MEMCACHE_MAX_KEY_LENGTH})"
            )
            warnings.warn(message, CacheKeyWarning, stacklevel=1)
        if (" " in key or not key.isprintable()) and _NOT_FOR_MEMCACHED.search(key):
            message = "Cache key contains characters that will cause errors if used with memcached"
            warnings.warn(message, CacheKeyWarning, stacklevel=1)

    def _place(self, key: Any, version: Version) -> tuple[Operations, bytes]:
        operations = self._alias.operations_for(key)
        self.validate_key(made := str(self.make_key(key, version)))
        name = operations.store.prefix + _encoded(made)
        return operations, name if len(name) <= KEY_MAX else shortened(name, KEY_MAX)

    def _has_custom_keys(self) -> bool:
        """Returns whether application code helps to build keys, and so might read the request's tenant."""
        return not (
            self.key_func is default_key_func
            and type(self).make_key is BaseCache.make_key
            and type(self).validate_key is HoldfastCache.validate_key
            and type(self.key_prefix) is str
        )

    async def _making_keys[T](self, caller: Caller, keys: Iterable[Any], make: Callable[[], T]) -> T:
        """Calls `make`, in Django's thread if making these keys may run the application's code."""
        if isinstance(caller, ThreadCaller) or (are_scalars(keys) and not self._has_custom_keys()):
            return make()
        return await in_django_thread(make)

    async def _locate(self, caller: Caller, key: Any, version: Version) -> tuple[Operations, bytes]:
        return await self._making_keys(caller, [key], lambda: self._place(key, version))

    async def _locate_all(
        self, caller: Caller, keys: Iterable[Any], version: Version
    ) -> dict[Operations, dict[bytes, list[Any]]]:
        """Groups keys by store and by stored key, which keys such as `1` and `"1"` share."""
        listed = list(keys)
        located = await self._making_keys(
            caller, listed, lambda: [self._place(key, version) for key in listed]
        )
        places: dict[Operations, dict[bytes, list[Any]]] = defaultdict(dict)
        for key, (operations, name) in zip(listed, located, strict=True):
            places[operations].setdefault(name, []).append(key)
        return places

    def _ttl_ms(self, timeout: Any) -> int | None:
        return lifetime_ms(self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout)

    # ---- reading ----

    def get(self, key: Any, default: Any = None, version: Version = None) -> Any:
        """Returns the cached value, or `default` if the key is missing or the cluster is unavailable."""
        caller, (operations, name) = self._alias.caller(blocks=True), self._place(key, version)
        bound_ms = bound_here(operations.store.bound_ms)
        # A hit in the near cache takes less time than a coroutine does.
        if bound_ms and (hit := caller.cluster.from_memory(name, bound_ms)) is not None:
            change = operations.transactions.find(name)
            return loads(change.current if change else hit.value, name, default)
        return self._record_session_miss(
            operations, name, run_blocking(operations.get(caller, name, default))
        )

    async def aget(self, key: Any, default: Any = None, version: Version = None) -> Any:
        """Returns the cached value or `default`. This is the async form of `get`."""
        caller = await self._task_caller()
        operations, name = await self._locate(caller, key, version)
        return self._record_session_miss(operations, name, await operations.get(caller, name, default))

    def _record_session_miss(self, operations: Operations, name: bytes, value: Any) -> Any:
        if isinstance(operations, CopyOperations):
            _missed.set(name if value is None else None)
        return value

    async def _has_key(self, caller: Caller, key: Any, version: Version = None) -> bool:
        """Returns whether the key has a cached value."""
        operations, name = await self._locate(caller, key, version)
        return await operations.get(caller, name) is not MISSING

    async def _get_many(self, caller: Caller, keys: Iterable[Any], version: Version = None) -> dict[Any, Any]:
        """Returns a dict of the given keys that have a cached value."""
        hits: dict[Any, Any] = {}
        for operations, names in (await self._locate_all(caller, keys, version)).items():
            values = await operations.get_many(caller, names)
            for name, same_keys in names.items():
                if values[name] is not MISSING:
                    hits |= dict.fromkeys(same_keys, values[name])
        return hits

    async def _get_or_set(
        self, caller: Caller, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None
    ) -> Any:
        """Returns the cached value, or on a miss caches and returns `default`, which may be a callable."""
        (operations, name), ttl_ms = await self._locate(caller, key, version), self._ttl_ms(timeout)
        if callable(default):
            if switch.is_off():
                return default() if isinstance(caller, ThreadCaller) else await called(default)
            return await operations.get_or_load(
                caller, name, default, ttl_ms, has_custom_key=self._has_custom_keys()
            )
        if (value := await operations.get(caller, name)) is not MISSING:
            return value
        if type(default) is not int and operations.transactions.open(caller, only_written=True):
            await operations.set(caller, {name: default}, ttl_ms)
            return default
        is_added = await operations.add(caller, name, default, ttl_ms, is_lock=False)
        return default if is_added else await operations.get(caller, name, default)

    has_key, ahas_key = _both(_has_key)
    get_many, aget_many = _both(_get_many)
    get_or_set, aget_or_set = _both(_get_or_set)

    # ---- writing ----

    async def _set(
        self,
        caller: Caller,
        key: Any,
        value: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: Version = None,
        *,
        nx: bool = False,
    ) -> bool:
        """Stores a value and returns whether it was stored. With `nx`, it behaves like `add`."""
        (operations, name), ttl_ms = await self._locate(caller, key, version), self._ttl_ms(timeout)
        if nx or (ttl_ms != 0 and would_restart_counter(name)):
            return await operations.add(caller, name, value, ttl_ms)
        if name == _missed.get() and isinstance(operations, CopyOperations):
            _missed.set(None)
            return await operations.fill(caller, name, value, ttl_ms)
        return not await operations.set(caller, {name: value}, ttl_ms)

    async def _set_many(
        self, caller: Caller, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: Version = None
    ) -> list[Any]:
        """Stores many values, and returns the keys that could not be stored."""
        failed = []
        with unconfirmed.raising():
            for operations, names in (await self._locate_all(caller, data, version)).items():
                values = {name: data[keys[-1]] for name, keys in names.items()}
                for name in await operations.set(caller, values, self._ttl_ms(timeout)):
                    failed += names[name]
        return failed

    async def _add(
        self, caller: Caller, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None
    ) -> bool:
        """Stores a value only if the key has none, and returns whether it was stored."""
        return await self._set(caller, key, value, timeout, version, nx=True)

    async def _touch(
        self, caller: Caller, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: Version = None
    ) -> bool:
        """Sets a new timeout for a key, and returns whether that succeeded."""
        operations, name = await self._locate(caller, key, version)
        return await operations.touch(caller, name, self._ttl_ms(timeout))

    async def _incr(
        self,
        caller: Caller,
        key: Any,
        delta: Any = 1,
        version: Version = None,
        *,
        ignore_key_check: bool = False,
    ) -> Any:
        """Atomically adds `delta` to a value, and returns the result.

        Raises ValueError if the key is missing, and its subclass CounterUnavailableError during an outage.
        With `ignore_key_check`, a missing key starts at 0 and never expires.
        """
        operations, name = await self._locate(caller, key, version)
        value = await operations.incr(caller, name, delta)
        if value is MISSING and ignore_key_check:
            await operations.add(caller, name, 0, None, is_lock=False)
            value = await operations.incr(caller, name, delta)
        if value is None:
            raise not_counted(name, operations.store.prefix)
        if value is MISSING:
            raise not_found(name, operations.store.prefix)
        return value

    async def _incr_version(self, caller: Caller, key: Any, delta: int = 1, version: Version = None) -> int:
        """Moves a value to a new version and returns that version.

        Like django-redis, it keeps the timeout. During an outage, it deletes both versions instead.
        """
        old: int = self.version if version is None else version
        operations, name = await self._locate(caller, key, old)
        _, new_name = await self._locate(caller, key, old + delta)
        current = await operations.get_for_update(caller, name)
        if current is None:
            await operations.delete(caller, {name, new_name})
            return old + delta
        value, left_ms = current
        if value is MISSING:
            raise not_found(name, operations.store.prefix)
        ttl_ms = max(left_ms, TTL_MS_MIN) if left_ms else left_ms
        await operations.set(caller, {new_name: value}, ttl_ms)
        await operations.delete(caller, [name])
        return old + delta

    set, aset = _both(_set)
    set_many, aset_many = _both(_set_many)
    add, aadd = _both(_add)
    touch, atouch = _both(_touch)
    incr, aincr = _both(_incr)
    incr_version, aincr_version = _both(_incr_version)

    # ---- deleting ----

    async def _delete(self, caller: Caller, key: Any, version: Version = None) -> bool:
        """Deletes a key and returns whether it existed.

        Like every other delete, it raises InvalidationError if the cluster does not confirm it. Inside a
        transaction, the commit raises that error instead.
        """
        operations, name = await self._locate(caller, key, version)
        return bool(await operations.delete(caller, [name]))

    async def _delete_many(self, caller: Caller, keys: Iterable[Any], version: Version = None) -> int:
        """Deletes keys and returns how many existed, as django-redis does."""
        places = await self._locate_all(caller, keys, version)
        with unconfirmed.raising():
            return sum([await operations.delete(caller, names) for operations, names in places.items()])

    async def _clear(self, caller: Caller) -> None:
        """Deletes all values and sessions under this cache's KEY_PREFIX."""
        alias = await self._alias_for(caller)
        values, copies = alias.values, alias.copies
        with unconfirmed.raising():
            await values.delete_range(caller, values.store.prefix)
            await copies.delete_range(caller, copies.store.prefix, may_raise=values.store.confirms)

    delete, adelete = _both(_delete)
    delete_many, adelete_many = _both(_delete_many)
    clear, aclear = _both(_clear)

    # ---- as in django-redis ----

    async def _ttl(self, caller: Caller, key: Any, version: Version = None) -> int | None:
        """Returns the seconds until the key expires, 0 if it is missing, or None if it never expires."""
        operations, name = await self._locate(caller, key, version)
        left_ms = await operations.left_ms(caller, name)
        return None if left_ms is None else (left_ms + 500) // 1000

    async def _persist(self, caller: Caller, key: Any, version: Version = None) -> bool:
        """Removes a key's timeout, and returns whether a timeout was removed."""
        return await self._touch(caller, key, None, version)

    async def _keys(self, caller: Caller, search: str, version: Version = None) -> list[str]:
        """Returns the keys that match a Redis glob pattern, or an empty list during an outage."""
        keys = []
        head, searches = await self._searches(caller, search, version)
        for operations, start, matches in searches:
            names = await operations.scan(caller, start, matches, WaitPolicy.NONE) or {}
            skipped = len(operations.store.prefix) + len(head)
            keys += [name[skipped:].decode(errors="replace") for name in names if names[name]]
        return keys

    async def _delete_pattern(
        self, caller: Caller, pattern: str, version: Version = None, *, itersize: int | None = None
    ) -> int:
        """Deletes the keys that match a Redis glob pattern, and returns how many it deleted.

        During an outage, it invalidates every key that starts with the pattern's literal prefix.
        """
        del itersize
        count = 0
        _, searches = await self._searches(caller, pattern, version)
        first = searches[0][0]
        with unconfirmed.raising():
            for operations, start, matches in searches:
                names = await operations.scan(caller, start, matches, WaitPolicy.ELECTION)
                if names is not None:
                    operations.protections.deleted_range(
                        caller, start, matches, must_confirm=first.store.confirms
                    )
                    await operations.delete(caller, names)
                    count += sum(names.values())
                elif operations is first:  # spare sessions unless the pattern names them
                    await operations.delete_range(caller, start)
                elif first.store.confirms:
                    message = (
                        "sessions that match the pattern are not deleted, as the cluster does not answer"
                    )
                    report(Failure(InvalidationError(f"{message}: delete the pattern again later")))
        return count

    def _key_head(self, pattern: str, version: Version) -> bytes:
        """Returns what the key function puts in front of a key."""
        if not str(self.make_key(pattern, version)).endswith(pattern):
            raise ValueError("patterns need a KEY_FUNCTION whose result ends with the key")
        return _encoded(self.make_key("", version))

    async def _searches(
        self, caller: Caller, pattern: str, version: Version
    ) -> tuple[bytes, list[tuple[Operations, bytes, Matches]]]:
        """Plans the scans for a glob pattern.

        Returns the text that the key function puts in front of a key, and a tuple for each store that may
        have matches: its operations, the prefix to scan, and a function that matches keys.
        """
        head = await self._making_keys(caller, [pattern], lambda: self._key_head(pattern, version))
        alias, glob = await self._alias_for(caller), _encoded(pattern)
        start = globs.start_of(glob)
        stores = [alias.operations_for(start.decode(errors="replace"))]
        if stores[0] is alias.values and SESSION.encode().startswith(start):
            stores.append(alias.sessions)
        searches: list[tuple[Operations, bytes, Matches]] = []
        for operations in stores:
            before = operations.store.prefix + head
            expression = re.compile(re.escape(before) + globs.expression_of(glob), re.DOTALL)
            searches.append(
                (operations, shortened(before + start, KEY_MAX).partition(b"\xff")[0], expression.fullmatch)
            )
        return head, searches

    ttl, attl = _both(_ttl)
    persist, apersist = _both(_persist)
    expire, aexpire = touch, atouch
    keys, akeys = _both(_keys)
    delete_pattern, adelete_pattern = _both(_delete_pattern)

    def iter_keys(self, search: str, itersize: int | None = None, version: Version = None) -> Iterator[str]:
        """Iterates over the keys that match a Redis glob pattern. `itersize` is ignored."""
        del itersize
        return iter(self.keys(search, version))

    def lock(
        self,
        key: Any,
        version: Version = None,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        *,
        thread_local: bool = True,
    ) -> Lock:
        """Returns a distributed lock with the interface of redis-py's lock.

        Locks need a namespace that never evicts, which is `locks` unless LOCK_NAMESPACE names another. Create
        it once with `holdfast namespace create locks --noevict`.

        ```python
        with cache.lock("nightly-report"):
            build_report()
        ```

        Args:
            key: The name of the lock.
            version: The key's version, as in other cache methods.
            timeout: The seconds after which the lock expires. By default it is renewed while its process
                lives.
            sleep: Ignored. Waiters retry after 4 ms at first, and back off to at most 0.2 seconds.
            blocking: Whether to wait if the lock is held.
            blocking_timeout: How many seconds to wait. By default there is no limit.
            thread_local: Whether only the thread that acquired the lock can release it.
        """
        del sleep
        options = self._options

        def make_name() -> bytes:
            prefix = prefix_of("django-lock", str(self.key_prefix))
            return shortened(prefix + _encoded(self.make_key(key, version)), KEY_MAX)

        return Lock(
            options.connect(options.lock_namespace),
            make_name if self._has_custom_keys() or not are_scalars([key]) else make_name(),
            timeout,
            blocking=blocking,
            blocking_timeout=blocking_timeout,
            thread_local=thread_local,
        )


def _encoded(key: object) -> bytes:
    return str(key).encode("utf-8", "surrogatepass")
