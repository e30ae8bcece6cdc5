"""A histogram of latencies that is cheap to add to, and that can be merged over processes.

Latencies are whole microseconds. Up to 255 each value has its own bucket; above that a bucket is less than
0.8 % wide. A percentile is therefore never too small, and at most 0.8 % too large. The maximum is exact.

The buckets are laid out as in HdrHistogram. Its Python library takes several times as long for each value and
needs a compiled extension, while this takes a shift and an addition.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any, Final

BITS: Final = 8  # significant bits of a value that its bucket keeps
HALF: Final = 1 << (BITS - 1)


def greatest_of(bucket: int) -> int:
    """Returns the largest latency, in microseconds, that falls into a histogram bucket."""
    if bucket < 2 * HALF:
        return bucket
    shift = bucket // HALF - 1
    return ((bucket - shift * HALF + 1) << shift) - 1


class Latencies:
    """A histogram of operation latencies, in microseconds."""

    __slots__ = ("_counts", "count", "max_us", "sum_us")

    def __init__(self) -> None:
        self.count = 0
        self.sum_us = 0
        self.max_us = 0
        self._counts: dict[int, int] = {}

    def add(self, micros: int) -> None:
        """Records one latency, given in microseconds, in the histogram."""
        shift = micros.bit_length() - BITS
        bucket = micros if shift <= 0 else shift * HALF + (micros >> shift)
        counts = self._counts
        counts[bucket] = counts.get(bucket, 0) + 1
        self.count += 1
        self.sum_us += micros
        if micros > self.max_us:  # noqa: PLR1730 max() takes three times as long
            self.max_us = micros

    def merge(self, other: Latencies) -> None:
        """Adds the counts of another histogram."""
        counts = self._counts
        for bucket, count in other._counts.items():
            counts[bucket] = counts.get(bucket, 0) + count
        self.count += other.count
        self.sum_us += other.sum_us
        self.max_us = max(self.max_us, other.max_us)

    def percentile(self, percent: float) -> int | None:
        """Returns a percentile of the latencies in microseconds, or None if there are none."""
        rank = max(math.ceil(self.count * percent / 100), 1)
        seen = 0
        for bucket in sorted(self._counts):
            seen += self._counts[bucket]
            if seen >= rank:
                return min(greatest_of(bucket), self.max_us)
        return None

    def mean(self) -> float | None:
        """Returns the mean in microseconds, or None if there were no operations."""
        return self.sum_us / self.count if self.count else None

    def wire(self) -> dict[str, Any]:
        """Returns the histogram in a JSON-serializable form."""
        return {"sum_us": self.sum_us, "max_us": self.max_us, "counts": self._counts}

    @classmethod
    def from_wire(cls, wire: Mapping[str, Any]) -> Latencies:
        """Rebuilds a histogram from the result of `wire`, whose bucket numbers JSON has turned into text."""
        latencies = cls()
        latencies._counts = {int(bucket): count for bucket, count in wire["counts"].items()}
        latencies.count = sum(latencies._counts.values())
        latencies.sum_us, latencies.max_us = wire["sum_us"], wire["max_us"]
        return latencies

    def __repr__(self) -> str:
        return f"<Latencies of {self.count}, max {self.max_us} us>"
