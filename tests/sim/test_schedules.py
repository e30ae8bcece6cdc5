"""Seeded schedules of all profiles: no acknowledged write is lost, no read is stale, and everything heals."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim.campaign import Campaign, Chunk, Result, median, problems, run_chunk
from tests.sim.crash_points import crash_points
from tests.sim.plan import Plan, as_words, from_words, make_plan
from tests.sim.schedule import LEAST
from tests.sim.shrink import shrink

SEEDS = 300
# The schedules of the first test take minutes on a slow machine.
pytestmark = [pytest.mark.extended, pytest.mark.timeout(1200)]


@pytest.fixture(scope="module")
def total() -> Result:
    """The totals of the first seeds."""
    chunks = [Chunk(first, 25, None, None) for first in range(0, SEEDS, 25)]
    campaign = Campaign(chunks, results=None)
    for _ in campaign.run(jobs=2):
        pass
    return campaign.total


def test_no_schedule_breaks_a_rule(total: Result) -> None:
    """All profiles, with 1, 3 and 5 replicas. The rules are in violation.py."""
    assert not total.failures, total.failures


def test_every_schedule_does_enough_and_every_fault_takes_effect(total: Result) -> None:
    """A run in which little happens proves nothing."""
    assert problems(total, None) == []
    assert median(total.steps) >= LEAST.steps
    assert median(total.acknowledged) >= LEAST.acknowledged
    assert median(total.faults_each) >= LEAST.faults


def test_everything_that_the_rules_check_occurs(total: Result) -> None:
    """The runs contain reads of every level, expiry, eviction, snapshots and unknown outcomes."""
    for what in (
        "reads linearizable", "reads session", "reads bounded", "reads any", "keys expired", "keys evicted",
        "snapshots taken", "snapshots installed", "leader changes", "messages lost", "messages coalesced",
        "messages split", "writes unknown", "writes CONDITION_FAILED", "ages checked", "ages checked asleep",
    ):  # fmt: skip
        assert total.counts[what] > 0, what
    assert {kind.split()[1] for kind in total.kinds} == {"1", "3", "5"}


def test_no_schedule_of_sleeping_groups_breaks_a_rule() -> None:
    total = run_chunk(Chunk(0, 200, "sparse", None))

    assert (total.failures, problems(total, "sparse")) == ([], [])


TRACES = """
from hashlib import sha256
from tests.sim.plan import SPREAD, make_plan
from tests.sim.schedule import Schedule
for seed, profile in enumerate(SPREAD, 9):
    lines = []
    Schedule(make_plan(seed, profile, 3), lines.append).run()
    print(profile, len(lines), sha256("\\n".join(lines).encode()).hexdigest())
"""


def test_the_same_seed_gives_the_same_trace_whatever_the_hash_seed() -> None:
    """In every profile, the trace contains every message, fault and apply, and all answers to clients."""
    traces = []
    for hash_seed in ("1", "2"):
        environment = os.environ | {"PYTHONHASHSEED": hash_seed}
        command = [sys.executable, "-c", TRACES]
        root = Path(__file__).parents[2]
        ran = subprocess.run(command, check=True, capture_output=True, text=True, env=environment, cwd=root)
        traces.append(ran.stdout)
    assert traces[0] == traces[1]
    assert all(int(line.split()[1]) > 400 for line in traces[0].splitlines())


def test_a_campaign_continues_where_it_stopped(tmp_path: Path) -> None:
    """Chunks in the results file count and do not run again."""
    file = tmp_path / "results.jsonl"
    first = Campaign([Chunk(0, 2, None, None)], file)
    assert [result.schedules for result in first.run(jobs=1)] == [2]

    again = Campaign([Chunk(0, 2, None, None), Chunk(2, 1, None, None)], file)

    assert again.left == 1
    assert again.total.schedules == 2
    assert again.total.steps == first.total.steps


def test_the_crash_points_are_found_in_the_modules_that_write() -> None:
    """Otherwise a campaign could not show which disk calls were never interrupted."""
    modules = {place.split(":")[0] for place in crash_points()}
    assert modules == {"files.py", "last_segment.py", "reserve.py", "segment_files.py", "wal.py"}


def test_a_result_of_other_code_does_not_count(tmp_path: Path) -> None:
    """The result of another version proves nothing about this one."""
    file = tmp_path / "results.jsonl"
    list(Campaign([Chunk(0, 1, None, None)], file).run(jobs=1))
    file.write_text(file.read_text().replace('"code":"', '"code":"other'))

    assert Campaign([Chunk(0, 1, None, None)], file).left == 1


def test_a_shrunk_plan_keeps_only_what_the_failure_needs() -> None:
    """The necessary faults, one client and the shortest time."""
    plan = next(plan for plan in map(make_plan, range(100)) if len(plan.acts) > 8)
    needed = {plan.acts[1], plan.acts[6]}

    def fails(candidate: Plan) -> bool:
        return {act.how for act in needed} <= {act.how for act in candidate.acts}

    short = shrink(plan, "", fails=fails)

    assert {act.how for act in short.acts} == {act.how for act in needed}
    assert short.clients == 1
    assert short.seconds < plan.seconds


def test_a_plan_can_be_passed_on_the_command_line() -> None:
    """`replay` reads what a shrinker prints."""
    for seed in range(50):
        plan = make_plan(seed)
        assert from_words(make_plan(seed, plan.profile, plan.replicas), as_words(plan)) == plan
