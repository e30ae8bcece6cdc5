"""The files of events and samples, and the thread that writes them.

    events    a checksum, a line of JSON about the node's runs, and a ListEventsResponse
    samples   the same with a ListSamplesResponse
    running   empty; it exists from the start of a process to its orderly end. Its time is set each second.

Nothing depends on them. A write that fails is retried with the next one,
and one that hangs holds only this thread. Removing a file needs no space, so a stop on a full disk is not
taken for a crash.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import threading
import zlib
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Any, Final

from google.protobuf.message import DecodeError, Message
from holdfast_raft.platform.job_thread import JobThread

log = logging.getLogger(__name__)

EVENTS, SAMPLES, RUNNING = "events", "samples", "running"
FILE_BYTES_MAX: Final = 8 << 20
CLOSE_S: Final = 2.0


class DamagedError(Exception):
    """Raised when a stored file of events or samples is unreadable or corrupt."""


def packed(head: dict[str, Any], body: Message) -> bytes:
    """Encodes a file's content as a checksum, a JSON header and the body."""
    data = json.dumps(head).encode() + b"\n" + body.SerializeToString()
    return b"%08x " % zlib.crc32(data) + data


def read(file: Path, body: Message) -> dict[str, Any] | None:
    """Reads a file into `body` and returns its header, or None if the file does not exist.

    Raises DamagedError if the file cannot be used.
    """
    try:
        with file.open("rb") as opened:
            checksum, _, data = opened.read(FILE_BYTES_MAX).partition(b" ")
        if checksum != b"%08x" % zlib.crc32(data):
            raise DamagedError("its checksum is wrong")
        head, _, rest = data.partition(b"\n")
        body.ParseFromString(rest)
        return dict(json.loads(head))
    except FileNotFoundError:
        return None
    except (OSError, ValueError, TypeError, DecodeError) as error:
        body.Clear()
        raise DamagedError(getattr(error, "strerror", None) or str(error)) from None


def running_ms(folder: Path) -> int | None:
    """Returns the modification time of the `RUNNING` file, or None if it does not exist."""
    try:
        return (folder / RUNNING).lstat().st_mtime_ns // 1_000_000
    except OSError:
        return None


class Writer:
    """Writes files on a thread. Only each file's latest content is queued, so a hung disk costs no memory."""

    def __init__(
        self, store: Callable[[str, bytes | None], None], date: Callable[[str, int], None], thread: JobThread
    ) -> None:
        """Creates the writer.

        `store` replaces a file, or removes it if the data is None, and `date` sets a file's modification
        time. Both may raise OSError.
        """
        self._store = store
        self._date = date
        self._thread = thread
        self._lock = threading.Lock()
        self._waiting: dict[str, bytes | None] = {}
        self._running_ms = 0  # the pending modification time of RUNNING
        self._is_flush_due = False
        self._failed: dict[str, bytes | None] = {}  # only the thread uses it

    def write(self, name: str, data: bytes | None) -> None:
        """Queues a write, or a removal if `data` is None. Files are written in the order of these calls."""
        with self._lock:
            self._waiting[name] = data
            self._flush_soon()

    def date(self, running_ms: int) -> None:
        """Queues an update of the `RUNNING` file's modification time, without blocking."""
        with self._lock:
            self._running_ms = running_ms
            self._flush_soon()

    async def wait_for_writes(self) -> None:
        """Waits at most `CLOSE_S` seconds for the queued file writes to finish."""
        written: Future[None] = Future()
        self._thread.submit(partial(written.set_result, None))
        await asyncio.wait([asyncio.wrap_future(written)], timeout=CLOSE_S)

    def close(self) -> None:
        """Waits for the last writes, unless one takes longer than CLOSE_S."""
        self._thread.submit(partial(self._flush, is_last=True))
        self._thread.close(CLOSE_S)

    def _flush_soon(self) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            self._thread.submit(self._flush)

    def _flush(self, *, is_last: bool = False) -> None:
        with self._lock:
            new, self._waiting = self._waiting, {}
            running_ms, self._running_ms = self._running_ms, 0
            self._is_flush_due = False
        if new or is_last:
            self._failed = self._failures_of(self._failed | new, is_logged=bool(self._failed))
        if running_ms:
            with contextlib.suppress(OSError):
                self._date(RUNNING, running_ms)

    def _failures_of(self, due: dict[str, bytes | None], *, is_logged: bool) -> dict[str, bytes | None]:
        failed: dict[str, bytes | None] = {}
        for name, data in due.items():
            try:
                self._store(name, data)
            except OSError as error:
                if not (is_logged or failed):
                    log.warning("events.not_kept: they stay in memory until it can be written: %s", error)
                failed[name] = data
        return failed
