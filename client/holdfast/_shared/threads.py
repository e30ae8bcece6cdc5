"""Runs a blocking call, such as a database query, in a thread so that the event loop keeps running."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import threading
from collections.abc import Callable
from typing import Any


async def in_new_thread[T](function: Callable[[], T]) -> T:
    """Runs a function in a new thread with a copy of the context. Cancellation does not stop the thread.

    Unlike an executor's, the thread is a daemon: a call that hangs does not keep the program from ending.
    """
    loop, context = asyncio.get_running_loop(), contextvars.copy_context()
    done: asyncio.Future[tuple[Any, Exception | None]] = loop.create_future()

    def job() -> None:
        outcome: tuple[Any, Exception | None]
        try:
            outcome = context.run(function), None
        except BaseException as error:  # noqa: BLE001 - the caller receives it
            outcome = None, error if isinstance(error, Exception) else RuntimeError(repr(error))
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(done.set_result, outcome)

    threading.Thread(target=job, name="holdfast-load", daemon=True).start()
    result: T
    result, error = await asyncio.shield(done)
    if error is not None:
        raise error
    return result
