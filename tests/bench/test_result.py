"""From rounds to the result of a row."""

from __future__ import annotations

import json
import random

import pytest

from bench import spread
from bench.result import HEADLINE, RowResult, cpu_medians, measure
from bench.targets import Target


def test_a_spread_has_median_minimum_and_maximum():
    """Unlike a mean, the median ignores one disturbed round."""
    assert spread.of([10.0, 1.0, 3.0]) == (3.0, 1.0, 10.0)


def test_ratios_are_computed_round_by_round():
    """A machine that slows down between two rounds changes both figures, but not the ratio."""
    assert spread.of_ratios([60.0, 30.0], [10.0, 5.0]) == pytest.approx((6.0, 1.0))


def test_a_round_without_a_partner_has_no_ratio():
    """An interrupted run keeps its complete rounds. The noise of one is unknown, not zero."""
    assert str(spread.of_ratios([60.0, 30.0], [10.0])) == "6, noise unknown"


@pytest.mark.parametrize("rounds", [2, 5, 11, 30])
def test_the_noise_covers_the_true_ratio_in_95_of_100_comparisons(rounds):
    """With rounds that scatter by 5 %."""
    dice = random.Random(1)

    def ratio():
        return spread.of_ratios([2 * dice.lognormvariate(0, 0.05) for _ in range(rounds)], [1.0] * rounds)

    assert 930 <= sum(ratio().may_be(2) for _ in range(1000)) <= 970


def test_a_difference_within_the_noise_is_called_so():
    """The difference from the other side, and that from the target."""
    assert str(spread.of_ratios([1.0, 1.02, 1.04], [1.0] * 3)) == "1.020 ± 5.0 %, within the noise"
    assert str(spread.of_ratios([1.10, 1.12, 1.14], [1.0] * 3)) == "1.120 ± 4.5 %"

    close, clear = (
        row(measure("put-256", "rate", "operations/s", [least, least + 1], [10.0, 10.0], "etcd")).lines()[1]
        for least in (40.0, 80.0)
    )
    assert close.endswith("[>= 4x: met, but the target is within the noise]")
    assert clear.endswith("[>= 4x: met]")


def test_a_rate_is_compared_by_its_ratio():
    """put-256: at least four times etcd's rate."""
    assert measure("put-256", "rate", "operations/s", [40.0], [10.0], "etcd").met is True
    assert measure("put-256", "rate", "operations/s", [39.0], [10.0], "etcd").met is False


def test_a_latency_has_a_maximum():
    """put-1: at most 1.3 times etcd's."""
    assert measure("put-1", "p50", "ms", [1.3], [1.0], "etcd").met is True
    assert measure("put-1", "p50", "ms", [1.4], [1.0], "etcd").met is False


def test_an_absolute_bound_needs_no_peer():
    """snapshot-stall: at most 20 ms."""
    assert measure("snapshot-stall", "longest stall", "ms", [20.0]).met is True
    assert measure("snapshot-stall", "longest stall", "ms", [20.1]).met is False


def test_a_measure_without_its_peer_is_not_compared():
    """It has neither met nor missed its target."""
    assert measure("put-256", "rate", "operations/s", [60.0]).met is None


def row(*measures, skipped=""):
    return RowResult("put-256", list(measures), skipped=skipped)


GOOD = measure("put-256", "rate", "operations/s", [60.0], [10.0], "etcd")
BAD = measure("put-256", "p99 against its p50", "ms", [3.0], [1.0], "etcd")
UNJUDGED = measure("put-256", "p50", "ms", [3.0], [1.0], "etcd")


@pytest.mark.parametrize(
    ("result", "verdict"),
    [
        (row(GOOD, UNJUDGED), "met"),
        (row(GOOD, BAD), "missed"),
        (row(GOOD, skipped="etcd is not installed"), "NOT SHOWN: etcd is not installed"),
        (row(UNJUDGED), "NOT SHOWN: no target could be checked"),
        (row(measure("put-256", "rate", "operations/s", [60.0])), "NOT SHOWN: no target could be checked"),
    ],
)
def test_a_row_is_met_if_all_its_targets_are(result, verdict):
    """Without its peer a row is not shown."""
    assert result.verdict == verdict


def test_the_main_figure_is_at_the_top_level():
    """The other figures are under `also`."""
    written = json.loads(json.dumps(row(GOOD, BAD).as_json(), allow_nan=False))

    names = ("row", "ours", "peer", "ratio", "unit", "min", "max")
    assert [written[name] for name in names] == ["put-256", 60.0, 10.0, 6.0, "operations/s", 60.0, 60.0]
    assert [each["what"] for each in written["also"]] == ["p99 against its p50"]


def test_a_row_that_could_not_run_has_all_fields():
    """They are null."""
    written = RowResult("put-256", [], skipped="etcd is not installed").as_json()

    assert {name: written[name] for name in HEADLINE} == dict.fromkeys(HEADLINE)


def test_cpu_time_is_the_median_by_process():
    """Over the rounds in which the process took part."""
    assert cpu_medians([{"leader": 1.0, "node 2": 5.0}, {"leader": 3.0, "node 3": 7.0}]) == {
        "leader": 2.0,
        "node 2": 5.0,
        "node 3": 7.0,
    }


def test_the_summary_has_the_main_figure_and_the_verdict():
    assert row(GOOD, BAD).summary().split(maxsplit=1) == [
        "put-256",
        "rate 60 operations/s; etcd 10; ratio 6: missed",
    ]


def test_a_target_is_readable():
    """As shown in tables."""
    assert str(Target(6, at_least=True)) == ">= 6x"
    assert str(Target(5, at_least=False, of_ratio=False, unit="ms")) == "<= 5 ms"
