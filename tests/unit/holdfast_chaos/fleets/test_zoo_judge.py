"""Each rule of the zoo can fail, and what a slow machine causes passes."""

from __future__ import annotations

import pytest
from holdfast_chaos.fleets.zoo_device import Truth
from holdfast_chaos.fleets.zoo_judge import Observed, RolloutSnapshot, judge, summary
from holdfast_chaos.fleets.zoo_listing import Audit, Entry, Intent
from holdfast_chaos.fleets.zoo_plan import NEW, Device, Plan

pytestmark = pytest.mark.extended

EARLIER = 5
UNTOUCHED, HAS_IT, IS_BACK = Truth(EARLIER), Truth(NEW, 10), Truth(EARLIER, 10)


def look(state, outcome, truth, stage=1, **counts):
    """At one device, long after it has got the value."""
    return RolloutSnapshot(state, stage, counts, 50, 51, {"a": outcome}, {"a": truth})


def judged(*looks, purpose="good", canary=1, harm="", is_away=False, shows_log=True, **more):
    plan = Plan(1, purpose, (Device("a", EARLIER, harm=harm, is_away=is_away),), canary)
    plan = plan._replace(patience_s=more.pop("patience_s", 0), mute_firmware=more.pop("mute_firmware", False))
    if more.pop("is_group", False):
        plan = plan._replace(has_writes=True, is_standing=True)
    return judge(Observed(plan, shows_log, list(looks), **more))


def rules(*looks, **facts):
    return {finding.rule for finding in judged(*looks, **facts).findings}


DONE, UNDONE = look("done", "succeeded", HAS_IT), look("undone", "undone", IS_BACK)
FIRST, GROWN = look("running", "trying", HAS_IT), look("running", "trying", HAS_IT, stage=2)
ABORTED_UNSEEN, KEPT = look("aborted", "failed", UNTOUCHED), look("undone", "kept", HAS_IT, kept=1)
SILENT = HAS_IT._replace(spoke_at=10)
PINGING = SILENT._replace(pinged_at=40)
TURNED_EARLY = Truth(80, 10, turned_at=10.5, turn_told_at=11, is_dialled=True)
TURNED_LATE = TURNED_EARLY._replace(turned_at=13, turn_told_at=14)
HELD_UP = HAS_IT._replace(longest_visit_s=9)
UNLISTED = Audit("drifted", (Entry(Device("a", EARLIER), TURNED_LATE, Intent(NEW), NEW, None),))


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
        ([look("standing", "overridden", IS_BACK)], {"purpose": "bad", "is_group": True}, "canary"),
        ([look("running", "silent", SILENT, stage=2)], {"purpose": "deadly", "harm": "dies"}, "canary"),
        ([look("running", "silent", SILENT, stage=2)], {"purpose": "mute"}, "canary"),
        ([look("running", "succeeded", SILENT)], {"purpose": "hourly"}, "unheard"),
        ([look("running", "succeeded", PINGING)], {"purpose": "mute", "shows_log": False}, "unheard"),
        ([look("running", "succeeded", SILENT)], {"harm": "crashes", "faults": [(10, 20)]}, "succeeded"),
        ([look("running", "succeeded", TURNED_EARLY)], {"purpose": "dials"}, "diverged"),
        ([look("running", "diverged", HAS_IT)], {"purpose": "dials"}, "diverged"),
        ([look("aborted", "failed", TURNED_EARLY)], {"purpose": "dials", "reason": "1 failed"}, "aborted"),
        ([look("aborted", "failed", SILENT)], {"purpose": "hourly", "reason": "1 failed"}, "aborted"),
        ([FIRST], {"purpose": "mute", "mute_firmware": True, "patience_s": 25}, "progress"),
        ([FIRST], {"patience_s": 35}, "progress"),
        ([], {"refused_when_full": {"a": "OUT_OF_SPACE"}}, "full"),
        ([], {"audits": [UNLISTED]}, "unlisted"),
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
        ([DONE], {"harm": "reboots", "faults": [(10, 20)]}),
        ([look("running", "silent", SILENT)], {"purpose": "deadly", "harm": "dies"}),
        ([look("done", "succeeded", SILENT)], {"purpose": "mute", "mute_firmware": True, "patience_s": 25}),
        ([look("done", "succeeded", PINGING)], {"purpose": "mute"}),
        ([look("done", "succeeded", TURNED_LATE)], {"purpose": "dials"}),
        ([look("done", "diverged", TURNED_EARLY)], {"purpose": "dials", "canary": 0}),
        ([look("aborted", "failed", HELD_UP)], {"purpose": "hourly", "reason": "1 failed", "patience_s": 25}),
    ],
)
def test_what_the_product_cannot_avoid_passes(looks, facts):
    """A missed deadline, a fetch just after a count, a delta for a device that is off, an unseen reboot."""
    assert rules(*looks, **facts) == set()


def test_a_stage_must_not_pass_a_silent_device_beside_one_that_was_heard():
    plan = Plan(1, "hourly", (Device("a", EARLIER), Device("b", EARLIER)), 2)
    done = RolloutSnapshot(
        "done", 1, {}, 50, 51, {"a": "succeeded", "b": "silent"}, {"a": HAS_IT, "b": SILENT}
    )

    (finding,) = judge(Observed(plan, True, [done])).findings

    assert (finding.rule, finding.key) == ("growth", "b")


def test_the_summary_says_how_the_rollouts_of_each_purpose_ended():
    waiting = look("running", "silent", SILENT)
    results = [
        judged(waiting, UNDONE, purpose="deadly", harm="dies"),
        judged(waiting, DONE._replace(began_at=70), purpose="mute", returned_at=60),
        judged(DONE, purpose="mute", mute_firmware=True, audits=[UNLISTED]),
    ]

    assert summary([each.figures for each in results]).splitlines() == [
        "deadly: 1 stopped at the canary",
        "mute: 1 waited and finished",
        "mute with its option: 1 finished",
        "devices: 3 in all, 0 grpc, 0 unseen",
        "audited: 0 same, 1 differs, 0 unreported, 0 restored, 0 doubted",
    ]


def test_a_listing_that_agrees_late_is_slow():
    assert judged(DONE, UNDONE, late_audits=["undone"]).verdict == "slow"
