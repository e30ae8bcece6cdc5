"""Adds up the counters of a namespace, and estimates percentiles from their buckets."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from holdfast.v1.placement_pb2 import NamespaceCounts

COUNTS: Final = ("reads", "writes", "read_bytes", "write_bytes", "hits", "misses", "evictions", "expiries")

Sums = Counter[Any]
"""Counters by name.

Refusals and evictions are also counted by (name, cause), and reads and writes by (name, latency bucket).
"""


def sums_of(counts: NamespaceCounts) -> Sums:
    """Converts a namespace's counters to a form that can be added and subtracted."""
    sums = Sums({name: getattr(counts, name) for name in COUNTS[2:]})
    for name in ("reads", "writes"):
        sums[name] = sum(getattr(counts, name))
        sums.update({(name, at): count for at, count in enumerate(getattr(counts, name)) if count})
    for refusals in counts.refusals:
        sums["refusals"] += refusals.count
        sums["refusals", f"limits.{refusals.limit}" if refusals.limit else refusals.reason] += refusals.count
    sums.update({("evictions", cause): count for cause, count in counts.evictions_by_cause.items() if count})
    return sums


def percentile_ms(sums: Sums, name: str, bounds_s: Sequence[float], percent: int) -> float | None:
    """Estimates a latency percentile in ms, or returns None if there were no operations.

    It interpolates within a bucket, as Prometheus does. Beyond the last bound, it returns that bound.
    """
    if not sums[name]:
        return None
    left, lower = sums[name] * percent / 100, 0.0
    for bucket, upper in enumerate(bounds_s):
        if left <= (count := sums[name, bucket]):
            return round(1000 * (lower + (upper - lower) * left / count), 3)
        left, lower = left - count, upper
    return 1000 * lower
