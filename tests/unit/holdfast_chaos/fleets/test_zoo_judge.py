"""Each rule of the zoo can fail, and what a slow machine causes passes."""

from __future__ import annotations

import pytest
from holdfast_chaos.fleets.zoo_judge import Observed, RolloutSnapshot, Truth, judge
from holdfast_chaos.fleets.zoo_plan import HARMS, KINDS, NEW, Device, Plan, plan_of

pytestmark = pytest.mark.extended

EARLIER = 5
UNTOUCHED, HAS_IT, IS_BACK = Truth(EARLIER), Truth(NEW, 10), Truth(EARLIER, 10)


def look(state, outcome, truth, stage=1, **counts):
    """At one device, long after it has got the value."""
    return RolloutSnapshot(state, stage, counts, 50, 51, {"a": outcome}, {"a": truth})


def rules(*looks, purpose="good", canary=1, harm="", is_away=False, shows_log=True, **more):
    plan = Plan(1, purpose, (Device("a", EARLIER, harm=harm, is_away=is_away),), canary)
    if more.pop("is_group", False):
        plan = plan._replace(has_writes=True, is_standing=True)
    return {finding.rule for finding in judge(Observed(plan, shows_log, list(looks), **more)).findings}


DONE, UNDONE = look("done", "succeeded", HAS_IT), look("undone", "undone", IS_BACK)
FIRST, GROWN = look("running", "trying", HAS_IT), look("running", "trying", HAS_IT, stage=2)
ABORTED_UNSEEN, KEPT = look("aborted", "failed", UNTOUCHED), look("undone", "kept", HAS_IT, kept=1)


@pytest.mark.parametrize(
    ("looks", "facts", "rule"),
    [
        ([DONE], {"canary": 0}, "stage"),
        ([FIRST], {"canary": 0, "purpose": "bad"}, "stage"),
        ([look("running", "pending", HAS_IT)], {}, "unjudged"),
        ([FIRST, GROWN], {"harm": "hangs", "faults": [(20, 30)]}, "growth"),
        ([look("done", "failed", HAS_IT)], {"harm": "hangs"}, "growth"),
        ([look("done", "trying", HAS_IT, trying=1)], {}, "growth"),
        ([look("done", "succeeded", UNTOUCHED)], {}, "succeeded"),
        ([look("running", "succeeded", HAS_IT)], {"harm": "cut"}, "succeeded"),
        ([look("aborted", "undone", HAS_IT)], {}, "undone"),
        ([look("undone", "failed", HAS_IT, kept=1)], {}, "undone"),
        ([look("undone", "kept", HAS_IT)], {}, "undone"),
        ([look("aborted", "undone", UNTOUCHED), UNDONE], {}, "late"),
        ([ABORTED_UNSEEN, KEPT], {"is_away": True}, "late"),
        ([look("done", "overridden", HAS_IT)], {}, "overridden"),
        ([], {"reports": {"a": (NEW, EARLIER)}}, "stored"),
        ([], {"versions": {"a": (1, 2)}}, "version"),
        ([], {"refusals": {"a": "409"}}, "refused"),
        ([], {"failures": ["a worker has ended"]}, "run"),
        ([], {"reason": "1 of 1 devices failed"}, "aborted"),
        ([look("running", "succeeded", HAS_IT)], {"harm": "crashes"}, "succeeded"),
        ([look("running", "succeeded", HAS_IT)], {"harm": "reboots", "faults": [(14, 30)]}, "succeeded"),
        ([UNDONE], {"purpose": "obedient"}, "progress"),
        ([DONE, KEPT], {"purpose": "obedient"}, "progress"),
        ([FIRST], {"purpose": "obedient", "is_group": True}, "progress"),
        ([look("standing", "overridden", IS_BACK)], {"purpose": "obedient", "is_group": True}, "progress"),
        ([look("standing", "overridden", IS_BACK)], {"purpose": "bad", "is_group": True}, "stage"),
        ([FIRST, look("standing", "trying", HAS_IT)], {"harm": "hangs", "is_group": True}, "growth"),
        ([look("aborted", "trying", HAS_IT)], {"canary": 0, "is_group": True}, "stage"),
        (
            [FIRST, look("running", "overridden", HAS_IT, stage=2)],
            {"harm": "hangs", "is_group": True},
            "growth",
        ),
    ],
)
def test_each_rule_can_fail(looks, facts, rule):
    """Alone, so that none hides behind another."""
    assert rules(*looks, **facts) == {rule}


@pytest.mark.parametrize(
    ("looks", "facts"),
    [
        ([DONE, UNDONE], {"purpose": "obedient"}),
        ([look("aborted", "failed", HAS_IT), look("undone", "kept", IS_BACK, kept=1)], {}),
        ([look("running", "pending", Truth(NEW, 52))], {}),
        ([FIRST, look("running", "trying", Truth(NEW, 49), stage=2)], {"harm": "hangs"}),
        ([FIRST, GROWN], {"harm": "hangs", "faults": [(40, 46)]}),
        ([ABORTED_UNSEEN, KEPT], {"is_away": True, "shows_log": False}),
        ([DONE], {"harm": "crashes", "faults": [(10, 20)]}),
    ],
)
def test_what_the_product_cannot_avoid_passes(looks, facts):
    """A missed deadline, a fetch just after a count, a delta for a device that is off, an unseen crash."""
    assert rules(*looks, **facts) == set()


def test_a_few_seeds_have_every_kind_of_firmware():
    """Also every harm, and fields that `desired` lacks."""
    devices = [device for seed in range(35, 47) for device in plan_of(seed).devices]

    assert {kind for device in devices for kind in device.kinds} == KINDS.keys()
    assert {device.harm for device in devices} == {"", *HARMS}
    assert {device.is_desired for device in devices} == {True, False}
