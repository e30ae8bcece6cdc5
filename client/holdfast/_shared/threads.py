"""Threads for calls that block, such as queries of a database."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import queue
import threading
from collections.abc import Callable
from typing import Any, Final

THREAD_IDLE_S: Final = 60.0


class Threads:
    """Runs plain functions beside the event loop.

    Unlike an executor's, its threads are daemons: a call that hangs does not keep the program from ending.
    """

    def __init__(self, idle_s: float = THREAD_IDLE_S) -> None:
        """idle_s: for how long a thread waits for a further call."""
        self._idle_s = idle_s
        self._jobs: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._idle = threading.Semaphore(0)

    async def call(self, function: Callable[[], Any], ended: Callable[[], None] = lambda: None) -> Any:
        """Calls a plain or async function, then `ended`. Cancelling the call does not stop a thread."""
        loop, context = asyncio.get_running_loop(), contextvars.copy_context()
        done: asyncio.Future[tuple[Any, Exception | None]] = loop.create_future()

        def job() -> None:
            outcome: tuple[Any, Exception | None]
            try:
                outcome = context.run(function), None
            except BaseException as problem:  # noqa: BLE001 - the caller receives it
                outcome = None, problem if isinstance(problem, Exception) else RuntimeError(repr(problem))
            self._idle.release()
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(done.set_result, outcome)

        try:
            if inspect.iscoroutinefunction(function):
                done.cancel()
                return await function()
            self._jobs.put(job)
            if not self._idle.acquire(blocking=False):
                threading.Thread(target=self._work, name="holdfast-load", daemon=True).start()
            result, problem = await asyncio.shield(done)
            if problem is not None:
                raise problem
            return await result if inspect.isawaitable(result) else result
        finally:
            done.add_done_callback(lambda _: ended())

    def _work(self) -> None:
        while True:
            try:
                self._jobs.get(timeout=self._idle_s)()
            except queue.Empty:
                if self._idle.acquire(blocking=False):
                    return
