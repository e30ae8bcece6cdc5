"""The files of events and samples, and the thread that writes them.

    events    a checksum, a line of JSON about the node's runs, and a ListEventsResponse
    samples   the same with a ListSamplesResponse
    running   empty; it exists from the start of a process to its orderly end. Its time is set each second.

Nothing depends on them, and earlier releases ignore them. A write that fails is repeated with the next one,
and one that hangs holds only this thread. Removing a file needs no space, so a stop on a full disk is not
taken for a crash.
"""

from __future__ import annotations

import contextlib
import json
import logging
import threading
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from google.protobuf.message import DecodeError, Message

log = logging.getLogger(__name__)

EVENTS, SAMPLES, RUNNING = "events", "samples", "running"
FILE_BYTES_MAX: Final = 8 << 20
CLOSE_S: Final = 2.0


class DamagedError(Exception):
    """A file cannot be used."""


def packed(head: dict[str, Any], body: Message) -> bytes:
    """The content of a file."""
    data = json.dumps(head).encode() + b"\n" + body.SerializeToString()
    return b"%08x " % zlib.crc32(data) + data


def read(file: Path, body: Message) -> dict[str, Any] | None:
    """Fills the body, and returns the head. None: there is no such file. Raises DamagedError."""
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
    except (OSError, ValueError, TypeError, DecodeError) as problem:
        body.Clear()
        raise DamagedError(getattr(problem, "strerror", None) or str(problem)) from None


def running_ms(folder: Path) -> int | None:
    """The time of the file RUNNING. None: there is none."""
    try:
        return (folder / RUNNING).lstat().st_mtime_ns // 1_000_000
    except OSError:
        return None


class Writer:
    """Keeps only the latest content of each file waiting, so a disk that hangs costs no memory."""

    def __init__(self, store: Callable[[str, bytes | None], None], date: Callable[[str, int], None]) -> None:
        """store: replaces a file, or removes it for None. date: sets its time. Both raise OSError."""
        self._store, self._date = store, date
        self._running_ms = 0  # waits to be set
        self._was_written = threading.Event()
        self._waiting: dict[str, bytes | None] = {}
        self._changed = threading.Condition()
        self._is_closing = False
        self._thread = threading.Thread(target=self._run, name="holdfast-events", daemon=True)

    def write(self, name: str, data: bytes | None) -> None:
        """Does not block. Files are written in the order of these calls."""
        with self._changed:
            self._waiting[name] = data
            self._changed.notify()

    def date(self, running_ms: int) -> None:
        """Sets the time of RUNNING. Does not block."""
        with self._changed:
            self._running_ms = running_ms
            self._changed.notify()

    def start(self) -> None:
        """Begins to write."""
        self._thread.start()

    def wait_for_first(self) -> None:
        """Waits at most CLOSE_S for the writes from before `start`."""
        self._was_written.wait(CLOSE_S)

    def close(self) -> None:
        """Waits at most CLOSE_S for the last writes."""
        with self._changed:
            self._is_closing = True
            self._changed.notify()
        self._thread.join(CLOSE_S)

    def _run(self) -> None:
        failed: dict[str, bytes | None] = {}
        is_last = False
        while not is_last:
            with self._changed:
                self._changed.wait_for(lambda: self._waiting or self._running_ms or self._is_closing)
                new, self._waiting, is_last = self._waiting, {}, self._is_closing
                running_ms, self._running_ms = self._running_ms, 0
            if new or is_last:
                failed = self._failures_of(failed | new, is_logged=bool(failed))
            if running_ms:
                with contextlib.suppress(OSError):
                    self._date(RUNNING, running_ms)
            self._was_written.set()

    def _failures_of(self, due: dict[str, bytes | None], *, is_logged: bool) -> dict[str, bytes | None]:
        failed: dict[str, bytes | None] = {}
        for name, data in due.items():
            try:
                self._store(name, data)
            except OSError as problem:
                if not (is_logged or failed):
                    log.warning("events.not_kept: they stay in memory until it can be written: %s", problem)
                failed[name] = data
        return failed
