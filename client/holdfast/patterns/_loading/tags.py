"""Tags: groups of entries that are invalidated together, in all caches of a namespace.

A tag is a key with a random version. An entry names the versions that its tags had before it was loaded, and
counts only while they still have them. So deleting the key invalidates the tag, and losing it to eviction or
expiry does no harm.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final

from holdfast._shared import system
from holdfast._shared.protocol.argument_types import invalid, wrong_type
from holdfast._shared.protocol.arguments import Compare, Step
from holdfast.errors import HoldfastError
from holdfast.patterns._arguments import Key, full_key
from holdfast.patterns._caching import caching
from holdfast.patterns._outages.cluster import Cluster
from holdfast.patterns._outages.shards import is_outage
from holdfast.types import Level, Reading

PREFIX: Final = b"holdfast/tag/"
TTL_MS: Final = 30 * 86_400_000  # a load renews the tag once half of this has passed
TAGS_MAX: Final = 100  # per entry


def names_of(given: Iterable[Key], most: float = TAGS_MAX) -> tuple[str, ...]:
    """Returns the tags as sorted, unique strings. Raises InvalidError if they are invalid or too many."""
    if isinstance(given, str | bytes) or not isinstance(given, Iterable):
        raise wrong_type("tags", "a list of tags", given, "[tag]")
    keys = {full_key(PREFIX, tag, "tag") for tag in given}
    if len(keys) > most:
        raise invalid("tags", f"may be {most} for one value, not {len(keys)}")
    return tuple(key.removeprefix(PREFIX).decode(errors="surrogateescape") for key in sorted(keys))


def key_of(tag: str) -> bytes:
    return PREFIX + tag.encode(errors="surrogateescape")


def version_of(reading: Reading | None) -> str | None:
    return reading.value.decode(errors="replace") if reading and reading.value else None


async def prepare(cluster: Cluster, tags: Iterable[str], limit_s: float) -> dict[str, Reading]:
    """Reads the tags' versions, creating missing tags and omitting any whose shard is unavailable."""
    names = list(set(tags))
    readings = await cluster.read_many([key_of(tag) for tag in names], None, limit_s)

    async def alive(tag: str, reading: Reading | None) -> Reading | None:
        if reading is None or reading.ttl_ms > TTL_MS / 2:
            return reading
        task = cluster.shards.start(_renew(cluster, key_of(tag)))
        return task.result() if await cluster.shards.wait(key_of(tag), task, limit_s, is_write=True) else None

    current = await asyncio.gather(*map(alive, names, readings, strict=False))
    return {tag: reading for tag, reading in zip(names, current, strict=True) if reading}


async def _renew(cluster: Cluster, key: bytes) -> Reading | None:
    create = Step.put(key, system.random_bytes(8).hex(), ttl_ms=TTL_MS)
    try:
        await caching(cluster.client).txn([Compare.absent(key)], [create], [Step.touch(key, ttl_ms=TTL_MS)])
        return await cluster.client.get(key, level=Level.LINEARIZABLE)
    except HoldfastError as error:
        if not is_outage(error):
            raise
        return None
