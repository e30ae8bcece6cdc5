"""Lets the event loop of a blocking client run under gevent, where its thread is a greenlet.

asyncio keeps the running loop for each thread of the system, which all greenlets share. Other code must not
see ours there: Django would refuse every query, and `asyncio.run` would refuse to start.
"""

from __future__ import annotations

import _thread
import asyncio
import select
import selectors
import sys
from collections.abc import Callable
from typing import Any

from holdfast.errors import ClientUnusableError, Reason


def are_used() -> bool:
    """Whether threads are greenlets of gevent. Raises ClientUnusableError if a loop cannot wait in one."""
    threads, waiting = _library(_thread.start_new_thread), _library(select.select)
    if "eventlet" in (threads, waiting):
        message = "eventlet has replaced Python's threads or select: use gevent, threads or processes"
        raise ClientUnusableError(Reason.STOPPED, message)
    if waiting == "gevent" != threads:
        message = "gevent has replaced Python's select but not its threads: let it patch both, or neither"
        raise ClientUnusableError(Reason.STOPPED, message)
    return threads == "gevent"


def _library(function: object) -> str:
    return (getattr(function, "__module__", None) or "").partition(".")[0]


def selector_class() -> type[selectors.BaseSelector]:
    """The selector that lets other greenlets run while it waits."""
    from gevent.selectors import GeventSelector  # only programs that use gevent have it

    kind: type[selectors.BaseSelector] = GeventSelector
    return kind


def keep_loop_private() -> None:
    """From now on, an event loop that this greenlet runs is the running loop only while the greenlet runs.

    It may pause anywhere, for example in a handler of the log. But only gevent's hub resumes it, and it
    always returns there. So the hub's calls exchange the loop.
    """
    import gevent

    loop, task = None, None

    def exchanging(resume: Callable[..., Any]) -> Callable[..., Any]:
        def resume_with_own_loop(*arguments: Any) -> Any:
            nonlocal loop, task
            outer = _exchange(loop, task)
            try:
                return resume(*arguments)
            finally:
                loop, task = _exchange(*outer)

        return resume_with_own_loop

    own = gevent.getcurrent()
    own.switch, own.throw = exchanging(own.switch), exchanging(own.throw)
    gevent.sleep(0)  # to be resumed in that way


def _exchange(loop: Any, task: Any) -> tuple[Any, Any]:
    """Sets the running loop and task of the system's thread, and returns the earlier ones."""
    earlier_loop, earlier_task = asyncio._get_running_loop(), None
    swap = vars(asyncio.tasks)["_swap_current_task"] if sys.version_info >= (3, 14) else None
    if swap and earlier_loop is not None:  # before 3.14 the running task is kept for each loop
        earlier_task = swap(earlier_loop, None)
    asyncio._set_running_loop(loop)
    if swap and loop is not None:
        swap(loop, task)
    return earlier_loop, earlier_task


def rest() -> None:
    """Never returns. Unlike threads, greenlets survive a fork, and those of the parent must not continue."""
    import gevent

    while True:
        gevent.sleep(1 << 20)
