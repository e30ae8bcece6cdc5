"""The clock of a group, from which the leader stamps entries.

A stamp is the last known stamp plus the time that this replica has measured since, on its monotonic clock.
The rate is adjusted by at most 1 % towards the median of the voters' wall clocks. So a group's time runs
evenly even if the leader changes or some wall clocks are wrong.

Invariants:
- `next` never returns less than before, or less than a stamp passed to `seen`.
- The clock never steps back. If it is ahead, it runs 1 % slower.
- It steps forward only to a time that the clocks of a majority of all voters have passed, while they agree
  within 1 s. The step must be more than 1 s (after a long stop, for example), or of any size if this process
  has not stamped an entry yet. The time that the group missed while it was down has really passed. Corrected
  later, in one step, it would expire keys early that were written in between.
- For SLEW_SECONDS after an entry, a follower's clock is not ahead of its leader's. It is behind by no more
  than the smallest delay of an entry in this term, plus 1 %. An entry that is applied late (the process was
  stopped, for example) does not set the clock back. A follower that is behind when it becomes leader would
  step forward later and expire keys early.

The module reads no clocks: `now` is monotonic seconds, and the wall clocks are arguments. As in TigerBeetle's
clock.zig, only the leader stamps, and consensus drives time.
"""

from __future__ import annotations

from collections.abc import Sequence

SLEW_MAX = 0.01
STEP_MS = 1000.0
# A difference is corrected over this time, or as far as 1 % allows. After that the rate is normal again
# unless `steer` is called.
SLEW_SECONDS = 10.0


def median(values: Sequence[int]) -> int:
    """The middle value. With an even number the lower one, so that a single fast clock has no influence."""
    return sorted(values)[(len(values) - 1) // 2]


def majority_agrees(walls: Sequence[int], voters: int) -> bool:
    """Whether a majority of all voters has a clock within one step of the median."""
    if not walls:
        return False
    middle = median(walls)
    return sum(abs(wall - middle) <= STEP_MS for wall in walls) > voters // 2


class GroupClock:
    """The group's clock as one replica knows it."""

    __slots__ = ("_base_at", "_base_ms", "_last_ms", "_rate", "_stamped", "_term")

    def __init__(self, now: float, stamp_ms: int = 0) -> None:
        """stamp_ms: the last stamp in the state; 0: there is none."""
        self._base_ms = float(stamp_ms)
        self._base_at = now
        self._last_ms = stamp_ms
        self._rate = 1.0
        self._stamped = False
        self._term = 0  # of the latest entry

    def seen(self, stamp_ms: int, now: float, term: int = 0) -> None:
        """An entry of another leader was applied: continues from its stamp.

        If an earlier entry of the same term has led to a later time, the clock continues from there. term: 0
        for the last stamp of a state.
        """
        known_ms = self._reading(now) if term == self._term else 0.0
        self._term = term
        self._last_ms = max(self._last_ms, stamp_ms)
        self._base_ms = max(float(self._last_ms), known_ms)
        self._base_at = now
        self._rate = 1.0 - SLEW_MAX  # the leader's clock may be running slow

    def estimate(self, now: float) -> int:
        """The present stamp as far as this replica knows. 0: the clock was never set."""
        return max(self._last_ms, int(self._reading(now)))

    def next(self, now: float) -> int:
        """The stamp for an entry that is proposed now. For leaders only."""
        self._last_ms = stamp = self.estimate(now)
        self._stamped = True
        return stamp

    def steer(self, now: float, walls: Sequence[int], voters: int) -> bool:
        """Adjusts the clock to the voters' wall clocks.

        walls: ms, as of now, with our own, without voters that are not connected. Returns False if they are
            too few; then the clock runs on unadjusted.
        """
        reading = self._reading(now)
        self._base_ms, self._base_at, self._rate = reading, now, 1.0
        if len(walls) <= voters // 2:
            return False
        target = median(walls)
        error = target - reading
        if not self._last_ms:  # the first stamp of a group
            self._base_ms = float(target)
            return True
        passed = sorted(walls, reverse=True)[
            voters // 2
        ]  # a majority has passed it, so at least one correct clock has
        if passed - reading > (STEP_MS if self._stamped else 0) and majority_agrees(walls, voters):
            self._base_ms = float(passed)
            return True
        self._rate = 1.0 + max(-SLEW_MAX, min(SLEW_MAX, error / 1000.0 / SLEW_SECONDS))
        return True

    def _reading(self, now: float) -> float:
        if not self._base_ms:
            return 0.0  # never set: counting from 0 would be wrong
        elapsed = max(0.0, now - self._base_at)
        return self._base_ms + (elapsed + min(elapsed, SLEW_SECONDS) * (self._rate - 1.0)) * 1000.0

    def __repr__(self) -> str:
        return f"<GroupClock last {self._last_ms} ms, rate {self._rate:.4f}>"
