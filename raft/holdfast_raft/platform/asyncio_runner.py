"""Runs the driver on an asyncio loop, with one thread for WAL syncs and one for snapshot files."""

from __future__ import annotations

import asyncio
import math
import operator
from collections.abc import Callable
from functools import partial
from typing import Final

from holdfast_raft.platform.job_thread import NewThread, SystemThread
from holdfast_raft.platform.runner import Done, Job

TIMER_STEP_S: Final = 0.001
"""The step to which timer delays are rounded up.

uvloop rounds timers to whole milliseconds, and a delay below 0.5 ms means the next pass of the loop. Without
rounding up, the loop would spin until the deadline.
"""


class AsyncioRunner:
    """Runs the driver's callbacks on an asyncio loop, and its blocking jobs on two threads."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        soon: Callable[[Callable[[], None]], object] | None = None,
        new_thread: NewThread = SystemThread,
        call: Callable[..., None] = operator.call,
    ) -> None:
        """Starts the WAL thread and the file thread. `soon`, if given, replaces `loop.call_soon`.

        `call` runs each callback with its arguments. After an exception, the driver may never run again.
        """
        self._loop, self._soon, self._call = loop, soon or loop.call_soon, call
        self._wal = new_thread("holdfast-wal")
        self._files = new_thread("holdfast-files")

    def soon(self, act: Callable[[], None]) -> None:
        self._soon(partial(self._call, act))

    def later(self, delay: float, act: Callable[[], None]) -> Callable[[], None]:
        return self._loop.call_later(math.ceil(delay / TIMER_STEP_S) * TIMER_STEP_S, self._call, act).cancel

    def on_wal_thread(self, job: Job, done: Done) -> None:
        self._wal.submit(partial(self._run, job, done))

    def on_file_thread(self, job: Job, done: Done) -> None:
        self._files.submit(partial(self._run, job, done))

    def _run(self, job: Job, done: Done) -> None:
        """Runs a job on the current background thread, and passes any error to `done` on the loop."""
        error: BaseException | None = None
        try:
            job()
        except BaseException as raised:  # noqa: BLE001 - the owner receives every exception
            error = raised
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._call, done, error)

    def close(self, timeout_s: float | None = None) -> bool:
        """Waits for the remaining jobs. Returns False if none finishes for `timeout_s` seconds.

        Close the driver first.
        """
        return self._wal.close(timeout_s) and self._files.close(timeout_s)
