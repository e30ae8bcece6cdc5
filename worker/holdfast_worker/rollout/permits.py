"""Limits how many rollouts of a namespace work at once.

One fast rollout keeps a few nodes busy. The calls of many would only queue at the nodes, where they delay the
reads of services and the commands of operators. So they wait in the worker instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

PERMITS: Final = 2
HELD_S_MAX: Final = 5.0
"""A rollout loses its permit after this time. It may be waiting for a shard that the others do not need."""


class Permits:
    """A few permits, and a queue in which the lowest priority number goes first."""

    def __init__(self) -> None:
        self._holders: set[asyncio.Event] = set()
        self._queue: dict[asyncio.Event, float] = {}

    @asynccontextmanager
    async def one(self, priority: float, timeout_s: float | None = None) -> AsyncIterator[bool]:
        """Waits for a permit, and yields whether it has got one in time."""
        granted = asyncio.Event()
        self._queue[granted] = priority
        expiry = None
        try:
            self._grant()
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await granted.wait()
            expiry = asyncio.get_running_loop().call_later(HELD_S_MAX, self._release, granted)
            yield granted.is_set()
        finally:
            if expiry:
                expiry.cancel()
            self._release(granted)

    def _release(self, granted: asyncio.Event) -> None:
        self._queue.pop(granted, None)
        self._holders.discard(granted)
        self._grant()

    def _grant(self) -> None:
        while self._queue and len(self._holders) < PERMITS:
            granted = min(self._queue, key=self._queue.__getitem__)
            assert not granted.is_set(), "a waiter gets one permit at most"
            del self._queue[granted]
            self._holders.add(granted)
            granted.set()
