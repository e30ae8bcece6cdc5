"""Consumers end with the last write of each key, whatever happens to the shards meanwhile.

A seeded schedule mixes writes, expiry and eviction with splits, merges, snapshots and late confirmations.
"""

from __future__ import annotations

import pytest
from holdfast.errors import Reason

from tests.property.queue_world import World


@pytest.mark.slow
@pytest.mark.parametrize("first", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in (50, 100))])
def test_consumers_end_with_the_last_write_of_each_key(first):
    """The database has every write and removal. The mirror has the keys that exist, and nothing is left."""
    refusals = set()
    for seed in range(first, first + 50):
        world = World(seed)
        world.run()
        world.drain()
        items = [item for _, state in world.shards for item in state.scan().items]

        assert world.rows == world.written, seed
        assert world.mirrored == {item.key: (item.value, bool(item.ttl_ms)) for item in items}, seed
        assert not any(queue.bytes for _, state in world.shards for queue in state.queue_stats()), seed
        refusals |= world.refusals
    assert refusals == {0, Reason.BUSY, Reason.OUT_OF_SPACE}
