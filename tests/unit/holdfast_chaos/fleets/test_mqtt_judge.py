"""Each rule of a run with MQTT devices can fail, and what is allowed passes."""

from __future__ import annotations

import pytest
from holdfast_chaos.fleets.mqtt_judge import FAULTS, QUIET, UPGRADE, AppliedValue, Change, Observed, judge

pytestmark = pytest.mark.extended

IN_TIME = [(value, 1000 * value + 50) for value in range(7)]


def observed(taken, reported=6):
    """One device, which gets the value N at second N."""
    rounds = enumerate((QUIET, *FAULTS), 1)
    changes = [Change("d", value, fault, 1000 * value, 1000 * value + 900) for value, fault in rounds]
    down_ms = {each.fault: (each.sent_ms - 10, each.sent_ms + 10) for each in changes[1:]}
    return Observed(changes, {"d": [AppliedValue(*each) for each in taken]}, down_ms, {"d": reported})


@pytest.mark.parametrize(
    ("taken", "reported", "rules"),
    [
        (IN_TIME, 6, []),
        ([*IN_TIME, (6, 9000)], 6, []),
        ([*IN_TIME[:6], (6, 6800)], 6, []),
        ([*IN_TIME[:6], (6, 6950)], 6, ["missed"]),
        ([*IN_TIME[:3], *IN_TIME[4:]], 6, ["missed"]),
        ([(1, 1100), *IN_TIME[2:]], 6, ["slow"]),
        ([*IN_TIME, (5, 7000), (6, 7001)], 6, ["back"]),
        ([*IN_TIME, (7, 7000)], 7, ["invented"]),
        (IN_TIME, 5, ["report"]),
    ],
)
def test_each_rule_can_fail(taken, reported, rules):
    """A delta may be repeated, and may be slow during a fault."""
    result = judge(observed(taken, reported))

    assert [finding.rule for finding in result.findings] == rules
    assert (result.verdict == "slow") == (rules == ["slow"])


def test_an_upgrade_without_changes_during_its_steps_proves_nothing():
    seen = observed(IN_TIME)
    seen.faults = (*UPGRADE, *FAULTS)

    assert judge(seen).verdict == "void"


def test_a_run_that_proves_nothing_does_not_pass():
    """A failed step, or a fault without a change while it lasts."""
    failed, short, early = observed(IN_TIME), observed(IN_TIME[:6], 5), observed(IN_TIME)
    failed.failures.append("a worker ended")
    short.changes.pop()
    early.down_ms[FAULTS[0]] = 2500, 2600

    assert [judge(seen).verdict for seen in (failed, short, early)] == ["invalid", "void", "void"]
