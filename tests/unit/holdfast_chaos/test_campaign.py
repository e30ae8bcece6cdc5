"""Campaigns: the run of each seed, the results file, and its summary."""

from __future__ import annotations

import json

import pytest
from holdfast_chaos.campaign import line_of, lines, next_seed, options_of, summary, table
from holdfast_chaos.checkers import availability
from holdfast_chaos.nemesis.registry import NEEDS_A_SPARE, NEMESES
from holdfast_chaos.plan.workload_generators import GENERATORS
from holdfast_chaos.runner import Outcome, RunOptions, plan_of
from holdfast_chaos.scenarios import DAMAGE
from holdfast_chaos.verdict import Finding, Verdict, conclude

from tests.unit.holdfast_chaos.records import busy, fault

pytestmark = pytest.mark.extended

SEEDS = range(1, 400)
LINE = {
    "seed": 4,
    "commit": "abc",
    "workload": "set",
    "nodes": 3,
    "verdict": "valid",
    "broken": [],
    "operations": 10,
    "succeeded": 9,
    "seconds": 120.0,
    "faults_s": 100.0,
    "faults": {"delay": 2},
    "recovery_ms_worst": 5.0,
}


def test_seeds_cover_everything():
    """Every workload, both cluster sizes, and every nemesis that needs no hosts or second release."""
    maintenance = {"rotate-certificate", "replace-ca", "move-node", "upgrade", "downgrade", "finalize"}
    every = [options_of(seed, RunOptions()) for seed in SEEDS]

    assert {options.workload for options in every} == set(GENERATORS)
    assert {name for options in every for name in options.nemeses} == set(NEMESES) - maintenance
    assert {options.nodes for options in every} == {3, 5}


def test_a_seed_always_gives_the_same_run():
    """Its faults fit into the time and the number of nodes."""
    for seed in SEEDS:
        options = options_of(seed, RunOptions(rate=300.0))
        assert options == options_of(seed, RunOptions(rate=300.0))
        assert options.rate == 300.0
        assert {fault.name for fault in plan_of(options)} == set(options.nemeses)
        assert options.nodes > 3 or NEEDS_A_SPARE.isdisjoint(options.nemeses)


def test_disks_are_damaged_one_at_a_time():
    """Two damaged disks could be a majority."""
    for seed in SEEDS:
        options = options_of(seed, RunOptions())
        assert options.side_by_side == 1 or not set(DAMAGE) & set(options.nemeses)


def test_a_campaign_continues_after_its_last_seed(tmp_path):
    """No run is repeated."""
    results = tmp_path / "campaign.jsonl"
    assert next_seed(lines(results), 7) == 7

    results.write_text(json.dumps(LINE) + "\n" + json.dumps({**LINE, "seed": 5}) + "\n")

    assert next_seed(lines(results), 7) == 6


def test_a_summary_names_the_runs_that_are_not_valid():
    """With their rules and commits, after the totals."""
    bad = {**LINE, "seed": 9, "verdict": "invalid", "broken": ["set: lost"], "recovery_ms_worst": 700.0}
    text = summary([LINE] * 29 + [bad])

    assert f"30 runs, {30 * LINE['faults_s'] / 3600:.1f} h" in text
    assert "invalid 1, valid 29" in text
    assert "300 operations, 270 succeeded" in text
    assert "60 faults: delay 60" in text
    assert "700 ms" in text
    assert text.splitlines()[-1] == "seed 9 at abc: invalid: set: lost"


def test_a_line_has_the_duration_of_the_faults():
    """From the start of the first to the healing of the last. Broken rules are listed by checker."""
    script = fault(fault(busy((0, 1000), (1300, 9000)), 1000, 1200), 3000, 7500, number=2)
    record = script.record("set", settings={"seconds": 5.0})
    told = (
        availability.check(script.operations, script.notes),
        conclude("set", violations=[Finding("lost", "3")]),
    )
    line = line_of(Outcome(record, Verdict.INVALID, told), "abc")

    assert (line["faults_s"], line["seconds"]) == (6.5, 5.0)
    assert (line["faults"], line["broken"], line["verdict"]) == ({"kill": 2}, ["set: lost"], "invalid")
    assert "0.1 h of faults" in summary([line] * 50)
    assert "| set | 2 (0) | 1 | 1 | 0 | 0 | 0 | 1 840 | 4 | 2 |" in table(
        [line, {**LINE, "verdict": "valid"}]
    )
