"""Tracks the things that are revoked by name, which the bridge ignores and sends nothing to.

Invariants:
- The bridge runs only while a node confirms the list. Nodes answer from their own copy of the permissions, so
  an outage of the placement group does not stop it.
- A node with an older copy can never undo a revocation.

The bridge sees no certificate. The broker refuses revoked certificates, using `holdfast certs crl`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from holdfast._admin.clients import admin_of, cluster_of
from holdfast._shared.device_names import revocation_key
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import access_pb2 as pb

from holdfast_worker.run import RetryError, Run

WAIT_MS: Final = 1000
"""The long-poll time. The node responds at once when permissions change, and otherwise after this."""
CALL_S: Final = 8.0
"""The timeout of a call. A node that doubts its permissions holds calls for up to 4 s."""
PAUSE_S, PAUSE_OLDER_S = 0.02, 0.5
"""The pauses between calls.

The longer one is for a node with older permissions, which sends the whole list immediately.
"""


class Revocations:
    """The bridge's copy of the list of revoked things. `load` and `follow` raise RetryError."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._keys: set[str] = set()
        self._version = self._incarnation = 0

    async def load(self) -> None:
        """Loads the revocation list for the first time. Call it before handling the first message."""
        await self._update()

    async def follow(self, on_return: Callable[[], None]) -> None:
        """Keeps the revocation list up to date until the task is cancelled.

        `on_return` is called when a thing is no longer revoked.
        """
        while True:
            before, is_current = self._keys, await self._update()
            if before is not self._keys and not before <= self._keys:
                on_return()
            await asyncio.sleep(PAUSE_S if is_current else PAUSE_OLDER_S)

    def has(self, thing: str) -> bool:
        return bool(self._keys) and revocation_key(thing) in self._keys

    async def _update(self) -> bool:
        """Refreshes the revocation list, and returns whether the node will long-poll the next request."""
        if (incarnation := cluster_of(self._run.client).incarnation) != self._incarnation:
            self._version, self._incarnation = 0, incarnation  # a recovery may set the version back
        response = await self._fetch()
        keys = set(response.keys)
        if response.version > self._version:
            self._keys, self._version = keys, response.version
        else:
            self._keys |= keys
        return response.version == self._version

    async def _fetch(self) -> pb.ListRevocationsResponse:
        request = pb.ListRevocationsRequest(
            namespace=self._run.job.namespace, known_version=self._version, wait_ms=WAIT_MS
        )
        try:
            return await admin_of(self._run.client).list_revocations(request, timeout_s=CALL_S)
        except HoldfastError as error:
            message = f"it serves no device until it can find out which devices are revoked: {error}"
            if error.reason is Reason.PERMISSION_DENIED:
                message += ". The bridge needs the admin permission on the namespace"
            raise RetryError(message) from None
