"""A thread that runs blocking jobs in order, and the interface by which tests replace it.

An executor's handover takes longer: a sync of the WAL takes 0.18 ms with an executor, 0.14 ms with this
thread and 0.07 ms inline. Also, a job that hangs here does not keep the
process from ending.
"""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable
from typing import Protocol


class JobThread(Protocol):
    """Runs jobs one at a time, in the order of their submission."""

    def submit(self, job: Callable[[], object]) -> None:
        """Queues a job without blocking. The job must not raise."""
        ...

    def close(self, timeout_s: float | None) -> bool:
        """Ends the thread after its remaining jobs. Returns False if none finishes for `timeout_s`."""
        ...


NewThread = Callable[[str], JobThread]
"""Starts a thread with the given name."""


class SystemThread:
    """A `JobThread` on a thread of the operating system."""

    def __init__(self, name: str) -> None:
        self._jobs: queue.SimpleQueue[Callable[[], object] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def submit(self, job: Callable[[], object]) -> None:
        self._jobs.put(job)

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            job()

    def close(self, timeout_s: float | None) -> bool:
        self._jobs.put(None)
        left = None
        while self._thread.is_alive() and left != self._jobs.qsize():
            left = self._jobs.qsize()
            self._thread.join(timeout_s)
        return not self._thread.is_alive()
