"""Shares the time of the event loop between a node's clients and the snapshots of all its groups.

A long WAL asks all groups for a snapshot at once. So they have one pace: after a short slice of work, all of
them rest. Snapshots that are under way go first, which keeps few states frozen at a time.

Invariants:
- Only one large state is frozen at a time. Under writes, each would soon be in memory twice.
- A group that waits gets a turn when it is first in line and a rest ends.
- If other work prolongs a rest, the next slice is longer. So a busy loop does not starve the snapshots.
- Where work takes no time, as in the simulator, nothing rests, and a group takes one step in each turn.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from operator import itemgetter
from typing import Final, Protocol

from holdfast_raft.platform.clock import Clock

SLICE_S: Final = 0.0005
"""The seconds of snapshot work after which snapshots pause, once the current step has finished."""
CATCH_UP_S_MAX: Final = 0.02
"""The most seconds of extra snapshot work that may make up for a pause that ended late."""
LARGE_BYTES: Final = 4 << 20


class Timers(Protocol):
    """The node's clock and timers. The driver implements them."""

    clock: Clock

    def call_at(self, when: float, act: Callable[[], None]) -> None: ...


class SnapshotPace:
    """Decides which group may work on its snapshot, and for how long.

    Attributes:
        is_resting: Whether snapshot work is paused, so that groups must call `wait` instead of `work`.
    """

    def __init__(self) -> None:
        self.is_resting = False
        self._line: OrderedDict[int, Callable[[], None]] = OrderedDict()
        self._worked_s = 0.0  # since the last rest; negative while it catches up
        self._large: int | None = None  # the group whose large state is frozen
        self._after_large: dict[int, tuple[float, Callable[[], None]]] = {}

    def may_freeze(self, group: int, size_bytes: int, urgency: float, wake: Callable[[], None]) -> bool:
        """Returns whether a snapshot may start. If not, `wake` is called when the group should ask again."""
        if size_bytes < LARGE_BYTES or self._large is None:
            return True
        self._after_large[group] = urgency, wake
        return False

    def frozen(self, group: int, size_bytes: int) -> None:
        """Records the start of a snapshot."""
        if size_bytes >= LARGE_BYTES:
            self._large = group

    def released(self, group: int) -> None:
        """Records the end of a snapshot, and wakes the groups that waited for it, the most urgent first."""
        if self._large == group:
            waiting, self._after_large, self._large = self._after_large, {}, None
            for _, wake in sorted(waiting.values(), key=itemgetter(0), reverse=True):
                wake()

    def wait(self, group: int, turn: Callable[[], None], *, is_under_way: bool) -> None:
        """Queues a group, at most once, and calls `turn` when it may work on its snapshot."""
        self._line[group] = turn
        if is_under_way:
            self._line.move_to_end(group, last=False)

    def work(self, step: Callable[[], bool], timers: Timers, rest_factor: float) -> None:
        """Runs snapshot steps until the time slice is used up or no step is ready.

        `step` returns whether another step can follow immediately. A rest lasts `rest_factor` times as long
        as the work before it. Waiting groups shorten the rest, because their logs grow meanwhile, but they
        leave half of the loop's time to other work.
        """
        while True:
            began = timers.clock.monotonic()
            has_more = step()
            ended = timers.clock.monotonic()
            self._worked_s += ended - began
            if self._worked_s >= SLICE_S:
                self._rest(ended, timers, rest_factor)
                return
            if not has_more or ended == began:
                return

    def _rest(self, now: float, timers: Timers, rest_factor: float) -> None:
        shortened_factor = max(rest_factor / (1 + len(self._line)), min(1, rest_factor))
        until = now + shortened_factor * self._worked_s

        def end() -> None:
            late_s = timers.clock.monotonic() - until
            self._resume(min(CATCH_UP_S_MAX, late_s / max(1, rest_factor)))

        self.is_resting = True
        timers.call_at(until, end)

    def _resume(self, catch_up_s: float) -> None:
        self.is_resting = False
        self._worked_s = -catch_up_s
        while self._line and not self.is_resting:
            _, turn = self._line.popitem(last=False)
            turn()
        self._worked_s = max(0.0, self._worked_s)
