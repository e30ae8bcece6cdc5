"""The pages of frozen workers do no harm. mirror_runs.py and write_behind_runs.py describe the checks."""

from __future__ import annotations

import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.planted.job_bugs import MIRROR_BUGS, WRITE_BEHIND_BUGS
from tests.property import mirror_runs, write_behind_runs

pytestmark = pytest.mark.slow

FINDINGS = {
    "page-not-fenced": "the mirror goes back",
    "fence-goes-back": "the mirror goes back",
    "fence-not-in-snapshot": "the mirror goes back",
    "copy-keeps-deleted-keys": "a complete range lacks a change",
    "page-after-promotion": "a shard that is no mirror has accepted a page",
    "keys-not-renumbered": "a revision of the source beats one of the promoted side",
    "position-not-fenced": "an older row has replaced a newer one",
}


def test_a_mirror_follows_its_source_and_is_promoted() -> None:
    """The runs must have pages that come after newer ones, and after the promotion."""
    counts = sum(map(mirror_runs.run, range(mirror_runs.SEEDS)), Counter())

    assert counts["late pages"] > 0
    assert counts["pages refused"] > 0


def test_two_workers_leave_the_last_write_of_each_key_in_a_table() -> None:
    """The runs must have workers that go on after another has claimed the table."""
    counts = sum(map(write_behind_runs.run, range(write_behind_runs.SEEDS)), Counter())

    assert counts["workers fenced"] > 0


@pytest.mark.extended
@pytest.mark.parametrize(
    ("name", "runs"),
    [(bug.name, "mirror_runs") for bug in MIRROR_BUGS]
    + [(bug.name, "write_behind_runs") for bug in WRITE_BEHIND_BUGS],
)
def test_the_same_runs_find_a_planted_bug(name: str, runs: str) -> None:
    """So their checks can fail."""
    command = [sys.executable, "-m", "tests.planted", name, f"tests.property.{runs}"]

    ended = subprocess.run(
        command, cwd=Path(__file__).parents[2], check=False, capture_output=True, text=True
    )

    assert f"AssertionError: {FINDINGS[name]}" in ended.stderr
