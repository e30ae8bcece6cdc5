"""`Cached` for programs without an event loop."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from functools import wraps
from typing import Any, Concatenate, Unpack

from holdfast.patterns._arguments import Key
from holdfast.patterns._caches.cached import Cached
from holdfast.patterns._loading.entries import Fetched
from holdfast.patterns._loading.settings import Options, Ttl
from holdfast.patterns._outages.callers import AnyClient, run_blocking


class CachedInThreads[K: Key | tuple[Key, ...], V](Cached[K, V]):
    """A `Cached` whose coroutines block instead of suspending; see `callers.py`."""

    _blocks = True


def _in_thread[**P, T](
    method: Callable[Concatenate[Cached[Any, Any], P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[BlockingCached[Any, Any], P], T]:
    @wraps(method)
    def call(self: BlockingCached[Any, Any], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run_blocking(method(self._inner, *args, **kwargs))

    return call


class BlockingCached[K: Key | tuple[Key, ...], V]:
    """The blocking form of `Cached`, with the same arguments and methods. Threads may share it.

    ```python
    users = BlockingCached(client, prefix="user/", load=read_user, ttl=60)
    user = users.get(17)
    ```

    `load` and `store` run in the caller's thread, unless `load_timeout` is given.
    """

    def __init__(
        self,
        client: AnyClient,
        *,
        prefix: str | bytes,
        ttl: Ttl,
        load: Callable[[K], V | None] | None = None,
        load_many: Callable[[list[K]], Mapping[K, V]] | None = None,
        store: Callable[[K, V], object] | None = None,
        write_behind: bool = False,
        **options: Unpack[Options],
    ) -> None:
        self._inner: Cached[K, V] = CachedInThreads(
            client,
            prefix=prefix,
            ttl=ttl,
            load=load,
            load_many=load_many,
            store=store,
            write_behind=write_behind,
            **options,
        )
        self.counts = self._inner.counts

    set = _in_thread(Cached.set)
    remove = _in_thread(Cached.remove)
    write = _in_thread(Cached.write)
    warm = _in_thread(Cached.warm)
    invalidate = _in_thread(Cached.invalidate)
    invalidate_all = _in_thread(Cached.invalidate_all)
    invalidate_tags = _in_thread(Cached.invalidate_tags)
    settled = _in_thread(Cached.settled)

    def get(self, key: K) -> V | None:
        """Returns the value of a key, loading and caching it on a miss. See `Cached.get`."""
        return run_blocking(self._inner.fetch(key)).value

    def fetch(self, key: K) -> Fetched[V]:
        """Returns the value of a key like `get`, together with where it came from."""
        return run_blocking(self._inner.fetch(key))

    def get_or_set(self, key: K, load: Callable[[], V], *, ttl: Ttl = None, tags: Iterable[Key] = ()) -> V:
        """Returns the cached value, or calls `load` and caches its result. See `Cached.get_or_set`."""
        return run_blocking(self._inner.get_or_set(key, load, ttl=ttl, tags=tags))

    def get_many(self, keys: Iterable[K]) -> list[V | None]:
        """Returns the values of the keys in order. Without `load_many`, misses are loaded one at a time."""
        return run_blocking(self._inner.get_many(keys))

    @contextlib.contextmanager
    def writing(self, *keys: K) -> Iterator[None]:
        """Returns a context manager that invalidates the keys when its block ends. See `Cached.writing`."""
        inner = self._inner
        caller, scope = inner._caller(), inner._scope(keys)
        try:
            yield
        except BaseException as error:
            run_blocking(inner._writer.after_block(caller, scope, error))
            raise
        run_blocking(inner._writer.after_block(caller, scope, None))
