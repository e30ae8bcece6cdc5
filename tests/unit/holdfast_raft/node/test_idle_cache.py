"""Values that are kept while their group sleeps."""

from __future__ import annotations

import itertools

from holdfast_raft.node.idle_cache import IdleCache
from holdfast_raft.node.sleep import IdlePeriod


def test_a_value_is_cached_for_one_idle_period_or_until_it_is_forgotten() -> None:
    """A later nap at the same position is another one."""
    counter = itertools.count()
    cache = IdleCache(lambda _: next(counter))
    nap, later = IdlePeriod(2, 1, 5), IdlePeriod(2, 1, 5)

    assert cache.values([2, 3], {2: nap}) == [0, 1]
    assert cache.values([2, 3], {2: nap}) == [0, 2]
    assert cache.values([2], {2: later}) == [3]
    cache.forget(2)
    assert cache.values([2], {2: later}) == [4]
    assert cache.values([2], {}) == [5]
