"""Sets up the logging of a node or worker to standard error, as text or as JSON.

A message has the form `component.event key=value`. JSON output is one object on each line with the fields
time, level, logger and message. Neither form shows secrets, or what an exception or a library may quote of
keys and values.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import re
import select
import stat
import sys
import threading
import time
from collections.abc import Callable
from typing import Final

from holdfast._redaction import redact
from holdfast._shared.logged_errors import logged_error, logged_traceback

READER_TIMEOUT_S = 0.1
EXIT_TIMEOUT_S = 2.0
OWN_LOGGERS: Final = ("holdfast", "holdfast_raft", "holdfast_node", "holdfast_worker")
# asyncio follows its own words with the arguments of a callback, or the result of a task.
_ASYNCIO_DETAILS: Final = re.compile(r"[(<\n].*", re.DOTALL)


class _RedactingFormatter(logging.Formatter):
    def __init__(self, hide: Callable[[str], str] = redact) -> None:
        super().__init__()
        self.hide = hide

    def message_of(self, record: logging.LogRecord) -> str:
        """Returns the record's message. Libraries pass any exception to their loggers, so those are cut."""
        if record.name == "asyncio":
            return _ASYNCIO_DETAILS.sub("", record.getMessage())
        is_own = record.name.partition(".")[0] in OWN_LOGGERS
        if is_own or not record.args or not isinstance(record.args, tuple):
            return record.getMessage()
        arguments = (logged_error(each) if isinstance(each, BaseException) else each for each in record.args)
        return str(record.msg) % tuple(arguments)


class JsonFormatter(_RedactingFormatter):
    """Formats a record as one JSON object."""

    def format(self, record: logging.LogRecord) -> str:
        document = {
            "time": _utc(record.created),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": self.hide(self.message_of(record)),
        }
        if record.exc_info and record.exc_info[1]:
            document["exception"] = self.hide(logged_traceback(record.exc_info[1]))
        return json.dumps(document)


class TextFormatter(_RedactingFormatter):
    """Formats a record as time, level, logger and message."""

    def format(self, record: logging.LogRecord) -> str:
        line = f"{_utc(record.created)} {record.levelname:<7} {record.name} {self.message_of(record)}"
        if record.exc_info and record.exc_info[1]:
            line += "\n" + logged_traceback(record.exc_info[1])
        return self.hide(line)


class PipeHandler(logging.Handler):
    """Writes to a pipe, socket or terminal, and drops lines while its reader is stalled.

    A blocking write would freeze the event loop. The descriptor cannot be made non-blocking, because other
    processes share it, and a queue would lose the last lines before a crash. A reader that is
    merely slow still delays the caller.
    """

    def __init__(self, descriptor: int) -> None:
        super().__init__()
        self._descriptor = descriptor
        self._dropped = 0
        self._unwritten = b""

    def emit(self, record: logging.LogRecord) -> None:
        try:
            if not self._write(timeout_s=0):
                self._dropped += 1
                return
            self._unwritten = f"{self._gap_notice()}{self.format(record)}\n".encode(errors="backslashreplace")
            self._dropped = 0
            self._write(READER_TIMEOUT_S)
        except Exception:  # noqa: BLE001 - logging must never raise
            self.handleError(record)

    def flush(self) -> None:
        """Writes any pending output, waiting longer for the reader because the process is exiting."""
        self._unwritten += self._gap_notice().encode()
        self._dropped = 0
        self._write(EXIT_TIMEOUT_S)

    def _gap_notice(self) -> str:
        if not self._dropped:
            return ""
        message = f"log.dropped lines={self._dropped}: standard error was not being read"
        return self.format(logging.LogRecord(__name__, logging.WARNING, "", 0, message, (), None)) + "\n"

    def _write(self, timeout_s: float) -> bool:
        """Writes the rest of the pending line, and returns whether all of it was written."""
        while self._unwritten and select.select([], [self._descriptor], [], timeout_s)[1]:
            written = os.write(self._descriptor, self._unwritten[: select.PIPE_BUF])
            self._unwritten = self._unwritten[written:]
        return not self._unwritten


def _stderr_handler() -> logging.Handler:
    with contextlib.suppress(AttributeError, OSError):  # it may be closed, or replaced by a test
        if os.name == "posix" and not stat.S_ISREG(os.fstat(sys.stderr.fileno()).st_mode):
            return PipeHandler(sys.stderr.fileno())
    return logging.StreamHandler(sys.stderr)


def set_up(level: str, form: str, *, process: str = "node", hide: Callable[[str], str] = redact) -> None:
    """Sends the process's log to standard error, using `hide` to redact secrets. Call it once, at startup."""
    handler = _stderr_handler()
    handler.setFormatter(JsonFormatter(hide) if form == "json" else TextFormatter(hide))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    least = logging.getLevelNamesMapping()[level.upper()]
    root.setLevel(max(least, logging.WARNING))  # below that, libraries log headers, queries and rows
    for name in OWN_LOGGERS:
        logging.getLogger(name).setLevel(least)
    sys.excepthook = lambda *exc_info: root.critical("%s.crashed", process, exc_info=exc_info)
    threading.excepthook = lambda failed: root.error("%s.thread_failed", process, exc_info=failed.exc_value)
    sys.unraisablehook = lambda failed: root.error("%s.error_ignored", process, exc_info=failed.exc_value)


def _utc(seconds: float) -> str:
    whole = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds))
    return f"{whole}.{int(seconds % 1 * 1000):03d}Z"
