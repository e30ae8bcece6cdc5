"""The one place where benchmarks may sleep in a thread."""

from __future__ import annotations

import time


def wait(seconds: float) -> None:
    time.sleep(seconds)
