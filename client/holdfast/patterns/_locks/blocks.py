"""Holds a lock for a `with` block in a thread, or for an `async with` block in a task.

Invariant: however a block is left, the first thing that happens is `Claim.end`. Waiting for the release
comes after that, and may be interrupted.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import math
import sys
import threading
import time
import weakref
from typing import Any, Final

from holdfast._process.home_loop import running_loop
from holdfast.errors import ClientUnusableError
from holdfast.patterns._locks.claims import Claim, Permits
from holdfast.patterns._locks.leases import Lease
from holdfast.patterns._outages.callers import Caller, run_blocking

RELEASE_WAIT_S: Final = 0.5
"""How long an interrupted or unsuccessful caller waits for the release, which continues without it."""
COLLECT_PAUSE_S: Final = 10.0  # the minimum time between garbage collections, which stop the process

_collected_at = -math.inf


class Block:
    """The base class for holding a lock during a `with` or `async with` block."""

    def __init__(self, caller: Caller, permits: Permits) -> None:
        self.claim = Claim(caller.cluster.client, permits)
        self._caller = caller

    def check(self) -> None:
        """Raises LeaseLostError if the lease was lost, or has been given back."""
        assert self.claim.lease is not None
        self.claim.lease.check()

    async def _wait_released(self, error: BaseException | None) -> None:
        is_in_a_hurry = self.claim.lease is None or not isinstance(error, Exception | None)
        with contextlib.suppress(ClientUnusableError):
            await self._caller.run(self.claim.wait_released(RELEASE_WAIT_S if is_in_a_hurry else None))


class ThreadBlock(Block):
    """Holds a lock for a `with` block in a thread.

    A thread cannot be cancelled, so it notices a lost lease only at a check or on exit.
    """

    def enter(self, wait_s: float, *, in_generator: bool) -> Lease:
        async def take() -> Lease:
            lease = await self.claim.acquire(wait_s)
            if in_generator:
                _collect_while_held(lease, lease._ttl_ms / 1000)
            return lease

        try:
            return run_blocking(self._caller.run(take()))
        except BaseException as error:
            self.leave(error)
            raise

    def leave(self, error: BaseException | None) -> None:
        self.claim.end()
        if not sys.is_finalizing():  # a generator can be closed when the client's thread no longer runs
            run_blocking(self._wait_released(error))
        if error is None and self.claim.was_lost:
            self.check()


class TaskBlock(Block):
    """Holds a lock for an `async with` block, and cancels the task if the lease is lost.

    A block in an async generator outlives a task that is cancelled between two items, as that of a download
    is: nothing closes the generator. So the claim also ends when the task ends by cancellation.

    Attributes:
        is_running: False while the task runs other code, which must not be cancelled.
    """

    def __init__(self, caller: Caller, permits: Permits) -> None:
        super().__init__(caller, permits)
        self.is_running = False
        self._loop = asyncio.get_running_loop()
        self._task: weakref.ref[asyncio.Task[Any]] | None = None  # its traceback could keep a generator alive
        self._cancellations = 0  # the task's cancellation count before the block
        self._has_cancelled = False

    async def enter(self, wait_s: float) -> Lease:
        try:
            self.continue_here()
            return await self._caller.run(self._take(wait_s))
        except BaseException as error:
            await self.leave(error)
            raise

    def continue_here(self) -> None:
        """Makes the current task the lock's holder, which is cancelled if the lease is lost."""
        task = asyncio.current_task()
        assert task is not None
        if task is not self._holder():
            self._forget_holder()
            self._task, self._cancellations = weakref.ref(task), task.cancelling()
            task.add_done_callback(self._on_holder_done)
        self.is_running = True

    async def leave(self, error: BaseException | None) -> None:
        self.claim.end()
        self.is_running, holder = False, self._holder()
        self._forget_holder()
        is_only_ours = self._has_cancelled and holder is not None and holder.uncancel() <= self._cancellations
        if running_loop() is self._loop:  # not so if the garbage collector closes a coroutine
            await _despite_cancellation(asyncio.create_task(self._wait_released(error)))
        was_interrupted = is_only_ours and isinstance(error, asyncio.CancelledError)
        if was_interrupted or (error is None and self.claim.was_lost):
            self.check()

    async def _take(self, wait_s: float) -> Lease:
        lease = await self.claim.acquire(wait_s, self._is_leaving)
        lease._keeper.add_done_callback(self._on_lease_ended)
        return lease

    def _holder(self) -> asyncio.Task[Any] | None:
        return self._task() if self._task else None

    def _forget_holder(self) -> None:
        if holder := self._holder():
            holder.remove_done_callback(self._on_holder_done)
        self._task = None

    def _on_holder_done(self, holder: asyncio.Task[Any]) -> None:
        if holder.cancelled():
            self.claim.end()

    def _is_leaving(self) -> bool:
        """Returns whether the task that holds the lock was cancelled and is about to release it.

        The result is True only if that task can still leave its block while the client closes.
        """
        holder = self._holder()
        if holder is None or running_loop() is not self._loop or holder is asyncio.current_task():
            return False
        return holder.cancelling() > self._cancellations

    def _on_lease_ended(self, _: object) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._interrupt)

    def _interrupt(self) -> None:
        if self.is_running and (holder := self._holder()):
            self._has_cancelled = holder.cancel()


async def _despite_cancellation(task: asyncio.Task[None]) -> None:
    """Waits for the task, and defers a cancellation for up to RELEASE_WAIT_S.

    anyio repeats a cancellation at every await.
    """
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        end = time.monotonic() + RELEASE_WAIT_S
        while not task.done() and (left_s := end - time.monotonic()) > 0:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait([task], timeout=left_s)
        task.cancel()
        raise


def _collect_while_held(lease: Lease, after_s: float) -> None:
    """Runs the garbage collector after `after_s`, and at growing intervals while the lease is held.

    Call it on the client's event loop.

    Starlette leaves the generator of an aborted download in a reference cycle. Only a full collection closes
    it. A quiet process may never make one, and would renew the lease for ever.
    """

    def collect() -> None:
        global _collected_at  # noqa: PLW0603 - a collection serves the whole process
        if time.monotonic() - _collected_at >= COLLECT_PAUSE_S:
            _collected_at = time.monotonic()
            # Not in this thread: the cleanup of a generator may use the client.
            threading.Thread(target=gc.collect, name="holdfast-gc", daemon=True).start()
        _collect_while_held(lease, 2 * after_s)

    if lease.is_held:
        timer = asyncio.get_running_loop().call_later(after_s, collect)
        lease._keeper.add_done_callback(lambda _: timer.cancel())
