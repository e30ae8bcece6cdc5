"""Reads the responses of device watches, and provides the iterator over a fleet's changes."""

from __future__ import annotations

import asyncio
import hashlib
from collections import deque
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from typing import Any, Self

from holdfast._shared.retry import not_started
from holdfast.devices._results import FleetChange, fleet_change_of
from holdfast.v1 import devices_pb2 as pb


class Responses:
    """Reads a watch's responses in a separate task, so that a cancelled wait does not end the generator."""

    def __init__(self, responses: AsyncGenerator[Any], check: Callable[[], None]) -> None:
        self._responses = responses
        self._check = check
        self._next: asyncio.Future[Any] | None = None

    async def next(self) -> Any:
        """Returns the next response. Raises StopAsyncIteration after `aclose`."""
        self._check()
        if self._next is None:
            self._next = asyncio.ensure_future(anext(self._responses))
            self._next.add_done_callback(lambda done: done.cancelled() or done.exception())
        waited = self._next
        await asyncio.wait([waited])
        if waited.cancelled():
            raise StopAsyncIteration
        if self._next is waited:
            self._next = None
        return waited.result()

    async def aclose(self) -> None:
        """Closes the watch and wakes any task that is waiting on it."""
        waited = self._next
        self._next = None
        if waited is not None:
            waited.cancel()
            await asyncio.wait([waited])
        with suppress(RuntimeError):  # another task is closing it
            await self._responses.aclose()

    def __del__(self) -> None:
        if self._next is not None:
            with suppress(RuntimeError):  # its loop is closed
                self._next.get_loop().call_soon_threadsafe(self._next.cancel)


def _hash_of(change: pb.FleetChange) -> str:
    return hashlib.blake2s(f"{change.revision} {change.device}".encode(), digest_size=8).hexdigest()


def nodes_part(since: str) -> str:
    """Returns the node's resume point within a `FleetWatch.point`, without the client's suffix."""
    return since.partition(".")[0]


class FleetWatch:
    """An async iterator over `FleetChange` items, returned by `Devices.watch_fleet`.

    Use it in `async with`, which waits until the watch has started, or raises `DeadlineError` after the
    client's timeout.
    """

    def __init__(self, responses: Responses, since: str, timeout_s: float) -> None:
        self._responses = responses
        self._timeout_s = timeout_s
        self._changes: deque[pb.FleetChange] = deque()
        self._has_started = False
        # A node's point advances only by whole responses, so `point` appends a hash of each change that was
        # returned after it.
        self._point, *hashes = since.split(".")
        self._returned = set(hashes)
        self._next_point = self._point  # the latest point
        self._in_next_point = set[str]()  # the hashes of the changes that it adds

    @property
    def point(self) -> str:
        """The position after the last change read. Pass it as `since` to a later watch to resume there.

        It also advances while the iterator waits, so store it now and then even if nothing changes.
        """
        return ".".join([self._point, *sorted(self._returned)])

    async def _receive(self) -> None:
        response = await self._responses.next()
        for change in response.changes:
            change_hash = _hash_of(change)
            self._in_next_point.add(change_hash)
            if change_hash not in self._returned:
                self._changes.append(change)
        self._next_point = response.point
        self._has_started = True
        self._advance()

    def _advance(self) -> None:
        if not self._changes and self._next_point != self._point:
            self._point = self._next_point
            self._returned = self._returned - self._in_next_point
            self._in_next_point = set()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> FleetChange:
        while not self._changes:
            await self._receive()
        change = self._changes.popleft()
        self._returned.add(_hash_of(change))
        self._advance()
        return fleet_change_of(change)

    async def aclose(self) -> None:
        """Closes the watch and wakes any task that is waiting on it."""
        self._changes.clear()
        await self._responses.aclose()

    async def __aenter__(self) -> Self:
        try:
            if not self._has_started:
                async with asyncio.timeout(self._timeout_s):
                    await self._receive()
        except TimeoutError:
            raise not_started(self._timeout_s) from None
        finally:
            if not self._has_started:
                await self.aclose()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()
