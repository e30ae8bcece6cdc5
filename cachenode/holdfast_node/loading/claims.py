"""Lets this node's calls for one key share the write of its loading marker, or the wait for it.

Only the waiting is shared. Each call then reads the key again, with its own permissions.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Coroutine
from typing import Any, Final

from holdfast._shared.cached_values import is_claim
from holdfast.errors import HoldfastError, PermissionDeniedError, UnauthenticatedError

from holdfast_node.loading.cached_key import CachedKey
from holdfast_node.requests.request import Success

POLL_S: Final = 0.04
"""The interval at which a marker is polled.

A Fill at the same node ends the wait immediately, and the client packages send both Load and Fill to the
leader.
"""

_Name = tuple[str, bytes]


class Claims:
    """Writes and polls the markers with which callers claim a key for loading."""

    def __init__(self) -> None:
        self._writes: dict[_Name, asyncio.Task[Success | None]] = {}
        self._polls: dict[_Name, asyncio.Task[None]] = {}
        self._waiters: Counter[asyncio.Task[None]] = Counter()
        self._tasks: set[asyncio.Task[Any]] = set()

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def mark(self, key: CachedKey, revision: int, marker: bytes, ttl_ms: int) -> Success | None:
        """Writes the marker that a load may replace, or returns None if another call was faster.

        Raises HoldfastError if the write fails.
        """
        name = key.namespace, key.key
        if other := self._writes.get(name):
            await asyncio.wait([other])
            # These errors concern only the other caller.
            with contextlib.suppress(PermissionDeniedError, UnauthenticatedError):
                other.result()
            return None
        write = self._writes[name] = self._start(key.detached().replace(revision, marker, ttl_ms))
        write.add_done_callback(lambda _: self._writes.pop(name))
        try:
            await asyncio.wait([write])
        except asyncio.CancelledError:
            self._start(_undo(key, write))
            raise
        return write.result()

    async def wait(self, key: CachedKey, revision: int, timeout_s: float) -> bool:
        """Returns True once the key should be read again, or False if the claim outlasts the timeout."""
        name = key.namespace, key.key
        poll = self._polls.get(name)
        if poll is None or poll.done():
            poll = self._polls[name] = self._start(_poll(key, revision))
        self._waiters[poll] += 1
        try:
            await asyncio.wait([poll], timeout=timeout_s)
            return poll.done()
        finally:
            self._waiters[poll] -= 1
            if not self._waiters[poll]:
                del self._waiters[poll]
                if self._polls.get(name) is poll:
                    self.wake(key)

    def wake(self, key: CachedKey) -> None:
        """Stops polling the key's loading marker, which wakes the calls that wait for it."""
        if poll := self._polls.pop((key.namespace, key.key), None):
            poll.cancel()

    def _start[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        self._tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(self._tasks.discard)
        return task


async def _poll(key: CachedKey, revision: int) -> None:
    with contextlib.suppress(HoldfastError):  # Each call gets its own error from its next read.
        while True:
            await asyncio.sleep(POLL_S)
            stored = (await key.detached().read()).raw
            if stored.revision != revision or not is_claim(stored.value, stored.ttl_ms):
                return


async def _undo(key: CachedKey, write: asyncio.Task[Success | None]) -> None:
    """Deletes a marker whose caller has gone, so that nobody waits for a load that never began."""
    with contextlib.suppress(HoldfastError):
        if marker := await write:
            await key.detached().delete(marker.raw.revision)
