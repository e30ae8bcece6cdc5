"""Seeded schedules of a full namespace whose policy and limits change while its shards split and merge."""

from __future__ import annotations

import pytest

from tests.sim.campaign import Result, problems, run_seed
from tests.sim.evictions import NAMES

pytestmark = [pytest.mark.extended, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def total() -> Result:
    """The totals of three seeds that start with each policy."""
    result = Result()
    for seed in range(3 * len(NAMES)):
        run_seed(seed, "eviction", None, result)
    return result


def test_no_schedule_breaks_a_rule(total: Result) -> None:
    """Replicas evict the same keys, `noevict` loses none, and budgets and limits hold. See violation.py."""
    assert not total.failures, total.failures


def test_every_policy_names_victims_and_every_change_happens(total: Result) -> None:
    """Otherwise the run would prove nothing for it."""
    assert problems(total, "eviction") == []
