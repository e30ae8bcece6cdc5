"""The preparation of a run, and the check of its record."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from holdfast_chaos.cluster.cluster import PLAIN_NODE
from holdfast_chaos.history.record_file import RecordFile
from holdfast_chaos.nemesis.registry import NEMESES
from holdfast_chaos.plan.keyspace import PREFIXES, splits
from holdfast_chaos.plan.workload_generators import GENERATORS
from holdfast_chaos.runner import (
    CONTROLLED_NODE,
    RunOptions,
    check_run,
    expected_load_s,
    header_of,
    plan_of,
    program_of,
)
from holdfast_chaos.verdict import Verdict

from tests.unit.holdfast_chaos.records import Script

pytestmark = pytest.mark.extended

LONG = RunOptions(nemeses=tuple(NEMESES), seconds=600.0, seed=4)


def saved(folder: Path, script: Script, options: RunOptions) -> Path:
    path = folder / "record.jsonl"
    with RecordFile(path, header_of(options, plan_of(options))) as file:
        for event in script.events:
            file.append(event)
    return path


def test_a_seed_repeats_the_schedule():
    """Another seed gives another one."""
    assert plan_of(LONG) == plan_of(LONG)
    assert plan_of(LONG) != plan_of(LONG._replace(seed=5))


def test_ten_minutes_are_enough_for_every_nemesis():
    """The header demands exactly the scheduled ones."""
    assert {fault.name for fault in plan_of(LONG)} == set(NEMESES)
    assert set(header_of(LONG, plan_of(LONG)).nemeses) == set(NEMESES)


def test_a_nemesis_without_time_is_not_demanded():
    """The header of a short run lists only the scheduled ones."""
    short = LONG._replace(seconds=20.0)
    header = header_of(short, plan_of(short))

    assert 0 < len(header.nemeses) < len(NEMESES)


def test_nodes_run_as_usual_unless_a_nemesis_controls_them():
    """A program given by the user is always used."""
    assert program_of(RunOptions(nemeses=("kill-one",))) == PLAIN_NODE
    assert program_of(RunOptions(nemeses=("kill-one", "slow-disk"))) == CONTROLLED_NODE
    assert program_of(RunOptions(nemeses=("slow-disk",), program=("-m", "mine"))) == ("-m", "mine")


def test_every_workload_has_several_shards():
    """Otherwise routing would not be tested."""
    assert set(PREFIXES) == set(GENERATORS)
    assert all(splits(workload) for workload in GENERATORS)


def test_too_few_operations_are_void(tmp_path: Path) -> None:
    script = Script().put("a", at=(0, 1), revision=1).note("end", at=2)
    outcome = check_run(saved(tmp_path, script, RunOptions(seconds=10.0, rate_min=1.0)))

    assert outcome.verdict is Verdict.VOID
    assert json.loads((tmp_path / "verdict.json").read_text())["verdict"] == "void"


def test_a_nemesis_without_effect_is_void(tmp_path: Path) -> None:
    """It began and was healed, but has no proof."""
    script = Script().put("a", at=(0, 1), revision=1).note("end", at=9)
    for at, phase in ((2, "begin"), (3, "healed")):
        script.note("fault", {"id": 1, "name": "kill-one", "phase": phase}, at=at)
    script.put("b", at=(2, 3), revision=2).put("c", at=(4, 5), revision=3)
    options = RunOptions(nemeses=("kill-one",), seconds=20.0, rate_min=0.1)
    outcome = check_run(saved(tmp_path, script, options))

    assert outcome.verdict is Verdict.VOID
    assert any("had no proven effect" in f.message for j in outcome.results for f in j.findings)


def test_a_run_without_its_end_is_void(tmp_path: Path) -> None:
    """It was cut off before its final reads."""
    script = Script().put("a", at=(0, 1), revision=1)
    outcome = check_run(saved(tmp_path, script, RunOptions(seconds=10.0, rate_min=0.1)))

    assert outcome.verdict is Verdict.VOID


def test_data_is_kept_only_as_evidence(tmp_path: Path) -> None:
    """The nodes' data is removed if the run is valid."""
    script = Script().put("a", at=(0, 1), revision=1)
    options = RunOptions(seconds=10.0, rate_min=0.1)
    for name, made in (
        ("void", script),
        ("valid", Script().put("a", at=(0, 1), revision=1).note("end", at=2)),
    ):
        (tmp_path / name / "nodes").mkdir(parents=True)
        check_run(saved(tmp_path / name, made, options))

    assert (tmp_path / "void" / "nodes").exists()
    assert not (tmp_path / "valid" / "nodes").exists()


def test_the_expected_load_includes_the_rests_between_faults():
    options = RunOptions(nemeses=("kill-one",), seconds=20.0, interval=0.5, rest=10.0)
    plan = plan_of(options)
    faults_s = sum(fault.end_s - fault.begin_s for fault in plan)

    assert round(expected_load_s(options)) == round(plan[0].begin_s + faults_s + 10 * (len(plan) - 1) + 3)
    assert expected_load_s(options._replace(rest=0.0)) == 20.0
    assert expected_load_s(options._replace(nemeses=())) == 20.0
