"""A batch of unary calls gives what its calls give one by one. batch_runs.py describes the check."""

from __future__ import annotations

import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.planted.batch_bugs import BATCH_BUGS
from tests.property.batch_runs import SEEDS, run

FINDINGS = {
    "batch-loses-identity": "no order explains the calls",
    "batch-forgets-doubt": "no order explains the calls",
    "batch-mixes-callers": "not denied",
    "write-counts-as-unsent": "no order explains the calls",
    "request-has-no-deadline": "no answer in time",
    "write-ignores-error": "no order explains the calls",
}


def test_batched_calls_give_the_same_results_as_single_calls() -> None:
    """Whatever their users, request ids and deadlines. The runs must reach every kind of ending."""
    endings = sum(map(run, range(SEEDS)), Counter())

    refused = ("CONDITION_FAILED", "PERMISSION_DENIED", "INVALID", "BAD_TOKEN", "BUSY", "DEADLINE")
    assert {*(f"{reason} REFUSED" for reason in refused), "BUSY UNKNOWN", "DEADLINE UNKNOWN"} <= set(endings)
    assert endings["OK"] > endings.total() / 3


@pytest.mark.extended
@pytest.mark.parametrize("name", [bug.name for bug in BATCH_BUGS])
def test_the_same_runs_find_a_planted_bug(name: str) -> None:
    """So the comparison can fail."""
    command = [sys.executable, "-m", "tests.planted", name, "tests.property.batch_runs"]

    ended = subprocess.run(
        command, cwd=Path(__file__).parents[2], check=False, capture_output=True, text=True
    )

    assert f"AssertionError: {FINDINGS[name]}" in ended.stderr
