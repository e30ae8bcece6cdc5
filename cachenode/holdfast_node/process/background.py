"""The tasks that run for as long as a node does."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Coroutine
from typing import Any

log = logging.getLogger(__name__)


def keep_running(stack: contextlib.AsyncExitStack, *works: Coroutine[Any, Any, None]) -> None:
    """Runs each coroutine as a task until `stack` closes. A failure is logged, and the node continues."""
    for work in works:
        task = asyncio.create_task(work)
        task.add_done_callback(_log_failure)
        stack.push_async_callback(_cancelled, task)


def _log_failure(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and task.exception() is not None:
        log.error("node.task_failed: please report it, and restart the node", exc_info=task.exception())


async def _cancelled(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
