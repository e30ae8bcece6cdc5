"""Tells a document that was deleted on purpose from one that the cache has merely lost.

A watch shows both as the removal of a key. But firmware may reset itself on `delete/accepted`, which must not
happen to a fleet whose namespace is emptied.

The next document of a lost one may start at version 1, and firmware drops versions below those it has seen.
So the bridge remembers the last version, and raises the next document above it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from holdfast import Client, Level
from holdfast._admin.clients import call_devices, has_tombstone
from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast._shared.documents.document import Document
from holdfast._shared.logged_errors import logged_error
from holdfast._shared.logged_keys import logged_device
from holdfast.errors import HoldfastError
from holdfast.v1 import devices_pb2 as pb

from holdfast_worker.mqtt.shadows import visible

CHECKS_AT_ONCE: Final = 256
VERSIONS_KEPT: Final = 500_000
"""The maximum number of lost documents whose versions are remembered, at about 100 bytes each."""

log = logging.getLogger(__name__)


class Deletions:
    """Checks whether removed device documents were deleted on purpose or merely lost.

    Many checks run at once, so that emptying a namespace does not hold up the watch.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._lost_versions: dict[str, int] = {}
        self._checks: dict[str, asyncio.Task[None]] = {}

    async def check(self, device: str, version: int, announce: Callable[[], object]) -> None:
        """Starts a check, which calls `announce` if the document of this version was deleted on purpose."""
        if version and len(self._lost_versions) < VERSIONS_KEPT:
            self._lost_versions[device] = max(version, self._lost_versions.get(device, 0))
        await self._start(device, partial(self._check, device, version, announce))

    async def continue_version(self, document: Document, resend: Callable[[str], Awaitable[object]]) -> None:
        """Raises a recreated document's version above that of the lost one, and then calls `resend`.

        The work runs in the background. Nothing happens if the device has not lost a document.
        """
        device = document.device
        if visible(document.version, document.record.hidden_versions) > self._lost_versions.get(device, -1):
            self._lost_versions.pop(device, None)
        else:
            await self._start(device, partial(self._raise_version, device, resend))

    async def until_checked(self, device: str) -> None:
        """Waits until the pending check of a device's deletion has finished, if there is one.

        This keeps the device's next change from overtaking its deletion.
        """
        if check := self._checks.get(device):
            await check

    def close(self) -> None:
        for check in self._checks.values():
            check.cancel()

    async def _start(self, device: str, work: Callable[[], Awaitable[None]]) -> None:
        if len(self._checks) >= CHECKS_AT_ONCE:
            await next(iter(self._checks.values()))
        self._checks[device] = asyncio.create_task(self._run(device, work))

    async def _run(self, device: str, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except HoldfastError as error:
            log.warning("mqtt.failed device=%s problem=%r", logged_device(device), logged_error(error))
        finally:
            del self._checks[device]

    async def _check(self, device: str, version: int, announce: Callable[[], object]) -> None:
        """Calls `announce` if a kept version or a tombstone shows that a document was deleted on purpose.

        Either is enough, because a new document removes the tombstone and a full namespace keeps no version.
        The tombstone comes first, because it is in the device's own shard.
        """
        key = device.encode()
        if not await has_tombstone(self._client, key):
            kept = await self._client.get(DELETED_PREFIX + key, level=Level.LINEARIZABLE)
            if kept.value != b"%d" % version:
                return
        self._lost_versions.pop(device, None)
        announce()

    async def _raise_version(self, device: str, resend: Callable[[str], Awaitable[object]]) -> None:
        """Raises a new document's version above the lost document's.

        After a failure, the device's next change tries again.
        """
        note = pb.DeviceConnectionNote(lost_version=self._lost_versions[device])
        response = await call_devices(self._client, pb.DevicesUpdateRequest(device=device, connection=note))
        if response.version > note.lost_version:
            del self._lost_versions[device]
            await resend(device)
