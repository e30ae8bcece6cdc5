"""Seeded schedules in which a leader with a lease is replaced."""

from __future__ import annotations

import pytest

from tests.sim import leases
from tests.sim.campaign import Result, run_seed
from tests.sim.plan import PROFILES

SEEDS = 16


@pytest.mark.extended
def test_no_schedule_breaks_a_rule() -> None:
    """The first seeds of the profile `leases`. Leases serve reads in them, and their leaders are deposed."""
    total = Result()
    for seed in range(SEEDS):
        run_seed(seed, "leases", None, total)

    assert not total.failures, total.failures
    assert not total.void
    assert total.counts["reads by a lease"] > SEEDS
    assert total.counts["checks of deposed leaders"] > SEEDS


def test_the_profile_has_every_fault_of_leases() -> None:
    """One that it does not name would never run."""
    profile = PROFILES["leases"]

    assert set(profile.scenes) == set(leases.SCENES)
    assert set(profile.faults) >= set(leases.OTHERS)
