"""Clock and task helpers for the runs that keep no record, such as recovery and write-behind."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from holdfast._shared import system


def now_ms() -> float:
    """Returns the wall-clock time in milliseconds, which all observations use."""
    return 1000 * system.wall()


def is_wanted() -> bool:
    """Returns False once the current task has been cancelled.

    Loops need this check because a grpc.aio call that ends at that very moment swallows the cancellation.
    """
    task = asyncio.current_task()
    return task is None or not task.cancelling()


async def cancel(tasks: Sequence[asyncio.Task[None]]) -> None:
    """Cancels the tasks, waits for them, and re-raises the first error that any of them had."""
    for task in tasks:
        task.cancel()
    for ended in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(ended, Exception):
            raise ended
