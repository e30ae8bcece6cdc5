"""The responses of a watch, as its iterator takes them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from typing import Any


class Responses:
    """A cancelled wait loses nothing, while it would end the generator itself."""

    def __init__(self, responses: AsyncGenerator[Any], check: Callable[[], None]) -> None:
        self._responses, self._check = responses, check
        self._next: asyncio.Future[Any] | None = None

    async def next(self) -> Any:
        """Raises StopAsyncIteration after `aclose`."""
        self._check()
        if self._next is None:
            self._next = asyncio.ensure_future(anext(self._responses))
            self._next.add_done_callback(lambda done: done.cancelled() or done.exception())
        await asyncio.wait([waited := self._next])
        if waited.cancelled():
            raise StopAsyncIteration
        if self._next is waited:
            self._next = None
        return waited.result()

    async def aclose(self) -> None:
        """Ends the watch, also for a task that waits for it."""
        waited, self._next = self._next, None
        if waited is not None:
            waited.cancel()
            await asyncio.wait([waited])
        with suppress(RuntimeError):  # another task is closing it
            await self._responses.aclose()

    def __del__(self) -> None:
        if self._next is not None:
            with suppress(RuntimeError):  # its loop is closed
                self._next.get_loop().call_soon_threadsafe(self._next.cancel)
