"""Sets up the logging of a node or worker to standard error, as text or as JSON.

A message has the form `component.event key=value`. JSON output is one object on each line with the fields
time, level, logger and message. Neither form shows secrets.
"""

from __future__ import annotations

import json
import logging
import sys
import time
from collections.abc import Callable

from holdfast._redaction import redact


class _Hiding(logging.Formatter):
    def __init__(self, hide: Callable[[str], str] = redact) -> None:
        super().__init__()
        self.hide = hide


class JsonFormatter(_Hiding):
    """Formats a record as one JSON object."""

    def format(self, record: logging.LogRecord) -> str:
        document = {
            "time": _utc(record.created),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": self.hide(record.getMessage()),
        }
        if record.exc_info:
            document["exception"] = self.hide(self.formatException(record.exc_info))
        return json.dumps(document)


class TextFormatter(_Hiding):
    """Formats a record as time, level, logger and message."""

    def format(self, record: logging.LogRecord) -> str:
        line = f"{_utc(record.created)} {record.levelname:<7} {record.name} {record.getMessage()}"
        if record.exc_info:
            line += "\n" + self.formatException(record.exc_info)
        return self.hide(line)


def set_up(level: str, form: str, *, process: str = "node", hide: Callable[[str], str] = redact) -> None:
    """Sends the log of the process to standard error. Call it once, at start. hide: removes secrets."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(JsonFormatter(hide) if form == "json" else TextFormatter(hide))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(level.upper())
    sys.excepthook = lambda *problem: root.critical("%s.crashed", process, exc_info=problem)


def _utc(seconds: float) -> str:
    whole = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds))
    return f"{whole}.{int(seconds % 1 * 1000):03d}Z"
