"""Each planted bug fails the test that finders.py names, and CI runs that test for every commit."""

from __future__ import annotations

import pytest

from tests.planted.bugs import EVERY_BUG
from tests.planted.finders import FINDERS, is_found, run_finder


def test_every_bug_has_a_finder():
    assert FINDERS.keys() == EVERY_BUG.keys()


@pytest.mark.extended
@pytest.mark.parametrize("bug", EVERY_BUG)
def test_a_bug_fails_its_finder(bug):
    """If a recorded schedule has shifted, `make sim-planted ARGS="--recorded --write"` finds a new one."""
    ended = run_finder(bug, "not extended")

    assert is_found(bug, ended), ended.stdout + ended.stderr
