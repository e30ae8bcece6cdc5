"""`set` and `remove` of a cache with `write_behind`. They are the only copy of a change, so they may not fail
silently, as the writes of `writer.py` do.
"""

from __future__ import annotations

from typing import Any

from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.protocol.arguments import TTL_MS_MIN
from holdfast.client import Client
from holdfast.errors import HoldfastError, Reason, error
from holdfast.patterns._caching import is_stored
from holdfast.patterns._errors import NotStoredError
from holdfast.patterns._loading.entries import Entry
from holdfast.patterns._loading.settings import Settings, Ttl, fresh_ms
from holdfast.patterns._outages.cluster import Cluster
from holdfast.patterns._values.codec import Codec


def prepare(key: bytes, value: Any, codec: Codec, ttl: Ttl, settings: Settings) -> tuple[bytes, int]:
    """The value as the table gets it, without a header, and its time to live. Raises BadValueError."""
    if value is None:
        raise invalid("value", "may not be None with `write_behind`: to delete the row, use `remove`")
    data, ttl = codec.encode_bare(value, key), settings.ttl_of if ttl is None else ttl
    own_ms = 0 if ttl is None else max(TTL_MS_MIN, fresh_ms(ttl(value) if callable(ttl) else ttl))
    return data, Entry(data, own_ms).lifetime_ms(key, settings)


async def write(cluster: Cluster, key: bytes, prepared: tuple[bytes, int] | None, *, wait: bool) -> None:
    """Without `prepared` it removes the key. Raises HoldfastError, NotStoredError."""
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
    except HoldfastError as problem:  # it would say that nothing has happened
        raise NotStoredError(
            f"{key!r} is changed in the cluster, but not in the database: {problem}"
        ) from problem


async def _check_stored(client: Client, key: bytes) -> None:
    if await is_stored(client, key):
        return
    # The news of a consumer may still be on its way.
    if not any(each.stores and key.startswith(each.prefix) for each in await client.changes.list()):
        message = f"nothing would store {key!r} of namespace {client.namespace}, so it is not changed"
        raise error(Reason.UNKNOWN_CONSUMER, f"{message}: run `holdfast write-behind create` first")
