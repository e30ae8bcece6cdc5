"""The placement group's snapshot: CorruptImageError, or a state that survives another snapshot."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial

from holdfast_node.placement.state import PlacementState
from holdfast_node.v1.placement_pb2 import PlacementChunk

from tests.fuzz.states import check_snapshot, snapshot_after
from tests.fuzz.targets.placement_entries import SEEDS as LOGS

SEEDS = [snapshot_after(PlacementState(), log) for log in LOGS]
check = partial(check_snapshot, PlacementState, PlacementChunk)


running = partial(nullcontext, check)
