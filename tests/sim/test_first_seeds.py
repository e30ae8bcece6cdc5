"""The schedules of `make test`. The slow tests of each profile run other seeds, and demand every event."""

from __future__ import annotations

import pytest

from tests.sim.campaign import Chunk, run_chunk

FIRST_SEEDS = 25
BEYOND_THE_SLOW_TESTS = 1000


@pytest.mark.parametrize(
    "chunk",
    [
        Chunk(0, FIRST_SEEDS, None, None),
        Chunk(BEYOND_THE_SLOW_TESTS, 4, "reshape", None),
        Chunk(BEYOND_THE_SLOW_TESTS, 2, "eviction", None),
        Chunk(BEYOND_THE_SLOW_TESTS, 2, "queues", None),
        Chunk(BEYOND_THE_SLOW_TESTS, 1, "idempotency", None),
    ],
    ids=lambda chunk: chunk.profile or "faults",
)
def test_every_schedule_has_enough_activity_and_breaks_no_rule(chunk: Chunk) -> None:
    """The rules are in violation.py."""
    total = run_chunk(chunk)

    assert (total.schedules, total.failures, total.void) == (chunk.count, [], [])
