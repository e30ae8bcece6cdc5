"""The checker of availability: whether a run counts, and how the cluster recovers."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast_chaos.checkers import availability
from holdfast_chaos.checkers.availability import Demands, Fault, faults_of
from holdfast_chaos.history.record import RecordError
from holdfast_chaos.verdict import Verdict

from tests.unit.holdfast_chaos.records import NS, Script, busy, fault, rules

pytestmark = pytest.mark.extended


def judged(script: Script, **demands: Any) -> Any:
    return availability.check(script.operations, script.notes, Demands(**demands))


def test_a_valid_run_recovers_within_the_bound():
    """Operations succeed before, during and after the fault."""
    told = judged(fault(busy((0, 1000), (1300, 9000)), 1000, 1200), nemeses=("kill",))

    assert told.verdict is Verdict.VALID
    (figures,) = told.figures["by_fault"]
    assert (figures["recovery_ms"], figures["without_write_ms"]) == (101.0, 200.0)


def test_a_late_recovery_is_slow():
    """If the record ends before any success, nobody knows whether there would have been one."""
    late = fault(busy((0, 1000), (3500, 9000)), 1000, 1200)
    never = fault(busy((0, 1000)).refused("put", "y", at=(8000, 9000)), 1000, 1200)

    assert rules(judged(late, ok_share_min=0.0)) == ["recovery", "recovery"]
    assert judged(late, ok_share_min=0.0).verdict is Verdict.SLOW
    assert judged(never).verdict is Verdict.UNKNOWN
    assert rules(judged(late, recovery_ms=5000.0)) == []


def test_a_cluster_that_does_not_recover_in_a_minute_is_stuck():
    never = fault(busy((0, 1000)).refused("put", "y", at=(62_000, 63_000)), 1000, 1200)
    at_last = fault(busy((0, 1000), (62_000, 63_000)), 1000, 1200)

    for script in (never, at_last):
        assert (judged(script).verdict, rules(judged(script))[0]) == (Verdict.INVALID, "stuck")


def test_recovery_needs_quiet_time():
    """Nothing is promised while another fault is active, or if one begins within the bound."""
    overlapping = fault(fault(busy((0, 1000), (5000, 9000)), 1000, 1200), 1100, 4900, number=2)
    soon = fault(fault(busy((0, 1000), (5000, 9000)), 1000, 1200), 2000, 4900, number=2)

    assert rules(judged(overlapping)) == []
    assert rules(judged(soon)) == []


def test_a_minority_fault_has_a_bound_for_outages():
    """If the run sets one."""
    script = fault(busy((0, 1000), (2500, 9000)), 1000, 3000, minority=True)

    assert rules(judged(script)) == []
    assert rules(judged(script, minority_gap_ms=500.0)) == ["minority", "minority"]


def test_a_run_with_too_few_operations_is_void():
    """Too few in total, none in a phase, or too small a share of successes."""
    few = judged(fault(busy((0, 20)), 4000, 5000), recovery_ms=9000.0)
    silent = judged(fault(busy((0, 1000), (1300, 9000)), 0, 1200))
    refused = fault(busy((0, 1000), (2000, 9000)), 1000, 1900)
    for at in range(1000, 1900):
        refused.refused("put", "y", at=(at, at + 1))

    assert (few.verdict, rules(few)) == (Verdict.VOID, ["operations"])
    assert (silent.verdict, rules(silent)) == (Verdict.VOID, ["share"])
    assert rules(judged(refused)) == ["share"]


def test_a_failed_condition_counts_for_the_share_of_answers():
    """It is a definite answer."""
    script = fault(busy((0, 1000), (2000, 9000)), 1000, 1900)
    for at in range(1000, 1900):
        script.refused("put", "y", at=(at, at + 1), error="CONDITION_FAILED", revision=1)

    assert rules(judged(script)) == []


def test_a_failed_condition_is_an_answer():
    """A refusal because of a missing leader is not."""
    script = Script()
    for at in range(0, 1000, 100):
        script.put("x", at=(at, at + 1))
        script.refused("put", "y", at=(at, at + 1), error="CONDITION_FAILED", revision=1)
        script.refused("put", "z", at=(at, at + 1))

    assert rules(judged(script, operations_min=20)) == []
    assert rules(judged(script, operations_min=21)) == ["operations"]


def test_the_rate_covers_the_time_of_faults():
    """Answers before and after it do not count. Outages do, and the figures show them."""
    script = fault(busy((0, 2000), (4000, 9000), step=5), 1000, 4100)
    figures = judged(script).figures

    assert (figures["outage_s"], figures["answered_per_s"]) == (2.0, 151.9)
    assert figures["answered_per_s_outside_outages"] == pytest.approx(411, abs=2)
    assert rules(judged(script, rate_min=150.0)) == []
    assert rules(judged(script, rate_min=152.0)) == ["rate"]
    assert judged(script, rate_min=152.0).verdict is Verdict.SLOW
    assert rules(judged(busy((0, 2000), (4000, 9000)), rate_min=150.0)) == []


def slow(*, took: float, noted: bool, level: str = "LINEARIZABLE") -> Script:
    """A minority fault from 1000 to 4000, during which one shard does not answer from 2000 on."""
    script = fault(busy((0, 2000), (2000 + int(took), 9000)), 1000, 4000, minority=True)
    script.note("shard", {"start": "k", "end": "l"}, at=0, group=2)
    script.note("shard", {"start": "l", "end": ""}, at=0, group=3)
    for _ in range(30):
        script.get("x", at=(2000, 2000 + took), level=level)
    if noted:
        script.note("leader", {"term": 2}, at=2000 + took + 300, group=2, node=3)
    return script


def test_a_minority_fault_has_a_bound_for_latency():
    """If the run sets one for the p99."""
    assert rules(judged(slow(took=900, noted=False))) == []
    assert rules(judged(slow(took=900, noted=False), p99_ms=500.0)) == ["latency"]
    assert rules(judged(slow(took=400, noted=False), p99_ms=500.0)) == []


def test_an_election_excuses_the_operations_that_wait_for_it():
    """Elections of other groups do not, and reads at ANY need no leader."""
    saved = slow(took=900, noted=True)
    result = judged(saved, p99_ms=500.0)
    other = slow(took=900, noted=False).note("leader", {"term": 2}, at=3200, group=3, node=3)
    long_ago = slow(took=900, noted=False).note("leader", {"term": 2}, at=4600, group=2, node=3)
    weak = slow(took=900, noted=True, level="ANY")

    assert rules(result) == []
    (figures,) = result.figures["by_fault"]
    assert (figures["p99_all_ms"], figures["p99_ms"]) == (900.0, 1.0)
    assert rules(judged(other, p99_ms=500.0)) == ["latency"]
    assert rules(judged(long_ago, p99_ms=500.0)) == ["latency"]
    assert rules(judged(weak, p99_ms=500.0)) == ["latency"]


def test_latency_is_checked_only_in_single_minority_faults():
    """Not if another fault overlaps, if a majority is down, or if there are few operations."""
    script = slow(took=900, noted=False)
    two = fault(slow(took=900, noted=False), 3900, 4100, number=2)
    majority = fault(busy((0, 2000), (2900, 9000)), 1000, 4000)
    for _ in range(30):
        majority.get("x", at=(2000, 2900))
    few = fault(Script(), 1000, 4000, minority=True)
    for at in range(1000, 4000, 100):
        few.put("x", at=(at, at + 900))

    assert rules(judged(script, p99_ms=500.0)) == ["latency"]
    assert rules(judged(two, p99_ms=500.0)) == []
    assert rules(judged(majority, p99_ms=500.0)) == []
    assert rules(judged(few, p99_ms=500.0, operations_min=1, ok_share_min=0.0)) == ["share", "share"]


def test_a_fault_without_proof_makes_the_run_void():
    """Each fault must prove its effect, and each nemesis of the run must begin."""
    unproved = judged(fault(busy((0, 1000), (1300, 9000)), 1000, 1200, proof=False))
    absent = judged(fault(busy((0, 1000), (1300, 9000)), 1000, 1200), nemeses=("kill", "pause"))

    assert (unproved.verdict, rules(unproved)) == (Verdict.VOID, ["not fired"])
    assert (absent.verdict, rules(absent)) == (Verdict.VOID, ["not fired"])


def test_an_overtaken_fault_needs_no_proof():
    """If another fault overlapped it, and its nemesis had an effect at another time."""

    def run(*, beside: bool, fired: bool) -> Any:
        script = fault(busy((0, 9000)), 1000, 1200, proof=False)
        fault(script, 1100 if beside else 1300, 1400, name="pause", number=2)
        fault(script, 4000, 4100, number=3, proof=fired)
        return judged(script)

    told = run(beside=True, fired=True)
    assert (told.verdict, told.figures["overtaken"]) == (Verdict.VALID, 1)
    assert rules(run(beside=False, fired=True)) == ["not fired"]
    assert rules(run(beside=True, fired=False)) == ["not fired", "not fired"]


def test_faults_are_read_from_notes():
    """A fault that was never healed lasts until the end. Healing without a beginning is an error."""
    open_ended = fault(Script(), 5, None, minority=True)

    assert faults_of(open_ended.notes, 99 * NS) == (Fault("kill", 5 * NS, 99 * NS, 1, is_minority=True),)
    with pytest.raises(RecordError, match="has no note of its beginning"):
        faults_of(Script().note("fault", {"id": 1, "phase": "healed"}, at=1).notes, 0)
