"""From a record to its verdict."""

from __future__ import annotations

import pytest
from holdfast_chaos import record_check
from holdfast_chaos.plan.workload_generators import GENERATORS
from holdfast_chaos.record_check import WORKLOADS, Budget, check_record
from holdfast_chaos.verdict import Verdict, overall

from tests.unit.holdfast_chaos.records import Script

pytestmark = pytest.mark.extended

NO_DEMANDS = {"settings": {"demands": {"operations_min": 1}}}


def good() -> Script:
    return Script().put("a", at=(0, 1), revision=1).get("a", at=(2, 3), revision=1)


def test_every_workload_has_checkers():
    assert set(WORKLOADS) == set(GENERATORS)
    assert {name for names in WORKLOADS.values() for name in names} <= set(record_check.CHECKERS)


def test_a_good_record_is_valid():
    """The checkers of its workload run, and availability."""
    told = check_record(good().record(**NO_DEMANDS))

    assert [j.checker for j in told] == ["linearizability", "values", "guarantees", "availability"]
    assert overall(told) is Verdict.VALID


def test_one_violation_makes_the_record_invalid():
    """Even if all other checkers pass."""
    script = good().put("b", at=(4, 5), revision=2).get("a", at=(6, 7), revision=1)

    assert overall(check_record(script.record(**NO_DEMANDS))) is Verdict.INVALID


def test_a_failing_checker_makes_the_result_unknown():
    """Here the header does not name the accounts of the bank."""
    told = {j.checker: j for j in check_record(good().record("bank", **NO_DEMANDS))}

    assert told["bank"].verdict is Verdict.UNKNOWN
    assert "accounts" in told["bank"].findings[0].message


def test_watches_without_a_reference_are_void():
    """The shards no longer had their history. The finding has the reason."""
    script = good().note("watch-open", {"watch": "w"}, at=1)
    script.note(
        "watch-event", {"watch": "w", "kind": "PUT", "value": "a"}, at=2, key="k", group=1, revision=1
    )
    script.note("changes-gone", {"text": "COMPACTED"}, at=9)
    told = {j.checker: j for j in check_record(script.record("watch", **NO_DEMANDS))}

    assert told["watch"].verdict is Verdict.VOID
    assert told["watch"].findings[0].message == "COMPACTED"


def test_a_stuck_watch_of_all_changes_is_a_violation():
    """A watch on a healed cluster must not get stuck."""
    script = good()
    script.note("changes-stuck", {"text": "stuck at 7"}, at=9)
    told = {j.checker: j for j in check_record(script.record("watch", **NO_DEMANDS))}

    assert told["watch"].verdict is Verdict.INVALID
    assert [(f.rule, f.message) for f in told["watch"].findings] == [("stuck", "stuck at 7")]


def test_an_unknown_workload_makes_the_result_unknown():
    assert overall(check_record(good().record("chess"))) is Verdict.UNKNOWN


def test_a_small_budget_makes_the_result_unknown():
    assert overall(check_record(good().record(**NO_DEMANDS), Budget(1))) is Verdict.UNKNOWN


def test_a_missing_nemesis_makes_the_run_void():
    """The header lists the nemeses of the run."""
    assert overall(check_record(good().record(nemeses=("kill-one",), **NO_DEMANDS))) is Verdict.VOID


def test_replicas_are_checked_if_the_record_has_notes_about_them():
    """Here two digests differ."""
    script = good()
    for node, text in ((1, "x"), (2, "y")):
        script.note("digest", {"digest": text}, at=5, node=node, group=1, applied_index=3)

    assert {j.checker: j.verdict for j in check_record(script.record(**NO_DEMANDS))}[
        "replicas"
    ] is Verdict.INVALID


@pytest.mark.parametrize("workload", sorted(WORKLOADS))
def test_an_empty_record_is_void(workload):
    """For every workload."""
    settings = {"accounts": ["a"], "balance": 1}

    assert overall(check_record(Script().record(workload, settings=settings))) is Verdict.VOID


@pytest.mark.parametrize(("nemesis", "is_late"), [("kill-all", True), ("clock-drift", False)])
def test_only_a_wrong_clock_excuses_a_late_key(nemesis, is_late):
    """A cluster without a leader must not answer at all."""
    made = Script().put("a", at=(0, 1), revision=1, ttl_ms=50).get("a", at=(300, 301), revision=1)
    for phase, at in (("begin", 10), ("proof", 11), ("healed", 20)):
        made.note("fault", {"id": 1, "name": nemesis, "phase": phase}, at=at)

    verdicts = {result.checker: result.verdict for result in check_record(made.record("ttl"))}

    assert verdicts["ttl"] is (Verdict.INVALID if is_late else Verdict.VOID)
