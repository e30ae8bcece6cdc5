"""Replacing keys after a number of operations."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from holdfast_chaos.plan.key_rotation import KeyRotation
from holdfast_chaos.plan.keyspace import PARTS

pytestmark = pytest.mark.extended


def test_a_key_is_replaced_after_some_operations():
    keys, rng = KeyRotation(3, operations_max=10), random.Random(1)
    used = Counter(keys.pick(rng, n % PARTS) for n in range(500))

    assert max(used.values()) == 10
    assert sum(len(keys.in_use(part)) for part in range(PARTS)) == 3
    assert set(used) <= set(keys.made)


def test_a_key_is_replaced_after_some_unknown_outcomes():
    """Each of them doubles the work of the check. Reports about a retired key are ignored."""
    keys = KeyRotation(2, open_max=2)
    (first,) = keys.in_use(1)
    keys.ended_open(first)
    assert first in keys.in_use(1)

    keys.ended_open(first)
    keys.ended_open(first)

    assert keys.in_use(1) == ("k1.3",)
    assert keys.made == ("k0.0", "k1.1", "k2.2", "k1.3")
