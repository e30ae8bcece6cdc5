"""Keeps a load from reading a row that is older than a change in the queue of write-behind.

A shard refuses the marker of a key that is in the queue. So a marker proves that the row is current, and any
later change removes the marker. A load without one, such as a refresh, first waits until the key is stored.
"""

from __future__ import annotations

import asyncio
from typing import Final

from holdfast.errors import HoldfastError, Reason
from holdfast.patterns._caching import is_stored
from holdfast.patterns._errors import NotStoredError
from holdfast.patterns._loading.settings import Settings
from holdfast.patterns._outages.cluster import Cluster
from holdfast.patterns._outages.shards import is_outage

WAITS_MAX: Final = 32  # at a time, for one load


def may_be_stored(cluster: Cluster, settings: Settings) -> bool:
    """Whether write-behind may have keys of this cache. Until it connects, a client has only the option."""
    prefixes = cluster.client._backend.stored_prefixes(cluster.client.namespace)
    if not prefixes:
        return prefixes is None and settings.write_behind
    return any(each.startswith(settings.prefix) or settings.prefix.startswith(each) for each in prefixes)


async def wait_until_stored(cluster: Cluster, keys: list[bytes], settings: Settings) -> None:
    """Raises NotStoredError."""
    for first in range(0, len(keys), WAITS_MAX):
        waits = [_wait(cluster, key, settings) for key in keys[first : first + WAITS_MAX]]
        for problem in await asyncio.gather(*waits, return_exceptions=True):
            if problem is not None:
                raise problem


async def _wait(cluster: Cluster, key: bytes, settings: Settings) -> None:
    client = cluster.client
    unknown = f"{key!r} is not loaded, as its row may lack a write"
    if not cluster.shards.may_return_soon(key):
        raise NotStoredError(f"{unknown}: its shard does not answer")
    try:
        if await is_stored(client, key):
            await client.changes.wait(key, timeout_s=min(client.timeout_s, settings.wait_s))
    except HoldfastError as problem:
        if not is_outage(problem):
            raise
        if problem.reason is Reason.NOT_STORED:
            message = f"{key!r} is not loaded, as its row is outdated ({problem.message}): set or remove it"
            raise NotStoredError(f"{message}, or see `holdfast write-behind refused`") from problem
        if problem.reason is not Reason.UNKNOWN_CONSUMER:
            raise NotStoredError(f"{unknown}: {problem}") from problem
