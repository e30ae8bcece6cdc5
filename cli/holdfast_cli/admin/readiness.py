"""Whether some nodes may stop, and whether they are back: the two checks of a rolling restart."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING

from holdfast._shared.status.overview import Overview, node_state, scheduling_state
from holdfast._shared.status.problems import group_name

if TYPE_CHECKING:
    from holdfast.shardmap import Shard
    from holdfast.v1.placement_pb2 import Node


class Readiness:
    """Judges successive overviews of a cluster.

    A replica has caught up when it has applied what its group had committed in the first overview with a
    leader. Under load it would never be level with the latest one.
    """

    def __init__(self) -> None:
        self._committed: dict[int, int] = {}

    def missing(self, overview: Overview, own: Collection[int]) -> Iterator[str]:
        """What these nodes lack until they serve all their replicas. Former and expected nodes never will."""
        self._note(overview)
        for node in overview.nodes:
            if node.id not in own or node.replaced or node.expected:
                continue
            held = [group for group in overview.groups if node.id in _nodes_of(group)]
            reasons = [_why_absent(overview, node), *(self._why_behind(overview, g, node) for g in held)]
            if why := next(filter(None, reasons), ""):
                yield f"node {node.id} {why}"

    def obstacles(self, overview: Overview, own: Collection[int]) -> Iterator[str]:
        """The groups whose other replicas should be a majority without these nodes, but are not now."""
        self._note(overview)
        nodes = {node.id: node for node in overview.nodes}
        for group in overview.groups:
            others = [number for number in _nodes_of(group) if number not in own]
            if len(others) == len(group.replicas) or not _is_majority(len(others), group):
                continue
            reasons = [self._why_unreliable(overview, group, number, nodes.get(number)) for number in others]
            if not _is_majority(reasons.count(""), group):
                yield f"{group_name(group)} would have no majority: {', '.join(filter(None, reasons))}"

    def _note(self, overview: Overview) -> None:
        for group, best in overview.best.items():
            if best.role == "leader" and best.is_current:
                self._committed.setdefault(group, best.status.commit_index)

    def _why_unreliable(self, overview: Overview, group: Shard, number: int, node: Node | None) -> str:
        if node is None:
            return f"node {number} is not known"
        why = _why_absent(overview, node) or self._why_behind(overview, group, node)
        if not why and scheduling_state(node) == "cordoned":
            why = "is cordoned, so it may stop too"
        return why and f"node {number} ({node.address}) {why}"

    def _why_behind(self, overview: Overview, group: Shard, node: Node) -> str:
        replica = next((each for each in overview.replicas_of(group) if each.node == node.id), None)
        if replica is None or not replica.is_current or group.group not in self._committed:
            return f"does not serve {group_name(group)}"
        if replica.status.applied_index < self._committed[group.group]:
            return f"is catching up with {group_name(group)}"
        return ""


def dependent_groups(overview: Overview, own: Collection[int]) -> list[Shard]:
    """The groups that stop with these nodes however well the others are, such as shards with one replica."""
    return [
        group
        for group in overview.groups
        if not _is_majority(sum(number not in own for number in _nodes_of(group)), group)
    ]


def _why_absent(overview: Overview, node: Node) -> str:
    if node_state(node) != "up" or node.id in overview.unanswered:
        return "is not up"
    return "cannot write to its disk" if node.disk in ("full", "fault") else ""


def _nodes_of(group: Shard) -> list[int]:
    return [replica.node for replica in group.replicas]


def _is_majority(count: int, group: Shard) -> bool:
    return 2 * count > len(group.replicas)
