"""Waiting: for the end of a measurement, or until the machine is idle."""

from __future__ import annotations

import time


def wait(seconds: float) -> None:
    """Blocks for some seconds."""
    time.sleep(seconds)
