"""Limits how many connections a process opens to one address at the same time.

If a thousand clients connect together, as after the restart of a node, they share the machine evenly: each
takes as long as all of them together, and all time out. With a limit the first ones are served immediately,
and the others wait without load for anyone.

Each address has its own slots, so a node that does not answer delays no connection to others. Clients may run
in several event loops and threads.
"""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections import deque
from types import TracebackType
from typing import Final

from holdfast._process import fork_guard

CONNECTING_MAX: Final = 32


class DialSlots:
    """A thread-safe FIFO semaphore for connection attempts to one address. Use it with `async with`."""

    def __init__(self, slots: int = CONNECTING_MAX) -> None:
        self._free = slots
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._lock = threading.Lock()

    async def __aenter__(self) -> None:
        with self._lock:
            if self._free:
                self._free -= 1
                return
            turn = asyncio.get_running_loop().create_future()
            self._waiting.append(turn)
        try:
            await turn
        except asyncio.CancelledError:
            if turn.done() and not turn.cancelled():  # the slot had been given already
                self._pass_on()
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._pass_on()

    def _pass_on(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self._free += 1
                    return
                turn = self._waiting.popleft()
            try:
                turn.get_loop().call_soon_threadsafe(self._give, turn)
            except RuntimeError:  # the waiting client's loop is closed
                continue
            return

    def _give(self, turn: asyncio.Future[None]) -> None:
        if turn.done():
            self._pass_on()
        else:
            turn.set_result(None)

    def __repr__(self) -> str:
        return f"<DialSlots, {self._free} free, {len(self._waiting)} waiting>"


_slots: Final[weakref.WeakValueDictionary[tuple[int, str], DialSlots]] = weakref.WeakValueDictionary()


def slots_of(address: str) -> DialSlots:
    """Returns the process-wide semaphore that limits concurrent connection attempts to an address.

    A forked process gets new slots, because the inherited ones may never be released.
    """
    return _slots.setdefault((fork_guard.count(), address), DialSlots())
