"""Decides how long a rollout rests between two counts of its devices."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from holdfast.v1.rollouts_pb2 import RolloutPlan

REST_S_MIN = 0.25
REST_S_MAX = 2.0
"""The bounds of the pause between two counts of a small fleet."""
REST_FACTOR = 2
WRITING_REST_FACTOR = 5
IDLE_REST_FACTOR = 9
"""The minimum pause between two counts, as a multiple of the time that the last count took.

A rollout is idle if it lacks answers, which may last for days.
"""
CHECK_S: Final = 600.0
"""The pause after which a rollout that is stuck counts all its devices."""
CHECK_REST_FACTOR: Final = 100
"""That pause is at least so many times as long as the last such count."""


class Pace:
    """The times of one rollout's next counts.

    Attributes:
        count_at: The earliest time for any count.
        check_at: When all devices are counted again, even if nothing seems to have changed.
        unjudged_s_max: How long it may wait for a permit before it counts instead.
    """

    def __init__(self, plan: RolloutPlan, clock: Callable[[], float]) -> None:
        self.count_at = self.check_at = 0.0
        self.unjudged_s_max = max(REST_S_MAX, plan.deadline_ms / 4000)
        self._clock = clock
        self._spare_s = min(plan.soak_ms, plan.deadline_ms) / 10_000  # a delay that hardly slows a stage

    def rest_after(self, busy_s: float, rest_factor: int, *, is_whole: bool) -> None:
        """Starts the pause after a count that took `busy_s`, and that covered all devices if `is_whole`."""
        now = self._clock()
        rest_s = min(self._spare_s, max(REST_S_MAX, IDLE_REST_FACTOR * busy_s))
        self.count_at = now + max(REST_S_MIN, rest_s, rest_factor * busy_s)
        if is_whole:
            self.check_at = now + max(CHECK_S, CHECK_REST_FACTOR * busy_s)
