"""Each rule of the loss of a region can fail, and what is allowed passes."""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import replace

import pytest
from holdfast_chaos.history.key_writes import Write
from holdfast_chaos.regions.judge import Arrival, Limits, Observed, judge
from holdfast_chaos.verdict import Verdict

pytestmark = pytest.mark.extended

A, B = "order/a", "order/b"
LIMITS = Limits(rate=3)
GOOD = Observed(
    writes={
        A: [Write("1", 100, 110), Write("2", 200, 210), Write("5", 4900, 4910)],
        B: [Write("3", 300, 310), Write(None, 2000, 2010)],
    },
    later_writes={B: [Write("6", 9000, 9010)]},
    arrivals={A: [Arrival("2", 400)], B: [Arrival("3", 450)]},
    measured_ms=(0, 1000),
    failed_ms=5000,
    promotion_s=3,
    complete_until_ms=4800,
    promoted={A: "2"},
    returned={A: "2", B: "6"},
    counts=Counter(syncs_with_a_point_of_the_other_region=1),
)


def test_writes_after_the_named_time_may_be_lost():
    """They are counted."""
    result = judge(GOOD, LIMITS)

    assert (result.verdict, result.figures["keys_lost_after_that_time"]) == (Verdict.VALID, 1)


def test_a_write_arrives_with_itself_or_a_later_one():
    """An earlier one does not count, so a write that never arrives has an infinite lag."""
    assert GOOD.lags_ms() == [140, 190, 290]
    assert replace(GOOD, arrivals={A: [Arrival("1", 400)]}).lags_ms() == [290, math.inf, math.inf]


@pytest.mark.parametrize(
    ("change", "rule"),
    [
        ({"arrivals": {**GOOD.arrivals, B: [Arrival("3", 900)]}}, "lag"),
        ({"arrivals": {A: GOOD.arrivals[A]}}, "lag"),
        ({"promotion_s": 31}, "slow"),
        ({"late_commands": ["mirror create shop"]}, "slow"),
        ({"complete_until_ms": 2900}, "gap"),
        ({"complete_until_ms": 4950}, "missing"),
        ({"promoted": {A: "1"}, "returned": None}, "missing"),
        ({"promoted": {A: "2", B: "3"}}, "missing"),
        ({"promoted": {A: "2", "order/c": "7"}, "returned": None}, "invented"),
        ({"returned": {A: "5", B: "6"}}, "back"),
        ({"returned": {A: "2"}}, "back"),
        ({"differences": {"keys": ["a is 1 and 2"]}}, "copy"),
        ({"wrong_devices": ["sensor-1 has {}"]}, "device"),
        ({"failures": ["promote failed"]}, "run"),
        ({"measured_ms": (0, 1900)}, "rate"),
        ({"counts": Counter()}, "too little"),
    ],
)
def test_each_rule_can_be_broken(change, rule):
    """And no other rule is blamed."""
    result = judge(replace(GOOD, **change), LIMITS)

    assert {finding.rule for finding in result.findings} == {rule}
    assert (result.verdict is Verdict.SLOW) == (rule in ("lag", "slow", "gap", "rate"))


@pytest.mark.parametrize("change", [{"arrivals": {}}, {"complete_until_ms": 8000, "promoted": None}])
def test_a_mirror_that_gets_nothing_or_names_a_time_after_the_failure_is_not_merely_slow(change):
    assert judge(replace(GOOD, **change), LIMITS).verdict is Verdict.INVALID


def test_copies_differ_by_values_and_by_keys():
    """A key may be missing on either side."""
    assert Observed().compare("keys", {"a": 1, "b": 2, "c": 3}, {"b": 2, "c": 4, "d": 5}) == 3
