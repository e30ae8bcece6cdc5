"""How rows evaluate their runs."""

from __future__ import annotations

from array import array

import pytest

from bench import unary_rows
from bench.driving import Run
from bench.mixed_row import Trial
from bench.result import measure
from bench.search import Search
from bench.turns import elections


def run(operations: int, seconds: float, errors: int = 0, **said: object) -> Run:
    return Run(operations, errors, seconds, array("d", [0.001] * 100), {}, [said])


def test_a_rate_is_kept_if_all_requests_are_answered_in_time():
    """Refused requests and late answers lower it."""
    assert Trial(100.0, 10.0, run(1000, 10.5), array("d", [0.001]), 0).kept == 1.0
    assert Trial(100.0, 10.0, run(900, 10.5), array("d", [0.001]), 0).kept == pytest.approx(0.9)
    assert Trial(100.0, 10.0, run(1000, 21.0), array("d", [0.001]), 0).kept == pytest.approx(0.5)


@pytest.mark.parametrize(
    ("p99_s", "operations", "changes", "good"),
    [(0.005, 1000, 0, True), (0.0051, 1000, 0, False), (0.004, 980, 0, False), (0.004, 1000, 1, False)],
)
def test_a_rate_needs_latency_answers_and_stable_leaders(p99_s, operations, changes, good):
    """All three conditions of the target."""
    trial = Trial(100.0, 10.0, run(operations, 10.0), array("d", [p99_s]), changes)

    assert trial.is_good is good


def test_a_unary_row_counts_the_cpu_of_all_servers_and_not_that_of_the_client():
    """A rate that meets its target does not hide a cost that misses it."""
    ours = Run(300, 0, 1.0, array("d", [0.001]), {"leader": 30.0, "node 2": 20.0, "generator": 1.0}, [])
    etcd = Run(100, 0, 1.0, array("d", [0.002]), {"etcd leader": 100.0, "generator": 900.0}, [])

    result = unary_rows.paired("unary-get-256", [ours], [etcd])

    ratios = [(each.what, each.ratio.mean) for each in result.measures]
    assert ratios == [("rate", 3), ("servers' CPU", 0.5), ("p50", 0.5), ("p99", 0.5)]
    assert result.verdict == "missed"


@pytest.mark.parametrize("limit", [0, 300, 2900, 40_000])
def test_a_search_ends_just_below_the_rate_at_which_calls_become_slow(limit):
    """A side that keeps no rate gets 0."""
    search, runs = Search(), []
    for _ in range(search.turns):
        rate = search.next_rate(runs)
        runs.append(Run(int(rate), 0, 1.0, array("d", [0.005 if rate <= limit else 0.0051]), {}, []))

    assert 0.95 * limit <= search.best(runs).rate <= limit


def test_a_failed_call_counts_as_slow():
    """Otherwise refusing would raise the rate."""
    assert [Search().is_kept(run(100, 1.0, errors)) for errors in (1, 2)] == [True, False]


def test_a_target_is_judged_by_the_median_of_the_pairs():
    """One disturbed round neither meets nor misses it."""
    assert measure("unary-put-1", "p50", "ms", [0.9, 0.9, 9.0], [1.0] * 3).met is True
    assert measure("unary-put-1", "p50", "ms", [1.1, 1.1, 0.1], [1.0] * 3).met is False


def test_elections_are_counted_by_terms():
    """Of all shards. An unknown shard starts at zero."""
    assert elections({"2": 3.0, "3": 1.0}, {"2": 3.0, "3": 1.0}) == 0
    assert elections({"2": 3.0, "3": 1.0}, {"2": 5.0, "3": 1.0, "4": 1.0}) == 3
