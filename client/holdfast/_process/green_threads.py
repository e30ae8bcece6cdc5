"""Lets the event loop of a blocking client run under gevent, where its thread is a greenlet.

asyncio keeps the running loop for each thread of the system, which all greenlets share. Other code must not
see ours there: Django would refuse every query, and `asyncio.run` would refuse to start.
"""

from __future__ import annotations

import _thread
import asyncio
import select
import selectors
from collections.abc import Callable
from typing import Any

from holdfast.errors import ClientUnusableError, Reason


def are_used() -> bool:
    """Returns whether gevent has replaced threads with greenlets.

    Raises ClientUnusableError if Python is patched in a way that an event loop cannot work with.
    """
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
    """Returns the selector class that lets other greenlets run while it waits."""
    from gevent.selectors import GeventSelector  # only programs that use gevent have it

    kind: type[selectors.BaseSelector] = GeventSelector
    return kind


def keep_loop_private() -> None:
    """Hides this greenlet's event loop from all other greenlets.

    The greenlet may pause anywhere, for example in a log handler. However, only gevent's hub resumes it, and
    control always returns to the hub, so the running loop is swapped around the hub's calls.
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
    gevent.sleep(0)  # yield once, so that the hub resumes this greenlet through the wrapper


def _exchange(loop: Any, task: Any) -> tuple[Any, Any]:
    """Sets the running loop and task of the OS thread, and returns the previous ones."""
    earlier_loop, earlier_task = asyncio._get_running_loop(), None
    swap = vars(asyncio.tasks)["_swap_current_task"]
    if earlier_loop is not None:
        earlier_task = swap(earlier_loop, None)
    asyncio._set_running_loop(loop)
    if loop is not None:
        swap(loop, task)
    return earlier_loop, earlier_task


def sleep_forever() -> None:
    """Suspends this greenlet forever.

    Greenlets survive a fork, but the parent's must not run in the child.
    """
    import gevent

    while True:
        gevent.sleep(1 << 20)
