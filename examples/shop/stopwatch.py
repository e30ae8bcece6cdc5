"""Measures how long a request waits for its cache. A real service does not need this."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

_report: ContextVar[dict[str, Any]] = ContextVar("report")


@contextmanager
def cache_time() -> Iterator[dict[str, Any]]:
    """Times a cache call in the block, and yields the measurements to include in the response."""
    report = {"worker": os.getpid(), "loaded": False, "cache_s": 0.0}
    _report.set(report)
    began = time.monotonic()
    try:
        yield report
    finally:
        report["cache_s"] += time.monotonic() - began


@contextmanager
def database_time() -> Iterator[None]:
    """Marks the block as a database load, and excludes its duration from the cache time."""
    report, began = _report.get(), time.monotonic()
    yield
    report["loaded"] = True
    report["cache_s"] -= time.monotonic() - began
