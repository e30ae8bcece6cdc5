"""Tells a document that was deleted on purpose from one that the cache has merely lost.

A watch shows both as the removal of a key. But firmware may reset itself on `delete/accepted`, which must not
happen to a fleet whose namespace is emptied.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from holdfast import Client, Level
from holdfast._admin.clients import cluster_of, has_tombstone
from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast.errors import HoldfastError

TOMBSTONES_LEVEL: Final = 7
CHECKS_AT_ONCE: Final = 256

log = logging.getLogger(__name__)


class Deletions:
    """Checks many removals at once, so that emptying a namespace does not hold up the watch."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._checks: dict[str, asyncio.Task[None]] = {}

    async def check(self, device: str, version: int, announce: Callable[[], object]) -> None:
        """Starts a check, which calls `announce` if the document of this version was deleted on purpose."""
        if len(self._checks) >= CHECKS_AT_ONCE:
            await next(iter(self._checks.values()))
        self._checks[device] = asyncio.create_task(self._check(device, version, announce))

    async def until_checked(self, device: str) -> None:
        """Call it before the device's next change, which must not overtake its deletion."""
        if check := self._checks.get(device):
            await check

    def close(self) -> None:
        for check in self._checks.values():
            check.cancel()

    async def _check(self, device: str, version: int, announce: Callable[[], object]) -> None:
        try:
            if await self._was_deleted(device.encode(), version):
                announce()
        except HoldfastError as problem:
            log.warning("mqtt.failed device=%r problem=%r", device, str(problem))
        finally:
            del self._checks[device]

    async def _was_deleted(self, key: bytes, version: int) -> bool:
        """A new document removes the tombstone, and a full namespace keeps no version, so either will do."""
        client = self._client
        kept = await client.get(DELETED_PREFIX + key, level=Level.LINEARIZABLE)
        if kept.value == b"%d" % version or 0 < cluster_of(client).feature_level < TOMBSTONES_LEVEL:
            return True
        return await has_tombstone(client, key)
