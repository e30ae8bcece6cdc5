"""Supervises and stops child processes, for `holdfast dev` and for the nodes of one host.

A child that dies is restarted immediately. If it dies again soon, a pause comes first, which doubles from one
death to the next.
"""

from __future__ import annotations

import asyncio
import contextlib
from asyncio.subprocess import Process
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

PAUSE_FIRST_S: Final = 0.5
STEADY_S: Final = 30.0
"""How long a child must have run to be restarted without a pause."""


async def keep_running(
    start: Callable[[], Awaitable[Process]],
    died: Callable[[Process, float], None],
    stopping: asyncio.Event,
    pause_last_s: float,
) -> None:
    """Starts a child and restarts it whenever it dies, until `stopping` is set.

    The last child is left running. `died` is called with each dead child and the pause before the next start.
    """
    clock, pause_s = asyncio.get_running_loop().time, 0.0
    while not stopping.is_set():
        child, began = await start(), clock()
        if not await ends_before(child.wait(), stopping):
            return
        if clock() - began > STEADY_S:
            pause_s = 0.0
        died(child, pause_s)
        await ends_before(asyncio.sleep(pause_s), stopping)
        pause_s = min(2 * pause_s, pause_last_s) or PAUSE_FIRST_S


async def ends_before(waiting: Awaitable[object], event: asyncio.Event) -> bool:
    """Waits for `waiting` or `event`, and cancels the other. Returns False if the event is set."""
    tasks = asyncio.ensure_future(waiting), asyncio.ensure_future(event.wait())
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return not event.is_set()
    finally:
        for task in tasks:
            task.cancel()


async def reap(children: Iterable[Process], within_s: float, hurry: asyncio.Event) -> list[Process]:
    """Waits for children that were told to stop, for `within_s` or until `hurry` is set.

    It then kills the children that are still running, and returns them.
    """
    ends = {asyncio.ensure_future(child.wait()): child for child in children}
    if ends:
        await ends_before(asyncio.wait(ends, timeout=within_s), hurry)
    left = [child for child in ends.values() if child.returncode is None]
    for child in left:
        with contextlib.suppress(ProcessLookupError):
            child.kill()
    await asyncio.gather(*ends)
    return left
