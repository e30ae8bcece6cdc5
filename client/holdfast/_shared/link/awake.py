"""A timeout that counts only the time in which this process ran.

If a program blocks its event loop for seconds or is suspended, its timers fire before it has read the
messages that arrived in the meantime. The peer is not to blame for that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Final, TypeVar

T = TypeVar("T")

SLICE_S: Final = 0.1  # a suspension of any length counts as this much


async def within(limit_s: float, work: Coroutine[Any, Any, T]) -> T:
    """Returns the result of `work`. Raises TimeoutError if there is none after limit_s of running time."""
    loop = asyncio.get_running_loop()
    task = loop.create_task(work)
    left_s = limit_s
    try:
        while left_s > 0 and not task.done():
            began = loop.time()
            await asyncio.wait([task], timeout=min(SLICE_S, left_s))
            left_s -= min(SLICE_S, loop.time() - began)
        if not task.done():
            raise TimeoutError
        return task.result()
    finally:
        task.cancel()
