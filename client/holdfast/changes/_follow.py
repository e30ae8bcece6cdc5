"""The loop of a consumer, which reads the changes of a namespace in several ranges in parallel.

A round is one pass through a range. Invariants:

- The ranges are disjoint and cover all places. Each has one task, which handles one page at a time, so the
  changes to a key are handled in order.
- A page is confirmed only after it was handled, and before its range is read again.
- The lease of a page is renewed from its arrival until it is confirmed.
- During a copy, a round may hand parts of its range to additional tasks, and then waits for them to finish.
- Ranges follow the shard map only to share the work. Nodes serve any range, so an outdated map does no harm.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from itertools import count, pairwise
from typing import Final

from holdfast._shared import retry
from holdfast._shared.consumers import READER
from holdfast.changes._reader import Reader
from holdfast.changes._results import ChangePage, Refusals, Round
from holdfast.errors import HoldfastError
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE

log = logging.getLogger("holdfast.changes")


PAUSE_MS_MAX: Final = 1000.0
PAGES_BYTES: Final = 8 << 20
COPY_TASKS_MAX: Final = 8
"""The maximum number of tasks in a copy. It is enough to hide a long round trip; more only costs memory."""
Handled = tuple[ChangePage, Refusals | None]
"""A page that is yet to be confirmed."""
_Halves = list[asyncio.Task[int]]


@dataclass
class Follower:
    """One run of `follow`, which fetches, handles and confirms changes in several key ranges at once.

    Attributes:
        take: Fetches a page, given a range, a page to confirm first, and whether it may wait for changes.
        cuts: Returns the shard boundaries inside a range.
        check: Raises if the client is closed.
    """

    take: Callable[[KeyRange, Handled | None, bool], Awaitable[ChangePage]]
    confirm: Callable[[ChangePage, Refusals | None], Awaitable[int]]
    cuts: Callable[[KeyRange], list[bytes]]
    check: Callable[[], None]
    handle: Callable[[ChangePage], Awaitable[Refusals | None]]
    on_round: Callable[[Round], Awaitable[object]] | None
    parallel: int
    once: bool
    empty: bool = False
    reader: Reader | None = None

    def __post_init__(self) -> None:
        self._complete_ms = {EVERYWHERE: 0}
        self._tasks = asyncio.TaskGroup()
        self._further_tasks = 0
        self.has_cut_off_handler = False
        self._renewing = asyncio.TaskGroup()
        self._renewals: dict[bytes, asyncio.Task[None]] = {}  # by receipt

    async def run(self) -> int:
        """Handles the changes of all key ranges, and returns the time up to which all are handled.

        Raises the first error from any range.
        """
        try:
            async with self._renewing:
                if self.reader:
                    self._renewals[b""] = self._renewing.create_task(self.reader.keep())
                async with self._tasks:
                    self._tasks.create_task(self._follow(EVERYWHERE))
                for renewal in self._renewals.values():
                    renewal.cancel()
        except BaseExceptionGroup as group:
            first = group.exceptions[0]
        else:
            return min(self._complete_ms.values())
        raise first.exceptions[0] if isinstance(first, BaseExceptionGroup) else first

    async def _follow(self, places: KeyRange) -> None:
        handled: Handled | None = None
        while True:
            if len(parts := self._divide(places)) > 1:
                await self._confirm(handled)
                handled, places = None, parts[0]
                for part in parts[1:]:
                    self._tasks.create_task(self._follow(part))
            handled, complete_ms = await self._round(places, handled)
            self._complete_ms[places] = complete_ms = max(complete_ms, self._complete_ms[places])
            if self.once:
                await self._confirm(handled)
            if self.on_round is not None:
                await self.on_round(Round(places, complete_ms, min(self._complete_ms.values())))
            if self.once:
                return

    @property
    def _task_count(self) -> int:
        return len(self._complete_ms) + self._further_tasks

    @property
    def page_bytes(self) -> int:
        """The byte limit for a page of changes, which shrinks as tasks are added to keep memory constant."""
        return PAGES_BYTES // self._task_count

    def _divide(self, places: KeyRange) -> list[KeyRange]:
        """Splits the range at shard boundaries, into as many parts as `parallel` allows."""
        starts = [places.start, *self.cuts(places)]
        wanted = min(len(starts), max(1, self.parallel - self._task_count + 1))
        bounds = [starts[n * len(starts) // wanted] for n in range(wanted)]
        parts = [KeyRange(start, end) for start, end in pairwise([*bounds, places.end])]
        self._complete_ms |= dict.fromkeys(parts, self._complete_ms.pop(places))
        return parts

    async def _round(self, places: KeyRange, handled: Handled | None) -> tuple[Handled | None, int]:
        """Handles all pages of queued changes in one pass through a key range.

        Returns the last page, which the next Take confirms, and the time up to which all changes are handled.
        """
        may_wait = not self.once and self._complete_ms[places] > 0
        halves: _Halves = []
        handled, complete_ms = await self._walk(places, handled, may_wait, halves)
        while halves:
            complete_ms = min(complete_ms, await halves.pop())
        return handled, complete_ms

    async def _half(self, places: KeyRange, halves: _Halves) -> int:
        handled, complete_ms = await self._walk(places, None, False, halves)
        await self._confirm(handled)
        self._further_tasks -= 1
        return complete_ms

    async def _walk(
        self, places: KeyRange, handled: Handled | None, may_wait: bool, halves: _Halves
    ) -> tuple[Handled | None, int]:
        """Fetches and handles each page of changes in a key range.

        Unlike `_round`, it does not wait for the tasks that it starts for subranges and adds to `halves`.
        """
        page = await self._take(places, handled, may_wait)
        handled, complete_ms = None, page.complete_ms
        while page.next:  # the next page travels while this one is handled
            if page.middle and self._task_count < min(self.parallel, COPY_TASKS_MAX):
                self._further_tasks += 1
                halves.append(self._tasks.create_task(self._half(KeyRange(page.middle, places.end), halves)))
                places = KeyRange(places.start, page.middle)
            coming = self._tasks.create_task(self._take(KeyRange(page.next, places.end), handled, False))
            handled = await self._handle(page)
            page = await coming
            complete_ms = min(complete_ms, page.complete_ms)
        confirming = handled and self._tasks.create_task(self._confirm(handled))
        handled = await self._handle(page)
        if confirming:
            await confirming
        return handled, complete_ms

    async def _take(self, places: KeyRange, handled: Handled | None, may_wait: bool) -> ChangePage:
        page = await self.call_with_retries(partial(self.take, places, handled, may_wait))
        self._end_renewal(handled)
        if self.reader and page.receipt:
            self._renewals[page.receipt] = self._renewing.create_task(self.reader.keep(page))
        return page

    def _end_renewal(self, handled: Handled | None) -> None:
        if self.reader and handled:
            self._renewals.pop(handled[0].receipt).cancel()

    async def _handle(self, page: ChangePage) -> Handled | None:
        if page.changes or page.is_copy:
            if self.reader:
                await self.call_with_retries(partial(self.reader.check, page))
            try:
                return page, await self.handle(page)
            except asyncio.CancelledError:
                self.has_cut_off_handler = True
                raise
        if self.empty:
            await self.handle(page)
        return None

    async def _confirm(self, handled: Handled | None) -> None:
        if handled is not None:
            await self.call_with_retries(partial(self.confirm, *handled))
            self._end_renewal(handled)

    async def call_with_retries[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Retries a call for as long as the cluster is not available. With `once` it fails instead."""
        for attempt in count(1):
            try:
                return await call()
            except HoldfastError as error:
                self.check()
                if self.once or not retry.is_transient(error.reason):
                    raise
                level = logging.WARNING if attempt == 1 else logging.INFO
                until = "the other reader ends" if error.field == READER else "the cluster answers"
                log.log(level, "changes wait until %s: %s", until, error)
            await asyncio.sleep(retry.backoff_ms(attempt, random.random(), PAUSE_MS_MAX) / 1000)
        raise AssertionError("the loop has no end")
