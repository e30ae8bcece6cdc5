"""Runs the work that a node needs for as long as it lives, and ends the node if that work crashes.

A node that lived on would look healthy while, for example, no revocation reached it. A restart repairs that.
Work for a single call or connection does not belong here: otherwise one bad request could end every node.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import threading
from collections.abc import Callable, Coroutine
from typing import Any

log = logging.getLogger(__name__)


class Background:
    """The lasting tasks and callbacks of one node.

    Attributes:
        failure: Why the node ends, or an empty string if nothing has crashed.
    """

    def __init__(self, stack: contextlib.AsyncExitStack, stopping: asyncio.Event) -> None:
        """The tasks run until `stack` closes, and a crash sets `stopping`."""
        self.failure = ""
        self._stack = stack
        self._stopping = stopping

    def run(self, *works: Coroutine[Any, Any, None]) -> None:
        """Runs each coroutine as a task."""
        for work in works:
            self._stack.push_async_callback(_cancelled, self.watch(asyncio.create_task(work)))

    def watch(self, task: asyncio.Task[None]) -> asyncio.Task[None]:
        """Watches a task that its owner ends, and returns it."""
        task.add_done_callback(self._check)
        return task

    def call(self, callback: Callable[..., None], *arguments: Any) -> None:
        """Calls a callback whose work nothing would make up for."""
        try:
            callback(*arguments)
        except Exception as error:  # noqa: BLE001 - `_fail` logs it
            self._fail(error)

    def _check(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._fail(error)

    def _fail(self, error: BaseException) -> None:
        log.error("node.task_failed: the node ends to be restarted. Please report this", exc_info=error)
        cause = f"a background task has failed with {type(error).__name__}"
        self.failure = self.failure or f"the node ends to be restarted, because {cause}: see its log"
        self._stopping.set()


async def watch_threads() -> None:
    """Raises the exception with which any thread of the process dies. Runs until it is cancelled."""
    loop = asyncio.get_running_loop()
    errors: asyncio.Queue[BaseException] = asyncio.Queue()

    def report(death: threading.ExceptHookArgs) -> None:
        loop.call_soon_threadsafe(errors.put_nowait, death.exc_value or death.exc_type())

    before, threading.excepthook = threading.excepthook, report
    try:
        raise await errors.get()
    finally:
        threading.excepthook = before


async def _cancelled(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
