"""Values that are kept while their group sleeps."""

from __future__ import annotations

import itertools

from holdfast_raft.node.nap_cache import NapCache
from holdfast_raft.node.sleep import Nap


def test_a_value_is_kept_only_during_one_nap_and_until_it_is_forgotten() -> None:
    """A later nap at the same position is another one."""
    counter = itertools.count()
    cache = NapCache(lambda _: next(counter))
    nap, later = Nap(2, 1, 5), Nap(2, 1, 5)

    assert cache.values([2, 3], {2: nap}) == [0, 1]
    assert cache.values([2, 3], {2: nap}) == [0, 2]
    assert cache.values([2], {2: later}) == [3]
    cache.forget(2)
    assert cache.values([2], {2: later}) == [4]
    assert cache.values([2], {}) == [5]
