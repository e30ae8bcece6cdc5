"""Holds operations between two attempts.

Invariants:

- Operations that are due together are sent together, in the order in which they were submitted.
- A write that begins while another write to its key is being retried waits for that one's outcome. Writes
  that were sent before the failure was known can overtake it.

`retry.py` decides how long an operation waits, `session.py` where it is sent afterwards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from operator import attrgetter
from typing import Any, Final

from holdfast._session.call import WRITE, Call

SLOT_S: Final = 0.005  # operations due within one slot are sent together

_SEQUENCE = attrgetter("sequence")


class RetryQueue:
    """Operations that wait for their next attempt. `send` receives those that are due, ordered by
    sequence.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, send: Callable[[list[Call]], None]) -> None:
        self.retried_writes: dict[tuple[str, bytes], Call] = {}
        """(namespace, key) -> the earliest write to it that is being retried, until it has its outcome."""
        self._blocked: dict[tuple[str, bytes], list[Call]] = {}  # writes that wait for that outcome
        self._loop = loop
        self._send = send
        self._slots: dict[int, list[Call]] = {}  # by the time they are due; 0: immediately

    def add(self, call: Call, after_s: float, *, has_hint: bool = False) -> None:
        """Sends a call again after a pause. It waits longer if an earlier write to its key is being retried.

        has_hint: the call follows a hint. All calls with the same hint take the same way, so they stay in
        order.
        """
        if call.level == WRITE and call.key and not self._is_first(call) and not has_hint:
            self.block(call)
            return
        slot = int((self._loop.time() + after_s) / SLOT_S) + 1 if after_s > 0 else 0
        waiting = self._slots.get(slot)
        if waiting is not None:
            waiting.append(call)
            return
        self._slots[slot] = [call]
        if slot:
            self._loop.call_at(slot * SLOT_S, self._send_slot, slot)
        else:
            self._loop.call_soon(self._send_slot, 0)

    def _is_first(self, call: Call) -> bool:
        """Whether no earlier write to the call's key is being retried."""
        first = self.retried_writes.setdefault((call.namespace, call.key), call)
        if first is call:
            call.remove_done_callback(self._release)
            call.add_done_callback(self._release)
        return call.sequence <= first.sequence

    def block(self, call: Call) -> bool:
        """Lets a write wait if another write to its key is being retried. False: there is none."""
        name = call.namespace, call.key
        if name not in self.retried_writes:
            return False
        self._blocked.setdefault(name, []).append(call)
        return True

    def _release(self, first: Any) -> None:
        """The write has its outcome: sends the writes that waited for it."""
        name = first.namespace, first.key
        if self.retried_writes.get(name) is first:
            del self.retried_writes[name]
            self._send_ordered(self._blocked.pop(name, []))

    def flush(self) -> None:
        """Sends the calls that need no pause. Called when all answers of a response have been handled."""
        if 0 in self._slots:
            self._send_slot(0)

    def _send_slot(self, slot: int) -> None:
        self._send_ordered(self._slots.pop(slot, []))

    def _send_ordered(self, calls: list[Call]) -> None:
        if calls:
            calls.sort(key=_SEQUENCE)
            self._send(calls)

    def __repr__(self) -> str:
        waiting = sum(map(len, self._slots.values())) + sum(map(len, self._blocked.values()))
        return f"<RetryQueue, {waiting} waiting>"
