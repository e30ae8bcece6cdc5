"""Data directories, metadata and placement replicas that tell a node who it is."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from holdfast.shardmap import ShardMap
from holdfast_node.node.data_directory import (
    DataDirectory,
)
from holdfast_node.placement.node_messages import ClusterMetadata, NodeMetadata

SHAPE: list[Any] = [["default", "", "", 2, [1]]]


@contextmanager
def opened(path: Path, **change: Any) -> Iterator[DataDirectory]:
    arguments = {"cluster_id": "dev", "node": 1, "shape": SHAPE, "init": False, **change}
    with DataDirectory.open(path, **arguments) as directory:
        yield directory


def placement(*, leads: bool = True, applied: int = 9, outcome: Any = 9) -> Any:
    """A replica of the placement group that has assigned the ids 1 to 3."""
    return SimpleNamespace(
        leads=leads,
        state=SimpleNamespace(next_node=4),
        group=SimpleNamespace(applied_index=applied),
        barrier=lambda _within_s, done: done(outcome),
    )


def metadata(epoch: int, members: tuple[int, ...], incarnation: int) -> ClusterMetadata:
    nodes = tuple(NodeMetadata(node, f"cache-{node}:7400", "", "") for node in members)
    return ClusterMetadata(ShardMap(epoch, ()), nodes, (), incarnation=incarnation)
