"""Moves replicas away from nodes that are lost or draining, and cancels plans that wait for a lost node.

A node is lost if its data directory is gone, or if it is down for longer than `replace_after_ms` and not
cordoned. A node whose state is unknown does not count as lost: a new placement leader waits for reports
first. Whether a node is down: reported_loads.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from holdfast_node.placement.cluster import REPLICAS_USUAL, START_OR_RECOVER, PlannerRule, ids
from holdfast_node.placement.plan import Kind, Phase
from holdfast_node.placement.policies.node_choice import filled_up
from holdfast_node.placement.policies.projection import ProjectedCluster, ProjectedShard


def lost_nodes(cluster: ProjectedCluster) -> dict[int, str]:
    """The lost nodes, and why they are lost."""
    found = {}
    for node in cluster.content.nodes.values():
        down_ms = cluster.loads.node(node.id).down_ms
        if node.gone:
            found[node.id] = "has lost its data directory"
        elif (
            down_ms and down_ms >= cluster.planning.replace_after_ms and not node.is_cordoned(cluster.now_ms)
        ):
            found[node.id] = f"has been down for {down_ms // 1000} s"
    return found


def replace(cluster: ProjectedCluster) -> None:
    """Replaces replicas of lost nodes."""
    policy, lost = PlannerRule.REPLACE, lost_nodes(cluster)
    for node in cluster.content.members().values():
        down_ms = cluster.loads.node(node.id).down_ms
        if not down_ms or node.id in lost:
            continue
        if node.is_cordoned(cluster.now_ms):
            why = (
                f"node {node.id} is down and cordoned: to replace it, run `holdfast node uncordon {node.id}`"
            )
        else:
            limit_s = cluster.planning.replace_after_ms // 1000
            why = f"node {node.id} has been down for {down_ms // 1000} s, and is replaced after {limit_s} s"
        cluster.explain_idle(policy, why)
    unknown = cluster.unknown()
    if unknown:
        cluster.explain_idle(policy, f"waiting for the first reports of nodes {ids(unknown)}")
    _move_away(cluster, policy, lost, lambda shard: not shard.is_taken)


def drain(cluster: ProjectedCluster) -> None:
    """Moves replicas off draining nodes."""
    draining = {node.id: "is being drained" for node in cluster.content.members().values() if node.draining}
    _move_away(cluster, PlannerRule.DRAIN, draining, lambda s: not s.is_taken and not s.is_settling)


def _move_away(
    cluster: ProjectedCluster,
    policy: PlannerRule,
    leaving: dict[int, str],
    may_be_moved: Callable[[ProjectedShard], bool],
) -> None:
    """Moves every replica away from the nodes in `leaving`.

    The placement group comes first, because all other plans depend on it. Then the shards with the fewest
    running replicas.
    """
    held = cluster.held()
    hit = [s for s in cluster.everything() if may_be_moved(s) and not leaving.keys().isdisjoint(s.replicas)]
    hit.sort(key=lambda s: (not s.row.is_placement, sum(cluster.is_up(node) for node in s.replicas)))
    waiting: list[str] = []
    for shard in hit:
        group = shard.row.group
        if not shard.is_served or cluster.loads.lacks_majority(shard.row.replicas):
            cluster.explain_idle(
                policy, f"{shard.name} cannot move without a majority of its replicas. {START_OR_RECOVER}"
            )
            continue
        if cluster.is_full(policy, shard):
            return
        stays = [node for node in shard.replicas if node not in leaving]
        takers = cluster.takers(shard)
        wanted = filled_up(cluster.ties, stays, takers, len(shard.replicas), held)
        if wanted is None and shard.row.is_placement and len(shard.replicas) > REPLICAS_USUAL:
            # Too few nodes are left for five. Three that are up survive as many further failures.
            able = [node for node in takers if node.id not in leaving]
            wanted = filled_up(cluster.ties, (), able, REPLICAS_USUAL, held)
        if wanted is None:
            waiting.append(shard.name)
            continue
        node = next(node for node in shard.replicas if node in leaving)
        cluster.move(policy, group, wanted, f"node {node} {leaving[node]}")
        for newcomer in set(wanted) - set(shard.replicas):
            held[newcomer] += shard.size
    if waiting:
        cluster.explain_idle(
            policy,
            f"no node can take the replicas of {_some(waiting)} now: the others are full, busy with copies,"
            " or have one already",
        )


def _some(names: list[str]) -> str:
    return ", ".join(names[:8]) + (f" and {len(names) - 8} more" if len(names) > 8 else "")


def stuck_plans(cluster: ProjectedCluster) -> Iterator[tuple[int, str]]:
    """(plan, why) of open plans that wait for a lost node."""
    lost = lost_nodes(cluster)
    for plan in cluster.content.plans.values():
        if plan.phase not in (Phase.PREPARE, Phase.SEAL):
            continue
        if plan.kind is Kind.MERGE:
            needed = sorted({node for source in plan.sources for node in source.replicas})
        else:
            needed = sorted({node for node, _ in plan.newcomers()})
        for node in needed:
            if node in lost:
                yield plan.id, f"node {node} {lost[node]}"
                break
