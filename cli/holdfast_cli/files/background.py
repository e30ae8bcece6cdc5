"""Reads rows in a thread, so that a slow pipe blocks neither the connection to the cluster nor Ctrl-C."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from typing import Final

from holdfast_cli.files.opening import OpenFile
from holdfast_cli.files.rows import BadRow, Row

BATCH_ROWS: Final = 1024
BATCH_BYTES: Final = 4 << 20
_AHEAD: Final = 2  # batches that may be read ahead of the consumer
_POLL_S: Final = 0.2

Batch = list[Row | BadRow]


class _AbandonedError(Exception):
    """Raised in the reader thread when nobody consumes the rows any more."""


async def batches(file: OpenFile) -> AsyncGenerator[Batch]:
    """Yields the file's rows in batches.

    A batch ends where the next read might block, so rows never wait for later ones. A read error is raised
    after the rows that precede it. Closing the generator stops the reading, because in `holdfast shell` any
    further input belongs to the prompt.
    """
    loop = asyncio.get_running_loop()
    ready: asyncio.Queue[Batch | BaseException | None] = asyncio.Queue()
    slots = threading.Semaphore(_AHEAD)
    closed = threading.Event()

    def put(item: Batch | BaseException | None) -> None:
        with suppress(RuntimeError):  # the loop was closed by Ctrl-C
            loop.call_soon_threadsafe(ready.put_nowait, item)

    # The thread is a daemon because it may be blocked in a read when the command ends.
    threading.Thread(
        target=_read, args=(file, put, slots, closed), name="holdfast load: reader", daemon=True
    ).start()
    try:
        while (item := await ready.get()) is not None:
            if isinstance(item, BaseException):
                raise item
            yield item
            slots.release()
    finally:
        closed.set()
        slots.release()


def _read(
    file: OpenFile,
    put: Callable[[Batch | BaseException | None], None],
    slots: threading.Semaphore,
    closed: threading.Event,
) -> None:
    batch: Batch = []
    size = 0

    def flush() -> None:
        nonlocal batch, size
        if batch:
            if not closed.is_set():
                slots.acquire()
            put(batch)
            batch, size = [], 0

    def wait_for_input() -> None:
        flush()
        while not closed.is_set() and not file.lines.has_more(_POLL_S):
            pass
        if closed.is_set():
            raise _AbandonedError

    file.lines.call_before_read(wait_for_input)
    try:
        for row in file.rows:
            batch.append(row)
            size += len(row[2])
            if len(batch) == BATCH_ROWS or size > BATCH_BYTES:
                flush()
        flush()
        put(None)
    except Exception as error:  # noqa: BLE001 raised again where the rows are taken
        flush()
        put(error)
