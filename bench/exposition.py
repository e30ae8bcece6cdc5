"""Parses /metrics (Prometheus' text format) as far as the benchmarks need it."""

from __future__ import annotations

Samples = dict[str, dict[str, float]]
"""The values of metrics, by name and then by the text of their labels."""


def parsed(page: str) -> Samples:
    """Parses all samples of a page."""
    samples: Samples = {}
    for line in page.splitlines():
        if not line or line.startswith("#"):
            continue
        series, _, value = line.rpartition(" ")
        name, _, labels = series.partition("{")
        samples.setdefault(name, {})[labels.rstrip("}")] = float(value)
    return samples


def total(samples: Samples, name: str) -> float:
    """Returns the sum of a metric over all labels, or 0 if the metric is missing."""
    return sum(samples.get(name, {}).values())
