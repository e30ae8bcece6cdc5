"""Seeded schedules in which a leader is replaced while read rounds are under way."""

from __future__ import annotations

import pytest

from tests.sim import rounds
from tests.sim.campaign import Result, run_seed
from tests.sim.plan import PROFILES

SEEDS = 16


@pytest.mark.extended
def test_no_schedule_breaks_a_rule() -> None:
    """The first seeds of the profile `rounds`. No lease serves a read in them, and leaders are deposed."""
    total = Result()
    for seed in range(SEEDS):
        run_seed(seed, "rounds", None, total)

    assert not total.failures, total.failures
    assert not total.void
    assert not total.counts["reads by a lease"]
    assert total.counts["barriers checked"] > 0
    assert total.counts["checks of deposed leaders"] > SEEDS


def test_the_profile_has_every_scene_of_rounds() -> None:
    """One that it does not name would never run."""
    assert set(PROFILES["rounds"].scenes) >= set(rounds.SCENES)
