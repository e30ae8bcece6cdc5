"""Exact percentiles of latencies, from all samples.

A histogram with fixed buckets would save memory that is not scarce (two million samples use 17 MB), and cost
the generator about a microsecond per sample, on cores that it shares with the servers. Samples of several
generators are joined before sorting, because percentiles cannot be averaged.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from statistics import median

POINTS = (50.0, 75.0, 90.0, 95.0, 99.0, 99.5, 99.9)
"""The percentiles that are reported."""


def at(ordered: Sequence[float], percent: float) -> float:
    """Returns a percentile of sorted samples, by the nearest-rank method."""
    assert ordered, "no samples"
    assert 0 <= percent <= 100
    return ordered[max(0, math.ceil(len(ordered) * percent / 100) - 1)]


def summary_ms(ordered: Sequence[float], points: Iterable[float] = POINTS) -> dict[str, float]:
    """Converts sorted seconds to {"p50": ms, ..., "max": ms}, which is empty without samples."""
    if not ordered:
        return {}
    return {
        **{f"p{point:g}": at(ordered, point) * 1e3 for point in points},
        "max": ordered[-1] * 1e3,
    }


def medians(summaries: Iterable[Mapping[str, float]]) -> dict[str, float]:
    """Returns the median of each percentile over several rounds, omitting any that a round lacks."""
    kept = [summary for summary in summaries if summary]
    names = [name for name in (kept[0] if kept else ()) if all(name in summary for summary in kept)]
    return {name: median(summary[name] for summary in kept) for name in names}


def read(paths: Iterable[Path]) -> array[float]:
    """Reads and sorts the samples of these files, which hold seconds as float64."""
    together = array("d")
    for path in paths:
        together.frombytes(path.read_bytes())
    return array("d", sorted(together))


def write(samples: array[float], path: Path) -> None:
    path.write_bytes(samples.tobytes())
