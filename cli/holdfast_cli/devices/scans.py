"""Tells the user when a query had to read many devices, and what would help."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager

from holdfast._shared.text import printable

from holdfast_cli.commands import note


class _Notes(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        note(printable(record.getMessage()))


@contextmanager
def noting_scans() -> Iterator[None]:
    """Prints as notes what the SDK logs about scans in the block."""
    log = logging.getLogger("holdfast.devices.scans")
    handler = _Notes()
    level = log.level
    log.setLevel(logging.INFO)
    log.addHandler(handler)
    try:
        yield
    finally:
        log.removeHandler(handler)
        log.setLevel(level)
