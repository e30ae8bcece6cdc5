"""Writes the pages of a source, several at once, and saves a position from which to resume.

The client sends each page to all its shards at once.

Invariants:
- At most PAGES_MAX pages are in flight. The source bounds the size of a page.
- Pages that have a key in common are written in their order.
- The position never passes a page that has an item without an outcome, or one that must be written again.
- After a failure no page starts. Those in flight finish, so that their outcomes are counted.
- The rate limit waits before a page is read, so that keys from another cluster are as fresh as possible.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import math
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from holdfast.client import Client

from holdfast_cli.commands import CommandError, Options
from holdfast_cli.data.state_files import SAVE_INTERVAL_S, read_state, write_state

PAGES_MAX: Final = 4
CALL_TIMEOUT_S: Final = 30.0
"""The default timeout of a write, long enough to outlast an election or a frozen node."""
TICK_S: Final = 0.2


class Page(NamedTuple):
    """Items that are written together.

    Attributes:
        position: The place in the source after them, as JSON, or None if it cannot resume there.
        keys: Their keys, if another page may have the same ones.
    """

    items: list[Any]
    position: Any
    keys: frozenset[bytes] = frozenset()


WritePage = Callable[[list[Any]], Awaitable[bool]]
"""Writes items, and returns False if a later run must write some of them again."""


@contextmanager
def patient(client: Client, options: Options) -> Iterator[None]:
    """Lets a client's calls ride out a failover, unless the user has chosen a timeout."""
    usual_s = client.timeout_s
    client.timeout_s = max(usual_s, 0 if "timeout_s" in options.given else CALL_TIMEOUT_S)
    try:
        yield
    finally:
        client.timeout_s = usual_s


def version_of(file: Path) -> tuple[object, ...]:
    """Returns a file's path, size and modification time. A position in it is valid only while they stay."""
    return str(file.resolve()), file.stat().st_size, file.stat().st_mtime_ns


async def all_of(writes: Iterable[Awaitable[object]]) -> bool:
    """Waits for the writes of a page's items, and then raises the first error. Otherwise returns True."""
    for outcome in await asyncio.gather(*writes, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
    return True


class Pipeline:
    """One run of a bulk command.

    Attributes:
        position: Where the source must resume, or None to begin at its start.
        has_resumed: Whether an earlier run has left a position.
    """

    def __init__(self, state: Path | None = None, job: str = "", *, rate: float = math.inf) -> None:
        """Reads the state file. `job` identifies source and target, so that another job's file is refused."""
        self._state, self._job, self._rate = state, hashlib.sha256(job.encode()).hexdigest(), rate
        self._running: deque[tuple[asyncio.Future[bool], Page]] = deque()
        self._failure: BaseException | None = None
        self._is_complete = True
        self.position: Any = None
        if saved := read_state(state) if state is not None else None:
            try:
                self.position = json.loads(saved)[self._job]
            except (ValueError, LookupError, TypeError):
                message = f"{state} belongs to another source or target, or the file has changed: remove it"
                raise CommandError(message) from None
        self.has_resumed = self.position is not None

    async def run(self, pages: AsyncIterator[Page], write: WritePage, show: Callable[[], None]) -> None:
        """Writes all pages, and calls `show` a few times a second. Raises the first error of either side.

        The state file is removed if nothing remains to be written.
        """
        ticking = asyncio.create_task(self._tick(show))
        try:
            try:
                await self._start_all(pages, write)
            except Exception as unreadable:  # noqa: BLE001 - raised below, after the earlier pages are written
                await self._wait_until(lambda: not self._running)
                self._failure = self._failure or unreadable
            await self._wait_until(lambda: not self._running)
            if self._failure is not None:
                raise self._failure
            if self._is_complete and self._state is not None:
                self.position = None
                self._state.unlink(missing_ok=True)
        finally:
            ticking.cancel()
            self._retire()
            for task, _ in self._running:
                task.cancel()
            self.save()

    async def _start_all(self, pages: AsyncIterator[Page], write: WritePage) -> None:
        now = asyncio.get_running_loop().time
        due = now()
        async for page in pages:
            await self._wait_until(lambda: all(page.keys.isdisjoint(it.keys) for _, it in self._running))  # noqa: B023 - awaited here
            if self._has_failed():
                return
            self._running.append((asyncio.ensure_future(write(page.items)), page))
            due = max(now(), due + len(page.items) / self._rate)
            await asyncio.sleep(due - now())
            await self._wait_until(lambda: len(self._running) < PAGES_MAX)
            if self._has_failed():
                return

    def _has_failed(self) -> bool:
        return self._failure is not None or any(task.done() and task.exception() for task, _ in self._running)

    async def _wait_until(self, holds: Callable[[], bool]) -> None:
        self._retire()
        while not holds():
            await asyncio.wait([self._running[0][0]])
            self._retire()

    def _retire(self) -> None:
        """Moves the position past the oldest pages, as far as they have ended."""
        while self._running and (task := self._running[0][0]).done() and not task.cancelled():
            _, page = self._running.popleft()
            self._failure = self._failure or task.exception()
            self._is_complete = self._is_complete and not task.exception() and task.result()
            if self._is_complete:
                self.position = page.position

    async def _tick(self, show: Callable[[], None]) -> None:
        """It runs even while no page arrives, as when few Redis keys match a pattern."""
        while True:
            for _ in range(round(SAVE_INTERVAL_S / TICK_S)):
                await asyncio.sleep(TICK_S)
                show()
            self._retire()
            try:
                self.save()
            except CommandError as failure:
                self._failure = self._failure or failure

    def save(self) -> None:
        if self._state is not None and self.position is not None:
            write_state(self._state, json.dumps({self._job: self.position}).encode())
