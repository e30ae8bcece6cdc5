"""The clock and the tasks of runs that keep no record: recoveries, write-behind, regions."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from holdfast._shared import system


def now_ms() -> float:
    """The clock of all observations."""
    return 1000 * system.wall()


def is_wanted() -> bool:
    """False once the task was cancelled. A call of grpc.aio that ends just then hides the cancellation."""
    task = asyncio.current_task()
    return task is None or not task.cancelling()


async def cancel(tasks: Sequence[asyncio.Task[None]]) -> None:
    """Raises what a task has failed with."""
    for task in tasks:
        task.cancel()
    for ended in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(ended, Exception):
            raise ended
