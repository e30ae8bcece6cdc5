"""Deadlines for the waits of asynchronous tests, with messages that say what did not happen."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any, Final

WITHIN_S: Final = 60.0
"""Much longer than any wait needs: it only ends a test that hangs."""


@asynccontextmanager
async def waiting_until(what: str, within_s: float = WITHIN_S) -> AsyncIterator[None]:
    """Fails the test if the block does not end in time. what: the state that the block waits for."""
    deadline = asyncio.timeout(within_s)
    try:
        async with deadline:
            yield
    except TimeoutError as late:
        if not deadline.expired():
            raise
        raise AssertionError(f"within {within_s} s did not happen: {what}") from late


def waiting_tasks() -> str:
    """The lines at which the tasks of this thread's loop wait. A stack shows only the loop itself."""
    try:
        tasks = asyncio.all_tasks()
    except RuntimeError:  # no loop is running
        return ""
    return "\n".join(
        sorted(f"{task.get_name()} waits at\n{''.join(_places(task.get_coro()))}" for task in tasks)
    )


def _places(awaited: Any) -> Iterator[str]:
    while frame := getattr(awaited, "cr_frame", None):
        yield f"  {frame.f_code.co_filename}:{frame.f_lineno} in {frame.f_code.co_name}\n"
        awaited = awaited.cr_await
