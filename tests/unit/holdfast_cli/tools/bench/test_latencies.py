"""holdfast_cli.tools.bench.latencies: percentiles are never too small, and histograms can be merged."""

from __future__ import annotations

import json
import math

import pytest
from holdfast_cli.tools.bench.latencies import Latencies, greatest_of
from hypothesis import given
from hypothesis import strategies as st

MICROS = st.lists(st.integers(0, 1 << 40), min_size=1, max_size=200)


def bucket_of(micros):
    latencies = Latencies()
    latencies.add(micros)
    (bucket,) = latencies._counts
    return bucket


def of(values: list[int]) -> Latencies:
    made = Latencies()
    for value in values:
        made.add(value)
    return made


@given(st.integers(0, 1 << 40))
def test_a_latency_is_in_its_bucket(micros: int) -> None:
    """The largest latency of its bucket is at most 0.8 % above it. The next value starts a new bucket."""
    greatest = greatest_of(bucket_of(micros))

    assert micros <= greatest <= micros * 1.008
    assert bucket_of(greatest) + 1 == bucket_of(greatest + 1)


@pytest.mark.slow
@given(MICROS, st.sampled_from([0.0, 50.0, 90.0, 99.0, 99.9, 100.0]))
def test_a_percentile_is_never_too_small(values: list[int], percent: float) -> None:
    """It is at most 0.8 % above the true percentile (nearest rank), and never above the maximum."""
    true = sorted(values)[max(math.ceil(len(values) * percent / 100), 1) - 1]
    reported = of(values).percentile(percent)

    assert reported is not None
    assert true <= reported <= min(true * 1.008, max(values))


@pytest.mark.slow
@given(MICROS, MICROS)
def test_merging_equals_counting_together(some: list[int], others: list[int]) -> None:
    """Two merged histograms, one of them sent through JSON, equal one that counted everything."""
    merged = of(some)
    merged.merge(Latencies.from_wire(json.loads(json.dumps(of(others).wire()))))
    whole = of(some + others)

    assert merged.wire() == {**whole.wire(), "counts": merged.wire()["counts"]}
    assert (merged.count, merged.mean()) == (whole.count, whole.mean())
    assert [merged.percentile(p) for p in range(101)] == [whole.percentile(p) for p in range(101)]


def test_an_empty_histogram_has_no_percentile() -> None:
    """The result is None, not 0."""
    assert (Latencies().percentile(99), Latencies().mean()) == (None, None)
