"""Acquires and releases a lock or permit for one caller.

Invariant: after `end`, every key that the caller has acquired is released, even if the response to an attempt
is late or lost. `end` never waits and the release runs in its own task, so cancelling the caller cannot stop
it.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
from collections.abc import Callable
from typing import NamedTuple

from holdfast._process.home_loop import CLOSED
from holdfast._session.binding import Binding
from holdfast._shared import system
from holdfast._shared.logged_keys import logged_key
from holdfast._shared.text import seconds_text
from holdfast.client import Client
from holdfast.errors import (
    ClientUnusableError,
    ConditionFailedError,
    HoldfastError,
    Reason,
    RefusedError,
    UnknownOutcomeError,
)
from holdfast.patterns._caching import caching
from holdfast.patterns._errors import LockTimeoutError
from holdfast.patterns._locks.leases import Lease, check_never_evicts, pauses
from holdfast.types import Level, PutResult, Reading


class Permits(NamedTuple):
    """The keys of a lock or semaphore."""

    name: bytes
    keys: list[bytes]
    ttl_ms: int
    is_renewed: bool = True

    async def read(self, client: Client) -> list[Reading]:
        return await asyncio.gather(*(client.get(key, level=Level.LINEARIZABLE) for key in self.keys))


class Claim:
    """One caller's claim to a lock or permit.

    Any thread may create it and call `end`. Its coroutines run on the client's event loop.

    Attributes:
        was_lost: Whether the lease ended before the claim did.
    """

    def __init__(self, client: Client, permits: Permits) -> None:
        if client._home.loop is None:
            raise ClientUnusableError(Reason.STOPPED, CLOSED)
        self.lease: Lease | None = None
        self.was_lost = False
        self._client, self._permits, self._loop = client, permits, client._home.loop
        self._owner = (
            f"{socket.gethostname()} pid {system.process_id()} {system.random_bytes(8).hex()}".encode()
        )
        self._in_doubt: dict[bytes, asyncio.Task[PutResult]] = {}  # attempts that may have taken their key
        self._has_ended = False
        self._release_task: asyncio.Task[None] | None = None
        self._released: asyncio.Future[None] = self._loop.create_future()

    async def acquire(self, wait_s: float, is_leaving: Callable[[], bool] = lambda: False) -> Lease:
        """Acquires a permit, or raises LockTimeoutError after `wait_s`.

        `is_leaving` returns whether `end` will follow soon, in which case a closing client waits for the
        release.
        """
        client, name = self._client, logged_key(self._permits.name)
        client._home.finish_before_close(
            self._released,
            f"{name} may stay taken until its ttl ends",
            only_if=lambda: (self._has_ended or is_leaving()) and not self._loop.is_closed(),
        )
        await check_never_evicts(client)
        for pause in pauses(wait_s):
            binding = Binding()
            try:
                with binding.applied():
                    readings = await self._permits.read(client)
                    if lease := await self._acquire_one(readings, binding):
                        return lease
            except RefusedError:
                if not (binding.is_broken and pause):  # otherwise the next attempt is in the new cluster
                    raise
            await asyncio.sleep(pause)
        holder = (readings[0].value or b"others").decode(errors="replace")[:100]
        raise LockTimeoutError(f"{name} was not free within {seconds_text(wait_s)}; it is held by {holder!r}")

    async def _acquire_one(self, readings: list[Reading], binding: Binding) -> Lease | None:
        client, (_, keys, ttl_ms, is_renewed) = self._client, self._permits
        free = [pair for pair in zip(keys, readings, strict=True) if pair[1].value in (None, self._owner)]
        # An earlier attempt may have taken a permit and lost the answer. Try that permit first.
        for key, reading in sorted(free, key=lambda pair: (not pair[1], random.random())):
            sent_ms, was_in_doubt = client._backend.clock_ms(), key in self._in_doubt
            attempt = caching(client).compare_and_set(key, reading.revision, self._owner, ttl_ms=ttl_ms)
            self._in_doubt[key] = task = asyncio.create_task(attempt)
            try:
                taken = await asyncio.shield(task)
            except RefusedError as refusal:
                if not was_in_doubt:
                    del self._in_doubt[key]
                if isinstance(refusal, ConditionFailedError):
                    continue
                raise
            except UnknownOutcomeError:
                return None
            lease = Lease(
                client, key, taken.revision, ttl_ms, sent_ms, is_renewed=is_renewed, origin=binding.origin
            )
            if lease.is_held:
                self.lease = lease
                del self._in_doubt[key]
            return self.lease
        return None

    def end(self) -> None:
        """Starts releasing the lock or permit. It never blocks, so the garbage collector may call it."""
        if self.lease is not None and not self.lease._is_given_up:
            self.was_lost, self.lease._is_given_up = not self.lease.is_held, True
        if self._release_task is None:
            self._has_ended = True
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._start_release)

    async def wait_released(self, limit_s: float | None) -> None:
        """Waits up to `limit_s` for the lock or permit to be released after a call to `end`."""
        await asyncio.wait([self._released], timeout=limit_s)

    def _start_release(self) -> None:
        if self._release_task is None:
            self._release_task = asyncio.create_task(self._release())
            self._release_task.add_done_callback(lambda _: self._released.set_result(None))

    async def _release(self) -> None:
        """Deletes every key that this claim may hold. If the cluster does not respond, they expire."""
        client = self._client
        if (lease := self.lease) is not None:
            lease._keeper.cancel()
            try:
                with lease._binding.applied():
                    await client.delete(lease._key, if_revision=lease.token)
            except HoldfastError as error:
                self.was_lost |= isinstance(error, ConditionFailedError) or lease._binding.is_broken
        await asyncio.gather(*self._in_doubt.values(), return_exceptions=True)
        for key in self._in_doubt:
            with contextlib.suppress(HoldfastError), Binding().applied():
                reading = await client.get(key, level=Level.LINEARIZABLE)
                if reading.value == self._owner:
                    await client.delete(key, if_revision=reading.revision)
