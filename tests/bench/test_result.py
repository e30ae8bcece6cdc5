"""From rounds to the result of a row."""

from __future__ import annotations

import json
import random

import pytest

from bench import spread
from bench.result import HEADLINE, RowResult, cpu_medians, measure

pytestmark = pytest.mark.extended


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


def test_a_difference_within_the_noise_is_reported_as_noise():
    assert str(spread.of_ratios([1.0, 1.02, 1.04], [1.0] * 3)) == "1.020 ± 5.0 %, within the noise"
    assert str(spread.of_ratios([1.10, 1.12, 1.14], [1.0] * 3)) == "1.120 ± 4.5 %"


def test_a_measure_without_its_peer_is_not_compared():
    assert measure("rate", "operations/s", [60.0]).ratio is None


def row(*measures, skipped=""):
    return RowResult("put-256", list(measures), skipped=skipped)


RATE = measure("rate", "operations/s", [60.0], [10.0], "etcd")
P99 = measure("p99", "ms", [3.0], [1.0], "etcd")


def test_a_row_without_its_peer_is_not_shown():
    assert row(RATE, skipped="etcd is not installed").verdict == "NOT SHOWN: etcd is not installed"


def test_the_main_figure_is_at_the_top_level():
    """The other figures are under `also`."""
    written = json.loads(json.dumps(row(RATE, P99).as_json(), allow_nan=False))

    names = ("row", "ours", "peer", "ratio", "unit", "min", "max")
    assert [written[name] for name in names] == ["put-256", 60.0, 10.0, 6.0, "operations/s", 60.0, 60.0]
    assert [each["what"] for each in written["also"]] == ["p99"]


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
    assert row(RATE, P99).summary().split(maxsplit=1) == [
        "put-256",
        "rate 60 operations/s; etcd 10; ratio 6: measured",
    ]
