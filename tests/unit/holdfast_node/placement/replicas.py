"""Replicas of the placement group on a scripted Raft group."""

from __future__ import annotations

from holdfast.keys import KeyRange
from holdfast.shardmap import Replica
from holdfast.shardmap import Shard as MapEntry
from holdfast_node.config import from_mapping
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.node.initial_cluster import bootstrap
from holdfast_node.placement.cluster import PLACEMENT_GROUP
from holdfast_node.placement.commands import Bootstrap
from holdfast_node.placement.replica import PlacementReplica

from tests.unit.holdfast_node.scripted import Clock, Group

FIRST = bootstrap(
    from_mapping(
        {
            "cluster_id": "test",
            "node": 1,
            "data_dir": "none",
            "http_address": "127.0.0.1:1",
            "nodes": [{"id": n, "address": f"127.0.0.1:740{n}"} for n in (1, 2, 3)],
        }
    )
)._replace(level=LEVEL_MAX)
ENTRY = MapEntry("", KeyRange(b"", b""), PLACEMENT_GROUP, 0, tuple(Replica(n, "") for n in (1, 2, 3)), 0)


def replica(first: Bootstrap | None = FIRST, *, leading: bool = True) -> tuple[PlacementReplica, Group]:
    clock = Clock()
    made = PlacementReplica(ENTRY, first, clock)
    group = Group(made, clock, leading=leading)
    made.bind(group, None)
    return made, group


def led() -> tuple[PlacementReplica, Group]:
    """A replica with the first map."""
    made, group = replica()
    made.turn()
    group.committed()
    return made, group
