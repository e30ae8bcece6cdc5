"""All nemeses by name."""

from __future__ import annotations

import pytest
from holdfast_chaos.nemesis.registry import MOVES_SHARDS, NEEDS_CONTROL, NEMESES
from holdfast_chaos.plan.schedule import KINDS

pytestmark = pytest.mark.extended


def test_every_scheduled_fault_has_a_nemesis():
    """And every nemesis can be scheduled."""
    assert set(NEMESES) == set(KINDS)
    assert set(NEMESES) >= NEEDS_CONTROL | MOVES_SHARDS


def test_every_nemesis_has_a_description():
    """`list` shows its first line."""
    assert [name for name, nemesis in NEMESES.items() if not nemesis.__doc__] == []
