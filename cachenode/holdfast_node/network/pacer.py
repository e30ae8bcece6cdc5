"""Bounds the time that one kind of input takes in a pass of the event loop.

A long pass delays heartbeats and all other callers. So input that arrives after the time is used up waits
for a later pass, in the order of its arrival.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from holdfast._shared import system

STEP_ITEMS: Final = 128


def in_steps[T](items: list[T], action: Callable[[T], None]) -> None:
    """Pops each item and calls `action` on it, spreading the work over passes of the event loop."""
    for _ in range(min(len(items), STEP_ITEMS)):
        action(items.pop())
    if items:
        asyncio.get_running_loop().call_soon(in_steps, items, action)


class Pacer:
    """Limits the time that one kind of input may take in each pass of the event loop.

    Attributes:
        has_time: Whether input may be handled now. Call `spend` after handling it.
    """

    __slots__ = ("_is_scheduled", "_loop", "_pass_s", "_rest_passes", "_spent_s", "_waiting", "has_time")

    def __init__(self, pass_s: float, rest_passes: int = 0) -> None:
        """Allows `pass_s` seconds of work in each pass.

        Once that time is used up, `rest_passes` passes are left to other callers, because each of their calls
        needs several passes.
        """
        self._rest_passes = rest_passes
        self.has_time = True
        self._loop = asyncio.get_running_loop()
        self._pass_s = pass_s
        self._spent_s = 0.0
        self._is_scheduled = False
        self._waiting: deque[Callable[[], None]] = deque()

    def spend(self, seconds: float) -> None:
        """Records time spent on work.

        Short durations add up over several passes, which saves a callback for each.
        """
        self._spent_s += seconds
        if self._spent_s > self._pass_s:
            self.has_time = False
            self._schedule()

    def defer(self, work: Callable[[], None]) -> None:
        """Schedules `work` for a later pass of the event loop."""
        self._waiting.append(work)
        self._schedule()

    async def run[T](self, work: Callable[[], T]) -> T:
        """Runs `work` in a later pass, and returns its result or raises its exception."""
        done: asyncio.Future[T] = self._loop.create_future()
        self.defer(partial(_complete, done, work))
        try:
            return await done
        finally:
            del done  # its exception refers to this frame

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._next_pass, 0 if self.has_time else self._rest_passes)

    def _next_pass(self, rest: int) -> None:
        if rest:
            self._loop.call_soon(self._next_pass, rest - 1)
            return
        self._is_scheduled, began = False, system.monotonic()
        try:
            while self._waiting and system.monotonic() - began < self._pass_s:
                self._waiting.popleft()()
        finally:
            self._spent_s, self.has_time = system.monotonic() - began, not self._waiting
            if self._waiting:
                self._schedule()


def _complete[T](done: asyncio.Future[T], work: Callable[[], T]) -> None:
    if not done.cancelled():
        try:
            done.set_result(work())
        except Exception as error:  # noqa: BLE001 - the task gets it
            done.set_exception(error.with_traceback(None))
