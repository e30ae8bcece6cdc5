"""Binds a client to one event loop and refuses calls from any other.

Invariant: a call from another event loop is refused before anything is sent. asyncio futures work in one loop
only: the operation would take effect, but the caller would see a RuntimeError.

Frequent callers compare the loops themselves and call `check` only if they differ:

    if running_loop() is not home.loop:
        home.check()
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from asyncio import AbstractEventLoop
from asyncio import _get_running_loop as running_loop
from collections.abc import Callable
from typing import Any

from holdfast._process import fork_guard
from holdfast.errors import ClientUnusableError, Reason

__all__ = ["CLOSED", "HomeLoop", "running_loop"]

log = logging.getLogger("holdfast")

CLOSED = "the client is closed: create a new one"
_INSTEAD = "connect in each event loop, or share one client made by holdfast.connect_blocking"


class HomeLoop:
    """The event loop in which an object was created and must be used.

    Attributes:
        loop: The owning loop. It is None after `close`, or if the object was created outside a loop, in which
            case the first loop that uses the object becomes the owner.
    """

    __slots__ = ("_is_closed", "_may_move", "_process", "_unfinished", "loop")

    def __init__(self, *, may_move: bool = False) -> None:
        """Binds to the running loop. With `may_move`, another loop may take over once that one stops."""
        self.loop: AbstractEventLoop | None = running_loop()
        self._may_move = may_move
        self._is_closed = False
        self._process = fork_guard.OwnerProcess()
        self._unfinished: dict[asyncio.Future[Any], tuple[str, Callable[[], bool]]] = {}

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""
        return self._is_closed

    @property
    def is_inherited(self) -> bool:
        """Whether this process was forked since the object was created."""
        return self._process.is_inherited

    def finish_before_close(
        self, task: asyncio.Future[Any], otherwise: str, only_if: Callable[[], bool] = lambda: True
    ) -> None:
        """Makes `close_when_finished` wait for the task, provided that `only_if()` is true by then.

        `otherwise` is a log message that says what is lost if the task does not finish.
        """
        self._unfinished[task] = otherwise, only_if
        task.add_done_callback(self._unfinished.pop)

    def _to_finish(self) -> dict[asyncio.Future[Any], str]:
        return {task: loss for task, (loss, only_if) in list(self._unfinished.items()) if only_if()}

    @property
    def has_unfinished(self) -> bool:
        """Whether `close_when_finished` would have to wait for a task."""
        return bool(self._to_finish())

    async def finish(self, timeout_s: float) -> None:
        """Waits up to `timeout_s` for the `finish_before_close` tasks, including any added meanwhile."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while tasks := self._to_finish():
                    await asyncio.wait(tasks)

    def log_unfinished(self, why: str) -> None:
        """Logs a warning for the unfinished `finish_before_close` tasks, saying what will be lost."""
        for loss in sorted({loss for task, loss in self._to_finish().items() if not task.done()}):
            log.warning("%s: %s", why, loss)

    async def close_when_finished(self, timeout_s: float) -> None:
        """Waits for the `finish_before_close` tasks, marks the client closed, and logs unfinished tasks."""
        try:
            await self.finish(timeout_s)
        finally:
            self.close()
            self.log_unfinished("the client is closed")

    def close(self) -> None:
        """Marks the client as closed, so that `check` refuses all later calls."""
        self._is_closed = True
        self.loop = None

    def check(self) -> None:
        """Raises ClientUnusableError unless the object may be used in the running event loop."""
        self._process.check()
        if self._is_closed:
            raise ClientUnusableError(Reason.STOPPED, CLOSED)
        here = running_loop()
        if here is None:
            message = "no event loop of asyncio runs here: call this in a coroutine, or use connect_blocking"
            raise ClientUnusableError(Reason.STOPPED, message)
        if self.loop is None or (self._may_move and not self.loop.is_running()):
            self.loop = here
        if self.loop is not here:
            ended = "" if self.loop.is_running() else ", which no longer runs"
            message = f"this client belongs to another event loop{ended}: {_INSTEAD}"
            raise ClientUnusableError(Reason.STOPPED, message)

    def __repr__(self) -> str:
        return f"<HomeLoop {self.loop!r}>"


class NoLoop(HomeLoop):
    """A `HomeLoop` without checks, for clients that run without a loop (`_blocking/own_thread.py`)."""

    __slots__ = ()

    def check(self) -> None:
        """Does nothing, because the blocking client has already made the checks."""
