"""Holds failed operations until their next attempt is due.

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
    """Holds operations until their next attempt is due, then passes them to `send` in sequence order."""

    def __init__(self, loop: asyncio.AbstractEventLoop, send: Callable[[list[Call]], None]) -> None:
        self.retried_writes: dict[tuple[str, bytes], Call] = {}
        """The earliest write that is being retried for each (namespace, key), until it has an outcome."""
        self._blocked: dict[tuple[str, bytes], list[Call]] = {}  # writes that wait for that outcome
        self._loop = loop
        self._send = send
        self._slots: dict[int, list[Call]] = {}  # by due time; slot 0 is due immediately

    def add(self, call: Call, after_s: float, *, has_hint: bool = False) -> None:
        """Schedules a retry after `after_s`, or later if an earlier write to the key is being retried.

        Set `has_hint` if the call follows a redirect. All calls with the same hint take the same route, so
        they stay in order without waiting.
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
        """Registers a retried write, and returns whether it is the earliest one for its key."""
        first = self.retried_writes.setdefault((call.namespace, call.key), call)
        if first is call:
            call.remove_done_callback(self._release)
            call.add_done_callback(self._release)
        return call.sequence <= first.sequence

    def block(self, call: Call) -> bool:
        """Holds back a write if another write to its key is being retried, and returns whether it did."""
        name = call.namespace, call.key
        if name not in self.retried_writes:
            return False
        self._blocked.setdefault(name, []).append(call)
        return True

    def _release(self, first: Any) -> None:
        """Sends the writes that were waiting for the outcome of `first`."""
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
