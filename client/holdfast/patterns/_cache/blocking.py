"""The patterns for programs without an event loop. Any number of threads may use each object."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Unpack

from holdfast._blocking.adapters import Adapter, blocking
from holdfast._shared.protocol.argument_types import wrong_type
from holdfast.blocking import BlockingClient
from holdfast.client import Client
from holdfast.errors import HoldfastError
from holdfast.patterns._arguments import Seconds, full_key, listed
from holdfast.patterns._cache.cached import Cached, Fetched, K, Options, V
from holdfast.patterns._errors import noted_on
from holdfast.types import Level


def _async_client(client: BlockingClient) -> Client:
    if not isinstance(client, BlockingClient):
        raise wrong_type("client", "that of `holdfast.connect_blocking()`", client)
    return client._client


class BlockingCached(Adapter[Cached[K, V]]):
    """As `Cached`. `load` and `store` run in threads of their own, so that they can time out."""

    def __init__(
        self,
        client: BlockingClient,
        *,
        prefix: str | bytes,
        load: Callable[[K], V | None],
        ttl: Seconds,
        store: Callable[[K, V], object] | None = None,
        **options: Unpack[Options],
    ) -> None:
        cached: Cached[K, V] = Cached(
            _async_client(client), prefix=prefix, load=load, ttl=ttl, store=store, **options
        )
        super().__init__(client._thread, cached, client)
        self._client = client
        self.counts = cached.counts

    invalidate = blocking(Cached.invalidate)
    invalidate_all = blocking(Cached.invalidate_all)
    settled = blocking(Cached.settled)
    write = blocking(Cached.write)

    def get(self, key: K) -> V | None:
        """See `Cached.get`."""
        return self.fetch(key).value

    def fetch(self, key: K) -> Fetched[V]:
        """See `Cached.fetch`."""
        return self._fetch(full_key(self._inner._prefix, key), partial(self._inner._load, key))

    def _fetch(self, key: bytes, call: Callable[[], Any]) -> Fetched[V]:
        """Serves a fresh hit in the calling thread. All other cases run on the event loop."""
        cached, bound_ms = self._inner, self._inner._bound_of(key)
        if not cached._loads.down_until:
            try:
                level = Level.BOUNDED if bound_ms else Level.LINEARIZABLE
                found = self._client.get(key, level=level, bound_ms=bound_ms, or_linearizable=bool(bound_ms))
            except HoldfastError as problem:
                cached._loads.failed(problem)
            else:
                if (fetched := cached._decoded(key, found)) and not cached._needs_refresh(key, found):
                    return cached._counted(fetched)
        return self._thread.run(cached._fetch(key, call))

    def get_many(self, keys: Iterable[K]) -> list[V | None]:
        """See `Cached.get_many`."""
        return self._thread.run(self._inner.get_many(listed(keys)))

    def warm(self, keys: Iterable[K], *, rate: float = 100) -> None:
        """See `Cached.warm`."""
        self._thread.run(self._inner.warm(listed(keys), rate=rate))

    @contextlib.contextmanager
    def writing(self, *keys: K) -> Iterator[None]:
        """See `Cached.writing`."""
        for key in keys:
            full_key(self._inner._prefix, key)
        try:
            yield
        except BaseException as problem:
            with noted_on(problem):
                self.invalidate(*keys)
            raise
        self.invalidate(*keys)
