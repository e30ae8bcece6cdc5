"""Schedules that once showed a fault. Those of tests/planted/found_bugs.py are in test_recorded.py."""

from __future__ import annotations

import pytest

from tests.sim.plan import make_plan
from tests.sim.schedule import Schedule


def test_a_disk_failure_just_before_the_healing_counts() -> None:
    """A fixed bug of the simulator. The process of a node ended shortly after its disk had been healed, and
    this was taken for a bug of the product. Now such a node is powered off when its disk is healed.
    """
    assert Schedule(make_plan(40493)).run().acknowledged > 0


def test_a_wiped_node_is_not_asked_to_transfer_a_leadership() -> None:
    """A fixed bug of the simulator. It asked a node without replicas."""
    assert Schedule(make_plan(59237)).run().acknowledged > 0


@pytest.mark.slow
def test_a_poisoned_entry_has_the_time_of_its_group() -> None:
    """A fixed bug of the simulator. It used the wrong wall clock of a new leader, and so expired keys."""
    assert Schedule(make_plan(9059)).run().acknowledged > 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", [14534, 16160])
def test_a_wall_clock_behind_the_note_gives_no_age(seed: int) -> None:
    """The clock is set back, and the node restarts. Its age must not count from the restart."""
    assert Schedule(make_plan(seed)).run().acknowledged > 0
