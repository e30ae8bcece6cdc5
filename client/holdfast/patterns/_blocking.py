"""The patterns for programs without an event loop. Any number of threads may use each object."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from holdfast._blocking.adapters import Adapter, blocking
from holdfast._shared.protocol.argument_types import wrong_type
from holdfast.blocking import BlockingClient
from holdfast.client import Client
from holdfast.errors import ClientUnusableError
from holdfast.patterns._arguments import Seconds
from holdfast.patterns._leases import Lease, Lock, Semaphore
from holdfast.patterns._rate_limit import RateLimit


def _async_client(client: BlockingClient) -> Client:
    if not isinstance(client, BlockingClient):
        raise wrong_type("client", "that of `holdfast.connect_blocking()`", client)
    return client._client


class BlockingSemaphore:
    """As `Semaphore`."""

    def __init__(self, client: BlockingClient, name: str | bytes, permits: int, *, ttl: Seconds = 10) -> None:
        self._semaphore = Semaphore(_async_client(client), name, permits, ttl=ttl)
        self._client = client

    @contextlib.contextmanager
    def hold(self, *, wait: Seconds = 30) -> Iterator[Lease]:
        """See `Semaphore.hold`. A thread cannot be cancelled: call `lease.check()` between its steps."""
        # Ctrl-C could lose a return value, and the lease would then be renewed for ever.
        taken: list[Lease] = []

        async def acquire() -> None:
            taken.append(await self._semaphore._acquire(wait))

        async def release() -> bool:
            return not taken or await taken[0]._release()

        was_held = False
        try:
            self._client._thread.run(acquire())
            yield taken[0]
        finally:
            for lease in taken:
                was_held, lease._is_given_up = lease.is_held, True
            with contextlib.suppress(ClientUnusableError):
                was_held &= self._client._thread.run(release())
        if not was_held:
            taken[0].check()


class BlockingLock(BlockingSemaphore):
    """As `Lock`."""

    def __init__(self, client: BlockingClient, name: str | bytes, *, ttl: Seconds = 10) -> None:
        self._semaphore = Lock(_async_client(client), name, ttl=ttl)
        self._client = client


class BlockingRateLimit(Adapter[RateLimit]):
    """As `RateLimit`."""

    def __init__(self, client: BlockingClient, *, prefix: str | bytes, limit: int, per: Seconds) -> None:
        inner = RateLimit(_async_client(client), prefix=prefix, limit=limit, per=per)
        super().__init__(client._thread, inner, client)

    take = blocking(RateLimit.take)
