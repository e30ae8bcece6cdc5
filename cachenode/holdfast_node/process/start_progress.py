"""Reports a starting node's progress in loading its data, in log messages and health probes."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

log = logging.getLogger(__name__)

REPORT_EVERY_S: Final = 2.0
_LOADING: Final = "the node is starting: it loads its data"


class StartProgress:
    """The progress of loading the node's data. `text` says why the node is not ready yet."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self.text = _LOADING
        self._monotonic = monotonic
        self._reported_at = monotonic()

    def report(self, part: str, done: int, total: int) -> None:
        """Reports the progress in reading "snapshots" or "log", unless the last report is recent."""
        if (now := self._monotonic()) >= self._reported_at + REPORT_EVERY_S:
            percent = 100 * done // max(total, done, 1)
            self._reported_at, self.text = now, f"{_LOADING}, and has read {percent} % of its {part}"
            log.info("node.loading part=%s percent=%d", part, percent)
