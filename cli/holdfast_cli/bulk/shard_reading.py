"""Reads the devices of several shards at once, and yields them as lines in the order of one listing.

The shards that are read ahead wait in temporary files, so memory does not grow with them.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from tempfile import SpooledTemporaryFile
from typing import Any, Final

from holdfast._admin.clients import call_devices
from holdfast._admin.devices import Listing, listable_ranges
from holdfast.client import Client
from holdfast.errors import HoldfastError
from holdfast.keys import KeyRange
from holdfast.v1.devices_pb2 import DeviceSelection

from holdfast_cli.commands import CommandError, note

SHARDS_AT_ONCE: Final = 4
MEMORY_BYTES: Final = 4 << 20
"""How much of a shard waits in memory before it goes to a file."""
STALL_S: Final = 0.5

Render = Callable[[Any], list[str]]
"""Turns a page of documents into one line each, without line ends."""


class _Backlog:
    """The pages of one shard that have been read but not yet taken."""

    def __init__(self) -> None:
        self.file = SpooledTemporaryFile(MEMORY_BYTES)  # noqa: SIM115 - `lines` closes it
        self._sizes: asyncio.Queue[int] = asyncio.Queue()
        self._start = self._end = 0

    def add(self, lines: list[str]) -> None:
        try:
            self.file.seek(self._end)
            size = self.file.write("\n".join(lines).encode())
            self.file.flush()
        except OSError as error:
            why = f"cannot keep the devices of a shard in a temporary file: {error.strerror or error}"
            raise CommandError(f"{why}. Set TMPDIR to a folder with room") from None
        self._end += size
        self._sizes.put_nowait(size)

    def finish(self) -> None:
        self._sizes.put_nowait(0)

    async def take(self) -> list[str]:
        """Returns the lines of the next page, or none after the last."""
        size = await self._sizes.get()
        self.file.seek(self._start)
        data, self._start = self.file.read(size), self._start + size
        if self._start == self._end:
            self._start = self._end = 0
        return data.decode().split("\n") if size else []


class ShardReader:
    """One listing of a selection. It raises HoldfastError, and CommandError if a temporary file fails."""

    def __init__(self, client: Client, chosen: DeviceSelection, render: Render, **options: bool) -> None:
        """`options` are those of `Listing`."""
        self._client, self._prefix, self._render = client, chosen.prefix, render
        self._listing = Listing(self._ask, chosen, **options)
        self._stalls = 0

    async def lines(self) -> AsyncGenerator[list[str]]:
        """Yields the lines of each page. The caller may block for any time, as a pager's input does."""
        waiting = deque(await listable_ranges(self._client, self._prefix))
        running: deque[tuple[asyncio.Task[None], _Backlog]] = deque()
        try:
            while waiting or running:
                while waiting and len(running) < SHARDS_AT_ONCE:
                    backlog = _Backlog()
                    running.append((asyncio.create_task(self._read(waiting.popleft(), backlog)), backlog))
                task, backlog = running[0]
                while lines := await backlog.take():
                    began = time.monotonic()
                    yield lines
                    self._stalls += time.monotonic() - began > STALL_S
                await task
                running.popleft()[1].file.close()
        finally:
            for task, backlog in running:
                task.cancel()
                with suppress(OSError):  # a full disk is being reported already
                    backlog.file.close()
            await asyncio.gather(*(task for task, _ in running), return_exceptions=True)
        self._listing.finish(lambda doubt: note(str(doubt)))

    async def _read(self, places: KeyRange, backlog: _Backlog) -> None:
        try:
            async for page in self._listing.pages(places):
                if lines := self._render(page):
                    backlog.add(lines)
        finally:
            backlog.finish()

    async def _ask(self, request: Any) -> Any:
        """Asks again if the caller of `lines` has blocked meanwhile, because that uses up the timeout."""
        while True:
            stalls = self._stalls
            try:
                return await call_devices(self._client, request)
            except HoldfastError:
                if stalls == self._stalls:
                    raise
