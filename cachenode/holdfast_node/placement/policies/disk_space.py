"""Checks that a shard's nodes have the disk space for its split, merge or move.

A node that keeps its replica stores the keys twice, until every target has its snapshots. A plan without that
space would never end, and its namespace could not be deleted. Nodes that get a new replica are checked where
they are chosen.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from holdfast._shared.text import size_text

from holdfast_node.placement.content import Content
from holdfast_node.placement.plan import Kind, Shape
from holdfast_node.placement.policies.reported_loads import Loads


def disk_obstacle(content: Content, loads: Loads, shape: Shape, proposed: Sequence[Shape] = ()) -> str:
    """Returns why a lack of disk space prevents the plan now, or '' if it may start.

    `proposed` lists the plans that will start before this one.
    """
    source, size = content.shards.get(shape.sources[0]), _size(loads, shape.sources)
    if source is None or not size:
        return ""
    nodes = shape.targets[0].replicas
    disks = {node: disk for node in nodes if (disk := loads.node(node).memory.disk) is not None}
    out = [node for node, disk in disks.items() if disk.is_out]
    if 2 * len(out) > len(nodes):
        return _lacks(out[0], shape, size)
    # One plan that ends soon may borrow the space that a node reserves for its largest snapshot.
    may_borrow = shape.kind is not Kind.MERGE and not out and all(loads.node(node).is_up for node in nodes)
    for node in sorted(disks.keys() & set(source.replicas)):
        taken = _stored_twice(content, loads, proposed, node)
        if taken + size > disks[node].spare_bytes and (taken or not may_borrow):
            return _lacks(node, shape, size)
    return ""


def _stored_twice(content: Content, loads: Loads, proposed: Sequence[Shape], node: int) -> int:
    """Returns the bytes that other plans need on the node. After the Seal, only the targets report a size."""
    return sum(_size(loads, each.sources) for each in proposed if node in each.targets[0].replicas) + sum(
        max(_size(loads, (s.group for s in plan.sources)), _size(loads, (t.group for t in plan.targets)))
        for plan in content.plans.values()
        if node in plan.targets[0].replicas
    )


def _size(loads: Loads, groups: Iterable[int]) -> int:
    return sum(loads.shards[group].bytes_with_queues for group in groups if group in loads.shards)


def _lacks(node: int, shape: Shape, size: int) -> str:
    return (
        f"node {node} has no disk space to {shape.kind.name.lower()} shard {shape.sources[0]} now, which"
        f" stores {size_text(size)} twice for a while"
    )
