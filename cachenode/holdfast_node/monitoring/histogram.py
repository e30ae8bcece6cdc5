"""Counts durations in the buckets that all histograms of a node share."""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

SECONDS: Final = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025),
    *(0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
)
"""The upper bounds of the buckets. One more bucket has no bound."""


class Histogram:
    __slots__ = ("_sum", "counts")

    def __init__(self) -> None:
        self.counts = [0] * (len(SECONDS) + 1)
        self._sum = 0.0

    def add(self, seconds: float, count: int = 1) -> None:
        """Records `count` occurrences of a duration."""
        self.counts[bisect_left(SECONDS, seconds)] += count
        self._sum += seconds * count

    def copy(self) -> Histogram:
        other = Histogram()
        other.counts, other._sum = self.counts.copy(), self._sum
        return other

    @property
    def total(self) -> int:
        """The number of recorded durations."""
        return sum(self.counts)

    def buckets(self) -> tuple[list[tuple[str, float]], float]:
        """Returns the cumulative counts by upper bound, as Prometheus expects them, and the sum."""
        cumulative: list[tuple[str, float]] = []
        so_far = 0
        for bound, count in zip((*map(str, SECONDS), "+Inf"), self.counts, strict=True):
            so_far += count
            cumulative.append((bound, float(so_far)))
        return cumulative, self._sum
