"""Runs the driver on an asyncio loop, with one thread for WAL syncs and one for snapshot files.

Each thread runs its jobs in order. The WAL has its own thread because the handover to an executor takes
longer: a sync takes 0.18 ms with an executor, 0.14 ms with this thread and 0.07 ms inline
(docs/reference/benchmarks.md).
"""

from __future__ import annotations

import asyncio
import math
import queue
import threading
from collections.abc import Callable
from typing import Final

from holdfast_raft.platform.runner import Done, Job

TIMER_STEP_S: Final = 0.001
"""uvloop rounds timers to whole milliseconds, and a delay below 0.5 ms means the next pass of the loop.
Without rounding up, the loop would spin until the deadline.
"""


class _Worker:
    """A thread that runs jobs in order and reports each result to the loop."""

    def __init__(self, name: str, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._jobs: queue.SimpleQueue[tuple[Job, Done] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def submit(self, job: Job, done: Done) -> None:
        self._jobs.put((job, done))

    def _run(self) -> None:
        while (item := self._jobs.get()) is not None:
            job, done = item
            error: BaseException | None = None
            try:
                job()
            except BaseException as raised:  # noqa: BLE001 - the owner receives every exception
                error = raised
            if self._loop.is_closed():
                return
            self._loop.call_soon_threadsafe(done, error)

    def close(self, patience_s: float | None) -> bool:
        """Ends the thread after its remaining jobs. False: one of them does not end."""
        self._jobs.put(None)
        left = None
        while self._thread.is_alive() and left != self._jobs.qsize():
            left = self._jobs.qsize()
            self._thread.join(patience_s)
        return not self._thread.is_alive()


class AsyncioRunner:
    """A `Runner` on the given loop."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, soon: Callable[[Callable[[], None]], object] | None = None
    ) -> None:
        """soon: in place of the loop's `call_soon`, for an owner that orders the work of a pass."""
        self._loop, self._soon = loop, soon or loop.call_soon
        self._wal = _Worker("holdfast-wal", loop)
        self._files = _Worker("holdfast-files", loop)

    def soon(self, act: Callable[[], None]) -> None:
        self._soon(act)

    def later(self, delay: float, act: Callable[[], None]) -> Callable[[], None]:
        return self._loop.call_later(math.ceil(delay / TIMER_STEP_S) * TIMER_STEP_S, act).cancel

    def on_wal_thread(self, job: Job, done: Done) -> None:
        self._wal.submit(job, done)

    def on_file_thread(self, job: Job, done: Done) -> None:
        self._files.submit(job, done)

    def close(self, patience_s: float | None = None) -> bool:
        """Waits for the remaining jobs. Close the driver first. False: none has ended for `patience_s`."""
        return self._wal.close(patience_s) and self._files.close(patience_s)
