"""Percentiles are exact, and use the samples of all generators."""

from __future__ import annotations

from array import array

import pytest

from bench import percentiles

pytestmark = pytest.mark.extended


@pytest.mark.parametrize(
    ("percent", "expected"),
    [(0, 1.0), (50, 50.0), (99, 99.0), (99.9, 100.0), (100, 100.0), (0.5, 1.0), (1.5, 2.0)],
)
def test_a_percentile_is_a_measured_sample(percent, expected):
    """Nearest rank, without interpolation."""
    assert percentiles.at([float(n) for n in range(1, 101)], percent) == expected


def test_one_sample_is_every_percentile():
    """The smallest possible run."""
    assert {percentiles.at([0.25], p) for p in (0, 50, 99.9, 100)} == {0.25}


def test_a_summary_is_in_milliseconds():
    """With a name for each percentile, and the maximum at the end."""
    summary = percentiles.summary_ms([0.001, 0.002, 0.003, 0.004], (50.0, 99.9))

    assert summary == {"p50": 2.0, "p99.9": 4.0, "max": 4.0}


def test_no_samples_give_no_summary():
    """A latency of zero would be wrong."""
    assert percentiles.summary_ms([]) == {}


def test_samples_of_several_generators_are_joined(tmp_path):
    """The percentile of all samples is not the mean of percentiles."""
    percentiles.write(array("d", [3.0, 1.0]), tmp_path / "0")
    percentiles.write(array("d", [2.0]), tmp_path / "1")

    assert list(percentiles.read([tmp_path / "0", tmp_path / "1"])) == [1.0, 2.0, 3.0]


def test_medians_skip_missing_percentiles():
    """Only percentiles that every round has are used."""
    rounds = [{"p50": 1.0, "p99": 9.0}, {"p50": 3.0}, {}, {"p50": 2.0}]

    assert percentiles.medians(rounds) == {"p50": 2.0}
