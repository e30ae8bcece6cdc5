"""Bounds the time in which all groups of a node apply entries, from one turn to the next.

Each group bounds its own time too. But under a bulk load, dozens of them together would delay the heartbeats
until the followers start elections.

Invariant: groups that had to wait go first in the next turn, in their order, and the first always gets time.
A vital group never waits.
"""

from __future__ import annotations

from collections.abc import Callable

from holdfast_raft.consensus.context import GroupView
from holdfast_raft.platform.clock import Clock

TURN_S = 0.02


class ApplyQueue:
    """Shares each turn's time for applying entries among the groups of a node."""

    def __init__(self, clock: Clock, request_turn: Callable[[], None]) -> None:
        self._waiting: dict[int, GroupView] = {}
        self._now = clock.monotonic
        self._request_turn = request_turn
        self._spent_s = 0.0
        self._has_time = True

    def begin_turn(self) -> None:
        """Resets the time budget, and runs the waiting groups first."""
        self._spent_s, self._has_time = 0.0, True
        waiting, self._waiting = self._waiting, {}
        for group in waiting.values():
            group.advance()

    def run(self, group: GroupView, apply: Callable[[], None]) -> None:
        """Calls `apply` if this turn has time left, and otherwise queues the group for the next turn."""
        if not (self._has_time or group.is_vital):
            self._waiting[group.id] = group
            self._request_turn()
            return
        began = self._now()
        apply()
        self._spent_s += self._now() - began
        self._has_time = self._spent_s < TURN_S
