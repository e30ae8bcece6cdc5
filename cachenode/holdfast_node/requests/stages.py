"""Runs unary calls, Raft's turn and gRPC's output in order, within one pass of the event loop.

Each stage collects work, so it must not run immediately. With a callback of its own, each would take a pass.

Invariant: a stage runs at most once in a pass. Work for a later stage joins the present pass; work for the
same or an earlier one waits for the next. So stages that feed each other do not stall the loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import cached_property
from typing import Final

COLLECT: Final = 0
"""The stage in which the gateway admits new requests, and sorts them by node."""
START: Final = 1
"""The stage in which the gateway's batches go to the executor or to a link."""
REPLICATE: Final = 2
"""The stage in which Raft has its turn."""
ANSWER: Final = 3
"""The stage in which replies become responses."""
SEND: Final = 4
"""The stage in which connections write their output."""


class Stages:
    def __init__(self) -> None:
        self._waiting: list[list[Callable[[], None]]] = [[] for _ in range(SEND + 1)]
        self._is_due = False

    @cached_property
    def _loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    def soon(self, stage: int, callback: Callable[[], None]) -> None:
        """Schedules `callback` to run once in this stage, after the current callback or stage."""
        self._waiting[stage].append(callback)
        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._run)

    def _run(self) -> None:
        waiting = self._waiting
        for stage, callbacks in enumerate(waiting):
            if callbacks:
                waiting[stage] = []
                for callback in callbacks:
                    try:
                        callback()
                    except Exception as error:  # noqa: BLE001 - as the loop does for a callback
                        self._loop.call_exception_handler(
                            {"message": f"{callback} failed", "exception": error}
                        )
        self._is_due = any(waiting)
        if self._is_due:
            self._loop.call_soon(self._run)
