"""Locks and semaphores. A lease is a key with a time to live, which its holder renews.

Invariant: a holder gives up its lease a tenth of the time to live before the cluster expires it. It counts
from before it sent the request, on a clock that also runs while the machine sleeps.

A holder can be paused at any point, so a lease alone cannot protect a write. The fencing token does that.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import socket
import time
from collections.abc import AsyncIterator, Iterator
from typing import Final

from holdfast._shared.protocol.arguments import Compare, Step
from holdfast.client import Client
from holdfast.errors import ConditionFailedError, HoldfastError, UnknownOutcomeError
from holdfast.patterns._arguments import Seconds, checked_client, count, duration_ms, name_of
from holdfast.patterns._errors import LeaseLostError, LockTimeoutError, NamespaceEvictsError
from holdfast.types import Level, PutResult

SAFE_SHARE: Final = 0.9
TTL_MS_MIN: Final = 500
RENEW_S_MAX: Final = 2.5
"""Also with a long time to live: a holder soon learns that a recovery or restore has ended its lease."""
GIVE_BACK_S: Final = 0.5
PERMITS_MAX: Final = 1000
PAUSE_S_MIN, PAUSE_S_MAX = 0.004, 0.2


def pauses(seconds: float) -> Iterator[float]:
    """Yields a growing pause for each attempt, until `seconds` have passed. The last pause is 0."""
    end, pause = time.monotonic() + seconds, PAUSE_S_MIN
    while (left := end - time.monotonic()) > 0:
        yield min(left, pause * random.uniform(0.5, 1))
        pause = min(1.5 * pause, PAUSE_S_MAX)
    yield 0.0


async def renew(client: Client, key: bytes, revision: int, ttl_ms: int) -> bool:
    """Restarts the time to live of a lease. Returns False if the lease has ended."""
    return (await client.txn([Compare.revision(key, revision)], [Step.touch(key, ttl_ms=ttl_ms)])).succeeded


async def check_never_evicts(client: Client) -> None:
    client._home.check()
    if await client._backend.evicts(client.namespace, client.timeout_s):
        raise NamespaceEvictsError(
            f"namespace {client.namespace!r} evicts keys, so it could lose a lock or a count: connect to"
            " one made by `holdfast namespace create NAME --noevict`"
        )


class Lease:
    """A lock or permit that is held.

    Attributes:
        token: the fencing token. Every later holder of the same lock or permit has a greater one.
        fence: a condition for `txn` that holds only while the lease does. The keys must be in its unit.
    """

    def __init__(self, client: Client, key: bytes, token: int, ttl_ms: int, sent_ms: float) -> None:
        self.token = token
        self.fence = Compare.revision(key, token)
        self._client, self._key, self._ttl_ms = client, key, ttl_ms
        self._until_ms = sent_ms + SAFE_SHARE * ttl_ms
        self._is_given_up = False  # any thread may set it
        self._keeper = asyncio.create_task(self._keep())

    @property
    def is_held(self) -> bool:
        """Whether the lease is still valid. Once false, it stays false."""
        return self._left_s() > 0 and not (self._is_given_up or self._client._home.is_closed)

    def check(self) -> None:
        """Raises LeaseLostError unless the lease is held."""
        if not self.is_held:
            raise LeaseLostError(f"the lease of {self._key!r} has ended: another holder may be at work")

    def _left_s(self) -> float:
        return (self._until_ms - self._client._backend.clock_ms()) / 1000

    async def _keep(self) -> None:
        """Renews the lease until it ends."""
        while self.is_held:
            await asyncio.sleep(min(self._left_s() / 4, RENEW_S_MAX))
            sent_ms = self._client._backend.clock_ms()
            with contextlib.suppress(HoldfastError, TimeoutError):
                async with asyncio.timeout(self._left_s()):
                    is_ours = self.is_held and await renew(self._client, self._key, self.token, self._ttl_ms)
                self._until_ms = sent_ms + SAFE_SHARE * self._ttl_ms if is_ours and self.is_held else 0.0

    async def _release(self) -> bool:
        """Returns False if the lease was already lost. If the cluster does not answer, the lease expires."""
        self._is_given_up = True
        self._keeper.cancel()
        try:
            await self._client.delete(self._key, if_revision=self.token)
        except HoldfastError as problem:
            return not isinstance(problem, ConditionFailedError)
        return True


class Semaphore:
    """At most `permits` holders at a time, over all processes. Waiters are served in any order.

    Args:
        client: a client of a namespace that never evicts.
        name: the permits are the keys NAME/0, NAME/1, ...
        permits: 1 to 1000. All processes must use the same number.
        ttl: a permit becomes free this many seconds after its holder has died. A live holder renews it.
    """

    def __init__(self, client: Client, name: str | bytes, permits: int, *, ttl: Seconds = 10) -> None:
        self._client = checked_client(client, type(self).__name__)
        self._name = name_of(name, "name")
        self._keys = [b"%b/%d" % (self._name, n) for n in range(count(permits, "permits", PERMITS_MAX))]
        self._ttl_ms = duration_ms(ttl, "ttl", TTL_MS_MIN)

    @contextlib.asynccontextmanager
    async def hold(self, *, wait: Seconds = 30) -> AsyncIterator[Lease]:
        """Holds the lock or a permit during the block. It is not reentrant.

        Raises:
            LockTimeoutError: it was not free within `wait` seconds; 0: tries once.
            LeaseLostError: it was lost during the block, which is then cancelled.
            NamespaceEvictsError: the namespace evicts keys.
        """
        lease, is_inside = await self._acquire(wait), True
        limit = asyncio.timeout(None)
        try:
            async with limit:
                lease._keeper.add_done_callback(lambda _: limit.reschedule(0) if is_inside else None)
                yield lease
        except TimeoutError:
            if not limit.expired():
                raise
        finally:
            is_inside, was_held = False, lease.is_held
            was_held &= await lease._release()
        if not was_held:
            lease.check()

    async def _take(self, key: bytes, revision: int, owner: bytes) -> PutResult:
        """Takes a permit. A cancelled caller still waits for the answer, to release the permit."""
        taking = asyncio.ensure_future(
            self._client.compare_and_set(key, revision, owner, ttl_ms=self._ttl_ms)
        )
        try:
            return await asyncio.shield(taking)
        except asyncio.CancelledError:
            with contextlib.suppress(HoldfastError, TimeoutError):
                async with asyncio.timeout(GIVE_BACK_S):
                    await self._client.delete(key, if_revision=(await taking).revision)
            raise

    async def _acquire(self, wait: Seconds) -> Lease:
        wait_s, client = duration_ms(wait, "wait", 0) / 1000, self._client
        await check_never_evicts(client)
        owner = f"{socket.gethostname()} pid {os.getpid()} {os.urandom(8).hex()}".encode()
        for pause in pauses(wait_s):
            found = await asyncio.gather(*(client.get(key, level=Level.LINEARIZABLE) for key in self._keys))
            free = [pair for pair in zip(self._keys, found, strict=True) if pair[1].value in (None, owner)]
            # An earlier attempt may have taken a permit and lost the answer. Try that permit first.
            for key, reading in sorted(free, key=lambda pair: (not pair[1], random.random())):
                sent_ms = client._backend.clock_ms()
                try:
                    taken = await self._take(key, reading.revision, owner)
                except ConditionFailedError:
                    continue
                except UnknownOutcomeError:
                    break
                if (lease := Lease(client, key, taken.revision, self._ttl_ms, sent_ms)).is_held:
                    return lease
                break
            await asyncio.sleep(pause)
        holder = (found[0].value or b"others").decode(errors="replace")[:100]
        raise LockTimeoutError(f"{self._name!r} was not free within {wait_s:g} s; it is held by {holder!r}")


class Lock(Semaphore):
    """One holder at a time, over all processes. Its key is `name`.

    async with Lock(client, "job/7/lock").hold() as lease:
        await client.txn([lease.fence], [Step.put("job/7/state", "done")])
    """

    def __init__(self, client: Client, name: str | bytes, *, ttl: Seconds = 10) -> None:
        super().__init__(client, name, 1, ttl=ttl)
        self._keys = [self._name]
