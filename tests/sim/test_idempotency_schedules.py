"""Seeded schedules of writes with idempotency keys, while shards change and nodes restart."""

from __future__ import annotations

import pytest

from tests.sim.campaign import Chunk, problems, run_chunk

pytestmark = pytest.mark.extended


@pytest.mark.timeout(600)
def test_each_write_takes_effect_once_and_every_kind_of_repeat_happens() -> None:
    """See idempotency.py."""
    total = run_chunk(Chunk(0, 6, "idempotency", None))

    assert (total.failures, problems(total, "idempotency")) == ([], [])
