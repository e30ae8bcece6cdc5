"""Seeded schedules in which disks hang for longer than their supervision tolerates."""

from __future__ import annotations

import pytest

from tests.sim.campaign import Result, run_seed

SEEDS = 3
pytestmark = pytest.mark.slow


def test_no_schedule_breaks_a_rule() -> None:
    """The first seeds of the profile `hangs`."""
    total = Result()
    for seed in range(SEEDS):
        run_seed(seed, "hangs", None, total)

    assert not total.failures, total.failures
    assert total.faults["hung-disk"] >= SEEDS
