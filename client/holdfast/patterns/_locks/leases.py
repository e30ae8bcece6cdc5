"""A lease is a key with a time to live, which the holder of a lock or permit renews.

Invariant: a holder gives up its lease a tenth of the time to live before the cluster expires it. It counts
from before it sent the request, on a clock that also runs while the machine sleeps.

A lease belongs to the cluster that has granted it, and is lost when the client follows another one.

A holder can be paused at any point, so a lease alone cannot protect a write. The fencing token does that.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

from holdfast._session.binding import Binding, Fence
from holdfast._shared import system
from holdfast._shared.following import Origin
from holdfast._shared.logged_keys import logged_key
from holdfast._shared.protocol.arguments import Compare, Step
from holdfast.client import Client
from holdfast.errors import HoldfastError, Reason, error
from holdfast.patterns._errors import LeaseLostError, NamespaceEvictsError

SAFE_SHARE: Final = 0.9
RENEW_S_MAX: Final = 2.5
"""The longest interval between renewals, so that a holder soon notices a recovery or a restore."""
HEDGE_SHARE: Final = 0.25
"""The share of a lease's remaining time after which a renewal is also sent apart from other calls."""
PAUSE_S_MIN, PAUSE_S_MAX = 0.004, 0.2


def pauses(seconds: float) -> Iterator[float]:
    """Yields the backoff delay for each attempt, until `seconds` have passed. The last pause is 0."""
    end, pause = system.monotonic() + seconds, PAUSE_S_MIN
    while (left := end - system.monotonic()) > 0:
        yield min(left, pause * random.uniform(0.5, 1))
        pause = min(1.5 * pause, PAUSE_S_MAX)
    yield 0.0


async def renew(client: Client, key: bytes, revision: int, ttl_ms: int) -> bool:
    """Restarts the time to live of a lease. Returns False if the lease has ended."""
    return (await client.txn([Compare.revision(key, revision)], [Step.touch(key, ttl_ms=ttl_ms)])).succeeded


async def check_never_evicts(client: Client) -> None:
    client._home.check()
    try:
        evicts = await client._backend.evicts(client.namespace, client.timeout_s)
    except HoldfastError as exc:
        if exc.reason is not Reason.UNKNOWN_NAMESPACE:
            raise
        advice = f"create it with `holdfast namespace create {client.namespace} --noevict`"
        raise error(exc.reason, f"{exc.message}: {advice}", field=exc.field) from None
    if evicts:
        raise NamespaceEvictsError(
            f"namespace {client.namespace!r} evicts keys, so it could lose a lock or a count: connect to"
            " one made by `holdfast namespace create NAME --noevict`"
        )


class Lease:
    """A held lock or permit, which `hold()` yields.

    Attributes:
        token: The fencing token. Every later holder of the same lock or permit gets a greater one.
        fence: A condition for `Client.txn` that holds only while the lease does. The transaction's keys must
            be in the same unit as the lock.
    """

    def __init__(
        self,
        client: Client,
        key: bytes,
        token: int,
        ttl_ms: int,
        sent_ms: float,
        *,
        is_renewed: bool = True,
        origin: Origin | None = None,
        beat_s: float = 0,
    ) -> None:
        """With `beat_s`, renewals begin on multiples of it, so that those of many leases travel together."""
        self.token, self._beat_s = token, beat_s
        self._binding = Binding(origin or client._backend.seen.origin)
        self.fence: Compare = Fence(key, revision_is=token, origin=self._binding.origin)
        self._client, self._key, self._ttl_ms = client, key, ttl_ms
        self._until_ms = sent_ms + (SAFE_SHARE if is_renewed else 1) * ttl_ms
        self._is_given_up = False  # any thread may set it
        with self._binding.applied():
            self._keeper = asyncio.create_task(self._keep() if is_renewed else self._run_out())

    @property
    def is_held(self) -> bool:
        """Whether the lease is still valid. Once false, it stays false."""
        is_in_its_cluster = self._binding.allows(self._client._backend.seen.origin)
        return (
            is_in_its_cluster
            and self._left_s() > 0
            and not (self._is_given_up or self._client._home.is_closed)
        )

    def check(self) -> None:
        """Raises LeaseLostError unless the lease is held."""
        if not self.is_held:
            name = logged_key(self._key)
            raise LeaseLostError(f"the lock lease of {name} has ended: another holder may be at work")

    def _left_s(self) -> float:
        return (self._until_ms - self._client._backend.clock_ms()) / 1000

    async def _run_out(self) -> None:
        while self.is_held:  # noqa: ASYNC110 - it waits for a time, which `_restart` may put off
            await asyncio.sleep(self._left_s())

    async def _restart(self, ttl_ms: int) -> bool:
        """Sets a new time to live on a lease without automatic renewal. Returns False if it has ended."""
        sent_ms = self._client._backend.clock_ms()
        self._until_ms = min(self._until_ms, sent_ms + ttl_ms)  # the answer may be lost
        is_ours = (await self._client.txn([self.fence], [Step.touch(self._key, ttl_ms=ttl_ms)])).succeeded
        self._until_ms = sent_ms + ttl_ms if is_ours else 0.0
        return is_ours

    async def _keep(self) -> None:
        """Renews the lease until it ends."""
        while self.is_held:
            pause_s = min(self._left_s() / 4, RENEW_S_MAX)
            if self._beat_s:
                pause_s = min(pause_s, self._beat_s - system.monotonic() % self._beat_s)
            await asyncio.sleep(pause_s)
            sent_ms = self._client._backend.clock_ms()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._left_s()):
                    is_ours = self.is_held and await self._renew()
                if is_ours is not None:
                    self._until_ms = sent_ms + SAFE_SHARE * self._ttl_ms if is_ours and self.is_held else 0.0

    async def _renew(self) -> bool | None:
        """Renews the lease and returns whether it is still held, or None if the renewal failed.

        The renewal is hedged, because it can get stuck behind the client's own throttled calls.
        """
        client, lease = self._client, (self._key, self.token, self._ttl_ms)
        attempts = [asyncio.create_task(_or_none(renew, client, *lease))]
        try:
            done, _ = await asyncio.wait(attempts, timeout=HEDGE_SHARE * self._left_s())
            if not done or attempts[0].result() is None:
                apart = _or_none(client._backend.renew_apart, client.namespace, *lease, client.timeout_s)
                attempts.append(asyncio.create_task(apart))
            pending = set(attempts)
            while pending:
                done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                if answers := {attempt.result() for attempt in done} - {None}:
                    return all(answers)
            return None
        finally:
            for attempt in attempts:
                attempt.cancel()


async def _or_none(renewal: Callable[..., Awaitable[bool]], *arguments: object) -> bool | None:
    with contextlib.suppress(HoldfastError):
        return await renewal(*arguments)
    return None
