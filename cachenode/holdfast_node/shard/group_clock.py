"""The clock of a group, from which the leader stamps entries.

It shows the time of the voters: the latest one that the wall clocks of a majority have passed. Every replica
finds that time by itself. So while clocks are right, the group's time is real time, whoever leads and
whatever the group has been through. Between two calls of `steer` it runs by `Clock.elapsed`.

Invariants:
- `estimate` never returns less than the latest applied stamp, and on a leader never less than before.
- A clock that is ahead of the voters runs 1 % slower until they have caught up. A follower's is then not
  ahead of its leader's, so a change of the leader makes no step forward.
- It changes only as far as a majority of all voters demands, and only while a majority agrees within 1 s.
  So the clocks of a minority cannot move it, and clocks that are wrong in different ways do not either.
  Until it has seen such an agreement, it shows at least the time that all known clocks have passed.

The module reads no clocks: `now` is `Clock.elapsed`, and a wall clock is given as its offset from that, in
ms. As in TigerBeetle's clock.zig, only the leader stamps, and consensus drives time.
"""

from __future__ import annotations

from collections.abc import Sequence

SLOW_MS_PER_S = 990.0
"""The rate of a clock that is ahead of its voters."""
AGREEMENT_MS = 1000.0
ROUNDING_MS = 1.0
"""A wall clock has whole milliseconds, so its offset may seem lower by this much."""


def median(values: Sequence[float]) -> float:
    """Returns the median, rounding down to the lower value so that one fast clock has no influence."""
    return sorted(values)[(len(values) - 1) // 2]


def majority_agrees(offsets_ms: Sequence[float], voters: int) -> bool:
    """Returns whether a majority of all voters have clocks within AGREEMENT_MS of the median."""
    if not offsets_ms:
        return False
    middle = median(offsets_ms)
    return sum(abs(offset - middle) <= AGREEMENT_MS for offset in offsets_ms) > voters // 2


class GroupClock:
    """One replica's estimate of the group's time, which follows the voters' wall clocks.

    While it is ahead of them, it runs slightly slow instead of going back.
    """

    __slots__ = ("_offset_ms", "_slow_at", "_slow_ms", "_term", "has_agreed")

    def __init__(self) -> None:
        self._offset_ms: float | None = None  # the offset of the voters' time
        # The slow clock continues from the latest time that the group is known to have reached.
        self._slow_ms = self._slow_at = 0.0
        self._term = 0
        self.has_agreed = False
        """Whether a majority of clocks has ever agreed. Until then this clock may be far behind."""

    @property
    def is_set(self) -> bool:
        """Whether the voters' time is known. Until then the clock omits the node's downtime."""
        return self._offset_ms is not None

    def observe(self, stamp_ms: float, now: float) -> None:
        """Records that the group has reached this time. A late entry does not set the clock back."""
        if stamp_ms > self._slow(now):
            self._slow_ms, self._slow_at = stamp_ms, now

    def follow(self, stamp_ms: int, now: float, term: int) -> None:
        """Records a stamp that another node issued.

        A new term resets the slow clock, because a leader that has restarted may know an earlier time.
        """
        if term != self._term:
            self._term, self._slow_ms = term, 0.0
        self.observe(stamp_ms, now)

    def estimate(self, now: float) -> int:
        """Returns this replica's estimate of the current stamp, or 0 if it has none."""
        slow_ms = self._slow_ms and self._slow_ms + (now - self._slow_at) * SLOW_MS_PER_S  # inlined `_slow`
        if self._offset_ms is not None and (voters_ms := 1000 * now + self._offset_ms) > slow_ms:
            return int(voters_ms)
        return int(slow_ms)

    def ahead_ms(self, now: float) -> int:
        """Returns how far this clock is ahead of the voters' time."""
        if self._offset_ms is None:
            return 0
        return max(0, int(self._slow(now) - 1000 * now - self._offset_ms))

    def steer(self, now: float, offsets_ms: Sequence[float], voters: int) -> bool:
        """Adjusts the clock to the known wall clocks of the voters, including our own.

        Returns False if the known clocks are not a majority.
        """
        if len(offsets_ms) <= voters // 2:
            return False
        if self._offset_ms is not None:
            self.observe(1000 * now + self._offset_ms, now)
        if majority_agrees(offsets_ms, voters):
            self.has_agreed, ordered = True, sorted(offsets_ms)
            # A majority of the clocks is at or after `passed`, and a majority is at or before `not_passed`.
            passed, not_passed = ordered[-1 - voters // 2], ordered[voters // 2]
            before = passed if self._offset_ms is None else self._offset_ms
            self._offset_ms = min(max(before, passed), not_passed + ROUNDING_MS)
        elif not self._slow_ms:  # a new group's clock has to start somewhere
            self._offset_ms = median(offsets_ms)
        elif self._offset_ms is None:
            self.observe(1000 * now + min(offsets_ms), now)
        return True

    def _slow(self, now: float) -> float:
        return self._slow_ms and self._slow_ms + (now - self._slow_at) * SLOW_MS_PER_S

    def __repr__(self) -> str:
        return f"<GroupClock reached {self._slow_ms:.0f} ms, offset {self._offset_ms}>"
