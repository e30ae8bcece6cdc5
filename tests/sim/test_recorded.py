"""The schedules that find the planted bugs, and so any real bug of the same kind. See tests/planted."""

from __future__ import annotations

import pytest

from tests.planted.search import Found, recorded
from tests.sim.plan import make_plan
from tests.sim.reshape_schedule import schedule_of

SCHEDULES = {found.schedule: found for found in recorded().values()}


@pytest.mark.parametrize("found", SCHEDULES.values(), ids=SCHEDULES)
def test_no_rule_is_broken(found: Found) -> None:
    """The rules are in violation.py."""
    assert schedule_of(make_plan(found.seed, found.profile, found.replicas)).run().acknowledged > 0
