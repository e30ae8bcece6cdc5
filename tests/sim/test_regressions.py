"""Schedules that once found a bug, by the name of the bug; see tests/planted/found_bugs.py.

`make sim-planted` checks that each still finds its bug if the fix is removed.
"""

from __future__ import annotations

import pytest

from tests.planted.found_bugs import FOUND_BUGS
from tests.planted.search import recorded
from tests.sim.plan import make_plan
from tests.sim.reshape_schedule import schedule_of
from tests.sim.schedule import Schedule


@pytest.mark.parametrize("name", [bug.name for bug in FOUND_BUGS])
def test_a_fixed_bug_does_not_come_back(name: str) -> None:
    found = recorded()[name]

    assert schedule_of(make_plan(found.seed, found.profile, found.replicas)).run().acknowledged > 0


def test_a_disk_failure_just_before_the_healing_counts() -> None:
    """A fixed bug of the simulator. The process of a node ended shortly after its disk had been healed, and
    this was taken for a bug of the product. Now such a node is powered off when its disk is healed.
    """
    assert Schedule(make_plan(40493)).run().acknowledged > 0


def test_a_wiped_node_is_not_asked_to_transfer_a_leadership() -> None:
    """A fixed bug of the simulator. It asked a node without replicas."""
    assert Schedule(make_plan(59237)).run().acknowledged > 0


def test_a_poisoned_entry_has_the_time_of_its_group() -> None:
    """A fixed bug of the simulator. It used the wrong wall clock of a new leader, and so expired keys."""
    assert Schedule(make_plan(9059)).run().acknowledged > 0


@pytest.mark.parametrize("seed", [14534, 16160])
def test_a_wall_clock_behind_the_note_gives_no_age(seed: int) -> None:
    """The clock is set back, and the node restarts. Its age must not count from the restart."""
    assert Schedule(make_plan(seed)).run().acknowledged > 0
