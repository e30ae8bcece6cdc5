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
import gc
import hashlib
import json
import math
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from holdfast._admin.clients import connected_cluster, is_fake
from holdfast.client import Client

from holdfast_cli.commands import CommandError, Options
from holdfast_cli.files.expiry import now_ms
from holdfast_cli.state_files import SAVE_INTERVAL_S, read_state, write_state

PAGES_MAX: Final = 4
PAGE_S, PAGE_ITEMS_MIN = 2.0, 128
"""How long a page should take at the rate so far, and its size until that is known."""
PAGE_BYTES: Final = 2 << 20
"""The size at which a source should end a page."""
CALL_TIMEOUT_S: Final = 30.0
"""The default timeout of a write, long enough to outlast an election or a frozen node."""
TICK_S: Final = 0.2
GC_OBJECTS: Final = 50_000
"""The allocations between two collections. With the default, each would scan the pages in flight in vain."""


class Page(NamedTuple):
    """Items that are written together.

    Attributes:
        position: The place in the source after them, as JSON, or None if it cannot resume there.
        keys: Their keys, if another page may have the same ones.
        left: About how many items follow in the source, or None if that is unknown.
    """

    items: list[Any]
    position: Any
    keys: frozenset[bytes] = frozenset()
    left: int | None = None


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


def digest_of(file: Path) -> str:
    """Identifies a file by its content. A position in it is valid only while that stays."""
    try:
        with file.open("rb") as source:
            return hashlib.file_digest(source, "sha256").hexdigest()
    except OSError as error:
        raise CommandError(f"cannot read {file}: {error.strerror or error}") from None


async def all_of(writes: Iterable[Awaitable[object]]) -> None:
    """Waits for the writes of a page's items, and then raises the first error."""
    for outcome in await asyncio.gather(*writes, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome


class Pipeline:
    """One run of a bulk command.

    Attributes:
        position: Where the source must resume, or None to begin at its start.
        has_resumed: Whether an earlier run has left a position.
        began_ms: When the first run began, in ms since 1970. It is 1 if its state file does not say.
        seconds_left: How long the rest will take at the rate so far, or None if that is unknown.
    """

    def __init__(self, state: Path | None = None, job: str = "", *, rate: float = math.inf) -> None:
        """Reads the state file. `job` identifies source and target, so that another job's file is refused."""
        self._state, self._job, self._rate = state, hashlib.sha256(job.encode()).hexdigest(), rate
        self._running: deque[tuple[asyncio.Future[bool], Page]] = deque()
        self._failure: BaseException | None = None
        self._is_complete = True
        self.position: Any = None
        self.began_ms = now_ms()
        self.seconds_left: float | None = None
        self._began, self._written, self._items_a_second = 0.0, 0, 0.0
        self._cluster, self._due = "", 0.0
        if saved := read_state(state) if state is not None else None:
            try:
                content = json.loads(saved)
                self.position, self._cluster = content[self._job], content.get("cluster", "")
                self.began_ms = int(content.get("began_ms", 1))
            except ValueError, LookupError, TypeError:
                message = f"{state} belongs to another source or target, or the file has changed: remove it"
                raise CommandError(message) from None
        self.has_resumed = self.position is not None

    def page_size(self, most: int) -> int:
        """Returns how many items the next page should have, so that the position keeps moving."""
        return min(most, max(PAGE_ITEMS_MIN, int(self._items_a_second * PAGE_S / PAGES_MAX)))

    async def bind(self, client: Client) -> None:
        """Ties the position to the client's cluster. Raises CommandError if it was saved for another."""
        if self._state is None or is_fake(client):
            return
        known = await connected_cluster(client)
        cluster = f"{known.id}/{known.incarnation}"
        if self._cluster not in ("", cluster):
            raise CommandError(
                f"{self._state} belongs to another cluster, or to this one before a recovery: remove it"
            )
        self._cluster = cluster

    async def run(self, pages: AsyncIterator[Page], write: WritePage, show: Callable[[], None]) -> None:
        """Writes all pages, and calls `show` a few times a second. Raises the first error of either side.

        The state file is removed if nothing remains to be written.
        """
        ticking, usual = asyncio.create_task(self._tick(show)), gc.get_threshold()
        gc.set_threshold(GC_OBJECTS)
        try:
            try:
                await self._start_all(pages, write)
            except Exception as unreadable:  # noqa: BLE001 - raised below, after the earlier pages are written
                await self._wait_until(lambda: not self._running)
                self._failure = self._failure or unreadable
            await self._wait_until(lambda: not self._running)
            if self._failure is not None:
                raise self._failure
            if self._is_complete:
                self.finish()
        finally:
            gc.set_threshold(*usual)
            ticking.cancel()
            self._retire()
            for task, _ in self._running:
                task.cancel()
            self.save()

    def finish(self) -> None:
        """Removes the state file, because nothing remains to be written."""
        if self._state is not None:
            self.position = None
            self._state.unlink(missing_ok=True)

    async def pace(self, count: int) -> None:
        """Waits as long as the rate demands after so many items."""
        now = asyncio.get_running_loop().time()
        self._due = max(now, self._due + count / self._rate)
        await asyncio.sleep(self._due - now)

    async def _start_all(self, pages: AsyncIterator[Page], write: WritePage) -> None:
        now = asyncio.get_running_loop().time
        self._due = now()
        async for page in pages:
            await self._wait_until(lambda: all(page.keys.isdisjoint(it.keys) for _, it in self._running))  # noqa: B023 - awaited here
            if self._has_failed():
                return
            if not (self._written or self._running):  # the source may have taken long to begin
                self._began = now()
            self._running.append((asyncio.ensure_future(write(page.items)), page))
            await self.pace(len(page.items))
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
            failure = task.exception()
            self._failure = self._failure or failure
            self._is_complete = self._is_complete and not failure and task.result()
            if self._is_complete:
                self.position = page.position
            self._written += len(page.items)
            took_s = asyncio.get_running_loop().time() - self._began
            self._items_a_second = self._written / max(took_s, TICK_S)
            if page.left is not None and self._written:
                self.seconds_left = page.left / self._items_a_second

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
            content = {self._job: self.position, "cluster": self._cluster, "began_ms": self.began_ms}
            write_state(self._state, json.dumps(content).encode())
