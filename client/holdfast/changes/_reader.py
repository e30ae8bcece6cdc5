"""Maintains the leases that give one `follow` call exclusive use of a change queue.

A reader first leases the place before all keys (the "first place"), so that a second reader waits there. It
also holds a lease on each unconfirmed page. Safety depends only on the page leases.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from holdfast._shared import retry, system
from holdfast._shared.consumers import LEASE_LOST, READER
from holdfast._shared.protocol.arguments import TIMEOUT_S_MAX
from holdfast._shared.system import elapsed_ms
from holdfast.changes._results import ChangePage
from holdfast.errors import ClientUnusableError, HoldfastError, Reason, error
from holdfast.v1 import changes_pb2 as pb

CALL_S_MIN: Final = 2.0
PROBE_S: Final = 5.0
_BEFORE_ALL_KEYS: Final = b"\0"


def new_id() -> str:
    """Returns a new reader id. It names the host and process, so that waiting readers can see the holder."""
    host = socket.gethostname().encode("ascii", "replace").decode()[:64]
    return f"{host}/{system.process_id()}/{system.random_bytes(8).hex()}"


class Reader:
    """Acquires, renews and releases the leases that one reader holds on a change queue.

    Args:
        call: Sends a request, given a timeout and a place.
        common: The fields that every Take request shares.
        timeout_s: The timeout of calls whose failure ends a `follow` with `once`.
    """

    def __init__(
        self,
        call: Callable[[Any, float, bytes], Awaitable[Any]],
        common: pb.ChangesTakeRequest,
        timeout_s: float,
    ) -> None:
        self._timeout_s = timeout_s
        self._call, self._common, self._lease_s = call, common, common.lease_ms / 1000
        self._call_s = max(CALL_S_MIN, self._lease_s / 2)
        self._has_first = False

    async def acquire(self, timeout_s: float, others: Callable[[], Sequence[bytes]] = list) -> None:
        """Acquires the lease that excludes other readers, waiting for a dead reader's lease to expire.

        That lease is on the place before all keys.

        Raises BusyError while another reader is alive. `others` returns the starts of the other shards. If
        one of them responds but the first shard does not, this returns early and `keep` acquires the lease
        later.
        """
        for start in others():
            if await self._is_responding(b""):
                break
            if await self._is_responding(start) and not await self._is_responding(b""):
                return
        await self._take(min(TIMEOUT_S_MAX, self._lease_s + timeout_s), until=_BEFORE_ALL_KEYS)
        self._has_first = True

    async def _is_responding(self, place: bytes) -> bool:
        common = self._common
        request = pb.ChangesTakeRequest(
            namespace=common.namespace, consumer=common.consumer, until=place + b"\0", refused=True, limit=1
        )
        setattr(request, "from", place)
        try:
            await self._call(request, PROBE_S, place)
        except HoldfastError as exc:
            return not retry.is_transient(exc.reason)
        return True

    async def release(self) -> None:
        with suppress(HoldfastError, ClientUnusableError):  # the leases also end by themselves
            await self._take(CALL_S_MIN, release=True)

    async def keep(self, page: ChangePage | None = None) -> None:
        """Renews the page's lease, or else the lease from `acquire`, until cancelled or the lease is lost."""
        due_s = (page.asked_at if page else elapsed_ms() / 1000) + self._lease_s / 4
        while True:
            await asyncio.sleep(due_s - elapsed_ms() / 1000)
            due_s = elapsed_ms() / 1000 + self._lease_s / 4
            try:
                if page:
                    await self._renew(page, self._call_s)
                elif self._has_first:
                    await self._take(self._call_s, until=_BEFORE_ALL_KEYS)
                elif await self._is_responding(b""):
                    await self.acquire(self._call_s)
            except HoldfastError as exc:
                if exc.field == READER:
                    raise error(Reason.CONDITION_FAILED, LEASE_LOST, field=READER) from None
                if not retry.is_transient(exc.reason):
                    raise

    async def check(self, page: ChangePage) -> None:
        """Renews the lease on a page of changes if more than half of the lease time has passed.

        This runs before the page is handled, in case the page waited or the process froze.
        """
        if elapsed_ms() / 1000 > page.asked_at + self._lease_s / 2:
            await self._renew(page, max(self._call_s, self._timeout_s))

    async def _renew(self, page: ChangePage, timeout_s: float) -> None:
        if page.message is not None and page.message.lease_ms:
            request = pb.ChangesConfirmRequest(namespace=self._common.namespace, renew=page.receipt)
            await self._call(request, timeout_s, page.places.start)

    async def _take(self, timeout_s: float, **fields: Any) -> None:
        request = pb.ChangesTakeRequest(**fields)
        request.MergeFrom(self._common)
        request.refused, request.limit = True, 1  # only the lease matters, so this avoids waiting for a page
        await self._call(request, timeout_s, b"")
