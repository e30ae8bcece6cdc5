"""`get_or_set` with a function: the loads of `Cached`, with the backend's stored form."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

from holdfast._shared.protocol.arguments import TTL_MS_MAX
from holdfast.django._store import Store
from holdfast.django._values import MISSING, dumps, loads
from holdfast.patterns._caches.reader import Reader
from holdfast.patterns._loading.entries import Entry, Fetched, Wanted
from holdfast.patterns._loading.filler import Filler
from holdfast.patterns._loading.loader import Loader, Packer, Prepared
from holdfast.patterns._loading.settings import Settings
from holdfast.patterns._outages.callers import Caller
from holdfast.patterns._values.codec import Codec
from holdfast.types import Reading


class _Codec(Codec):
    def decode(self, data: bytes) -> Any:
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
    """See the module docstring. One for each store."""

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
