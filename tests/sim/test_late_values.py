"""Reads whose values are taken some time after they are available, as by the stream of a slow client.

The model clients of the other schedules take values immediately. Here the same oracle checks the results when
entries, seals and snapshots come in between.
"""

from __future__ import annotations

import random
from typing import Any

import pytest
from holdfast_node.shard.reads import Read, Reads

from tests.sim.plan import make_plan
from tests.sim.reshape_schedule import schedule_of

pytestmark = pytest.mark.slow

LATER = (0.0, 0.001, 0.005, 0.02, 0.08, 0.2)


SCHEDULES = [("reads", 0), ("snapshots", 1), ("reshape", 2), ("reshape", 34)]


@pytest.mark.parametrize(("profile", "seed"), SCHEDULES)
def test_values_that_are_read_late_still_satisfy_their_read_level(
    monkeypatch: pytest.MonkeyPatch, profile: str, seed: int
) -> None:
    """Each answer names the state that it comes from, and fulfils the promise of its read level."""
    plan = make_plan(seed, profile, None)
    schedule, rng, at_once, taken = schedule_of(plan), random.Random(seed), Reads.start, 0

    def start(reads: Reads, read: Read, *more: Any) -> None:
        world, take = schedule.cluster.world, read.on_settled

        def later(_: Read) -> None:
            nonlocal taken
            if read.outcome is None and read.ops:
                taken += 1
                world.at(world.now + rng.choice(LATER), lambda: take(read), read.shard.node)
            else:
                take(read)

        read.on_settled = later
        at_once(reads, read, *more)

    monkeypatch.setattr(Reads, "start", start)
    schedule.run()

    assert taken > 10
