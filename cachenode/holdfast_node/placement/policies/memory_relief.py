"""Moves replicas from nodes whose memory is nearly full to nodes that have plenty.

No move is reversed: a node gives from NEARLY_FULL on, and no move for balance fills a node beyond ROOMY.
"""

from __future__ import annotations

from holdfast_node.placement.cluster import PlannerRule
from holdfast_node.placement.policies.node_choice import crowding
from holdfast_node.placement.policies.projection import ROOMY, ProjectedCluster

NEARLY_FULL = 0.85
"""Of a node's memory for keys."""

assert ROOMY < NEARLY_FULL, "a node that has taken a replica must not give it away"


def relieve(cluster: ProjectedCluster) -> None:
    """Moves one replica at a time from each such node, the largest that another node can take."""
    giving = {n for shard in cluster.shards.values() for n in shard.row.replicas if n not in shard.replicas}
    giving.update(n for plan in cluster.content.plans.values() for s in plan.sources for n in s.replicas)
    for node in cluster.participants():
        memory = cluster.loads.node(node.id).memory
        if node.id in giving or memory.keys_bytes <= NEARLY_FULL * memory.keys_bytes_max:
            continue
        why = f"the memory of node {node.id} is nearly full"
        found = _best_move(cluster, node.id)
        if found is None:
            cluster.explain_idle(
                PlannerRule.BALANCE, f"{why}, and no other node has room for one of its replicas"
            )
        elif not cluster.is_full(PlannerRule.BALANCE):
            cluster.move(PlannerRule.BALANCE, *found, why)


def _best_move(cluster: ProjectedCluster, donor: int) -> tuple[int, list[int]] | None:
    """A shard and its new replicas. Shards below a hundredth of the node's keys are not worth a move."""
    nodes, held = cluster.content.nodes, cluster.held()
    least = cluster.loads.node(donor).memory.keys_bytes // 100
    for shard in sorted(cluster.ordered(), key=lambda each: -each.memory_bytes):
        if donor not in shard.replicas or not shard.may_be_planned or shard.memory_bytes < least:
            continue
        for taker in sorted(cluster.takers(shard), key=lambda node: held[node.id] / node.weight):
            if taker.id in shard.replicas or not cluster.stays_roomy(taker.id, shard):
                continue
            swapped = [taker.id if node == donor else node for node in shard.replicas]
            if crowding(nodes, swapped) <= crowding(nodes, shard.replicas):
                return shard.row.group, swapped
    return None
