"""The first seeds of `make virtual`, their replay, and the races that they must find."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from holdfast_chaos.verdict import Verdict

from tests.planted.race_bugs import RACE_BUGS
from tests.virtual import promises, schedule

ROOT = Path(__file__).parents[2]
QUICK_SEEDS = range(1, 13)
FURTHER_SEEDS = [pytest.param(seed, marks=pytest.mark.extended) for seed in range(13, 24)]
# The faults that make a rare race frequent.
NEEDS = {"waiting-follower-counts-as-dead": ("--nemesis", "kill-leader")}
# Where a search begins. Any range will do, but one that starts at the last find saves time.
SEEDS = {"waiting-follower-counts-as-dead": "9:109"}
BREAKS = {
    "snapshot-of-a-late-replica": promises.SNAPSHOT,
    "namespace-before-leaders": promises.LEADERS,
    "waiting-follower-counts-as-dead": promises.SESSION,
}


def python(*arguments, **variables):
    command = [sys.executable, "-m", *arguments]
    return subprocess.run(
        command, check=False, capture_output=True, text=True, cwd=ROOT, env=os.environ | variables
    )


@pytest.mark.parametrize("seed", [*QUICK_SEEDS, *FURTHER_SEEDS])
def test_a_schedule_is_valid(seed):
    options = schedule.options_of(seed)
    report = schedule.run(options)

    replay = f"python -m tests.virtual replay --seed {seed}"
    assert report.verdict is Verdict.VALID, "\n".join([schedule.describe(options), *report.findings, replay])


@pytest.mark.slow
def test_a_seed_gives_the_same_run_in_another_process():
    """The digest covers the time of every event. This process has run other tests, and hashes differently."""
    report = schedule.run(schedule.options_of(0))
    again = python("tests.virtual", "replay", "--seed", "0", PYTHONHASHSEED="7")

    assert again.stdout.splitlines()[-1] == f"valid, with the digest {report.digest:x}"


@pytest.mark.extended
@pytest.mark.parametrize("bug", [bug.name for bug in RACE_BUGS])
def test_a_race_is_found_and_found_again(bug):
    """The seed is searched for, because each change of the product shifts the schedules."""
    only = NEEDS.get(bug, ())
    search = python("tests.planted", bug, "tests.virtual", "find", "--seeds", SEEDS.get(bug, "100"), *only)
    found = re.search(r"^seed (\d+): invalid\n(promises: .*)", search.stdout, re.MULTILINE)
    assert found, search.stdout + search.stderr
    seed, finding = found.groups()
    again = python("tests.planted", bug, "tests.virtual", "replay", "--seed", seed, *only)

    assert finding.startswith(f"promises: {BREAKS[bug]}: ")
    assert finding in again.stdout
