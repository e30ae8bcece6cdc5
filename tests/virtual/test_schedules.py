"""The first seeds of `make virtual`, and their replay."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from holdfast_chaos.verdict import Verdict

from tests.virtual import schedule

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
FIRST_SEEDS = range(1, 4)
FURTHER_SEEDS = [pytest.param(seed, marks=pytest.mark.extended) for seed in range(4, 24)]


def python(*arguments, **variables):
    command = [sys.executable, "-m", *arguments]
    return subprocess.run(
        command, check=False, capture_output=True, text=True, cwd=ROOT, env=os.environ | variables
    )


@pytest.mark.parametrize("seed", [*FIRST_SEEDS, *FURTHER_SEEDS])
def test_a_schedule_is_valid(seed):
    options = schedule.options_of(seed)
    report = schedule.run(options)

    replay = f"python -m tests.virtual replay --seed {seed}"
    assert report.verdict is Verdict.VALID, "\n".join([schedule.describe(options), *report.findings, replay])


@pytest.mark.extended
@pytest.mark.parametrize("seed", [1, 2, 16])
def test_a_schedule_with_devices_is_valid(seed):
    report = schedule.run(schedule.options_of(seed, workload=schedule.FLEET))

    assert report.verdict is Verdict.VALID, "\n".join(report.findings)


@pytest.mark.extended
def test_a_seed_gives_the_same_run_in_another_process():
    """The digest covers the time of every event. This process has run other tests, and hashes differently."""
    report = schedule.run(schedule.options_of(0))
    again = python("tests.virtual", "replay", "--seed", "0", PYTHONHASHSEED="7")

    assert again.stdout.splitlines()[-1] == f"valid, with the digest {report.digest:x}"
