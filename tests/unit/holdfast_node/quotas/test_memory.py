"""How the memory of a node is divided."""

from __future__ import annotations

import pytest
from holdfast_node.limits import MIB
from holdfast_node.placement.policies.shares import divide
from holdfast_node.quotas.memory import (
    HIGH_SHARE,
    Ceiling,
    Footprint,
    cache_bounds,
    cache_bytes_max,
    capacity,
    fair_bound,
    is_full,
    least_limit,
    long_logs,
    near_bounds,
)
from hypothesis import given
from hypothesis import strategies as st

GIB = 1024 * MIB
HIGH = int(HIGH_SHARE * GIB)


@pytest.mark.parametrize(
    ("sizes", "bound"), [([], 100), ([5], 100), ([10, 20], 90), ([10, 80, 90], 45), ([70, 80], 50)]
)
def test_only_the_largest_are_bounded(sizes, bound):
    """The small ones keep what they have."""
    assert fair_bound(100, sizes) == bound


def test_a_use_that_stays_high_lowers_the_ceiling_once():
    """The allocator keeps the pages of deleted keys. Neither may the caches drain, nor writes stay out."""
    ceiling = Ceiling()
    assert ceiling.update(GIB, HIGH // 2, 100 * MIB) == capacity(GIB)

    assert ceiling.update(GIB, HIGH + 10 * MIB, 400 * MIB) == 390 * MIB
    assert ceiling.update(GIB, HIGH + 10 * MIB, 200 * MIB) == 390 * MIB
    assert ceiling.update(GIB, HIGH + 30 * MIB, 200 * MIB) == 370 * MIB
    assert ceiling.update(GIB, HIGH // 2, 200 * MIB) == capacity(GIB)


def test_caches_give_way_but_keep_an_eighth():
    """So neither kind of namespace can lock the other out."""
    cache = Footprint(800, True)

    assert not is_full(800, [cache, Footprint(699, False)], was_full=False)
    assert is_full(800, [cache, Footprint(699, False)], was_full=True)
    assert is_full(800, [Footprint(700, False)], was_full=False)
    assert cache_bytes_max(800, [cache, Footprint(600, False)]) == 200
    assert cache_bytes_max(800, [cache, Footprint(900, False)]) == 100


def test_caches_leave_room_for_the_records_that_clock_rewrites():
    """A node died when the hand went round while a snapshot kept the old records."""
    assert cache_bytes_max(800, [Footprint(800, True)]) == 500
    assert cache_bytes_max(800, [Footprint(80, True)] * 10) == 72


@pytest.mark.parametrize(("quiet", "bounds"), [(180, (440, 28)), (400, (250, 16))])
def test_namespaces_share_the_memory_whatever_their_shards(quiet, bounds):
    """Of the room for caches, one shard keeps what it has up to a half, beside sixteen that want more."""
    replicas = [Footprint(quiet, True, "quiet"), *[Footprint(30, True, "wide")] * 16]

    assert cache_bounds(800, replicas) == dict(zip(("quiet", "wide"), bounds, strict=True))


def test_a_node_reports_only_the_bounds_that_matter():
    """Reports leave twenty times a second, and there may be many small namespaces."""
    replicas = [
        Footprint(1, True, "tiny"),
        Footprint(150, True, "quiet"),
        *[Footprint(30, True, "wide")] * 16,
    ]

    assert near_bounds(800, replicas).keys() == {"quiet", "wide"}


def test_only_shards_with_long_logs_wait_for_snapshots():
    """A bulk load does not hold up the renewals of leases in another shard."""
    assert long_logs(100, {1: 60, 2: 40}) == ([], [])
    assert long_logs(100, {1: 100, 2: 40}) == ([1], [])
    assert long_logs(100, {1: 150, 2: 60, 3: 1}) == ([1], [1])
    assert long_logs(100, {1: 150, 2: 160, 3: 60}) == ([2, 1], [2, 1])
    assert long_logs(100, {1: 200, 2: 5} | dict.fromkeys(range(3, 50), 0)) == ([1], [1])


@pytest.mark.parametrize("keys_bytes", [100 * MIB, GIB, 10 * GIB])
def test_the_least_limit_holds_the_present_keys(keys_bytes):
    """Of either kind. So other processes stop their growth at once, but evict them only slowly."""
    limit = least_limit(100 * GIB, keys_bytes, 1.0)

    assert limit < 5 * keys_bytes
    assert not is_full(capacity(limit), [Footprint(keys_bytes, False)], was_full=False)
    assert cache_bytes_max(capacity(limit), [Footprint(keys_bytes, True)]) >= keys_bytes
    assert least_limit(limit, keys_bytes, 600.0) == max(256 * MIB, limit // 2)


@given(st.integers(0, 200), st.lists(st.integers(0, 60), max_size=8))
def test_the_fair_bound_is_the_largest_share_of_a_fair_division(total: int, sizes: list[int]) -> None:
    demands = [*sorted(sizes)[:-1], total]

    assert fair_bound(total, sizes) == max(1, *divide(total, dict(enumerate(demands))).values())
