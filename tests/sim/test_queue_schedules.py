"""Seeded schedules of a namespace whose changes go to a database and to a copy, while its shards change."""

from __future__ import annotations

import pytest

from tests.sim.campaign import Result, problems, run_seed
from tests.sim.readers import READERS_SEEN

SEEDS = 10
pytestmark = [pytest.mark.extended, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def total() -> Result:
    """The totals of the first seeds."""
    result = Result()
    for seed in range(SEEDS):
        run_seed(seed, "queues", None, result)
    return result


def test_no_schedule_breaks_a_rule(total: Result) -> None:
    """Each row is its key's last write, none goes back, and no wait or fill comes early. See ledger.py."""
    assert not total.failures, total.failures


def test_every_fault_and_every_kind_of_page_happens(total: Result) -> None:
    """Otherwise the run would prove nothing for it."""
    assert problems(total, "queues") == []


def test_marks_and_leases_hold_through_faults_and_reshapes() -> None:
    """See readers.py."""
    result = Result()
    for seed in range(SEEDS):
        run_seed(seed, "readers", None, result)
    assert not result.failures, result.failures
    assert [name for name in READERS_SEEN if not result.counts[name]] == []
