"""holdfast_node.placement.policies.shares: a limit is divided by demand, and nothing of it is lost."""

from __future__ import annotations

import pytest
from holdfast_node.placement.policies.shares import divide
from hypothesis import given
from hypothesis import strategies as st


@pytest.mark.slow
@given(st.integers(0, 1000), st.dictionaries(st.integers(), st.integers(0, 500), min_size=1, max_size=8))
def test_shares_add_up_to_the_limit_and_only_the_largest_fall_short(limit, demands):
    """Whoever gets less than its demand gets as much as any other, apart from rounding."""
    shares = divide(limit, demands)

    assert sum(shares.values()) == limit
    short = [shares[key] for key in demands if shares[key] < demands[key]]
    assert bool(short) == (sum(demands.values()) > limit)
    assert all(share >= max(shares.values()) - 1 for share in short)


def test_unrequested_capacity_is_spread_evenly():
    """So each can grow before the next division."""
    assert divide(100, {"a": 0, "b": 10, "c": 60}) == {"a": 10, "b": 20, "c": 70}
