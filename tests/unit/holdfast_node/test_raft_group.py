"""Errors of a restore are translated for holdfast_raft."""

from __future__ import annotations

import pytest
from holdfast_node.cache.state import State
from holdfast_node.placement.state import PlacementState
from holdfast_node.raft_group import BuilderAdapter
from holdfast_raft.state_machine import CorruptImage


@pytest.mark.parametrize("state", [State(), PlacementState()], ids=repr)
def test_an_invalid_snapshot_raises_corrupt_image(state: State | PlacementState) -> None:
    """For damaged chunks, and for chunks that end too early."""
    with pytest.raises(CorruptImage):
        BuilderAdapter(state.builder()).feed(b"\xff")
    with pytest.raises(CorruptImage):
        BuilderAdapter(state.builder()).finish()
