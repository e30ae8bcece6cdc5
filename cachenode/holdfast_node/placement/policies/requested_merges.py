"""Carries out the queued merges of operators: it moves the two shards together, and then merges them.

It cannot be paused. Meanwhile other policies leave the shards alone, except to move replicas off nodes that
are lost or draining, and to split a shard that has outgrown its limit.
"""

from __future__ import annotations

from collections.abc import Iterator

from holdfast_node.placement.cluster import PlannerRule
from holdfast_node.placement.plan import Plan
from holdfast_node.placement.policies.projection import Obstacle, ProjectedCluster, ProjectedShard
from holdfast_node.placement.policies.split_and_merge import mover_and_stayer, size_limit
from holdfast_node.placement.queued_merges import move_reason_for, reason_for

QUEUED_MS_MAX = 3_600_000
"""How long a merge may wait before it is cancelled, which frees its shards for the other policies."""

_POLICY = PlannerRule.MERGE
_NEXT_STEP = Obstacle("waiting for another plan of its shards", is_lasting=False)


def advance(cluster: ProjectedCluster) -> None:
    """Proposes the next plan of each queued merge, the oldest first, or records what holds it up."""
    for _, queued in sorted(cluster.content.queued_merges.items()):
        if cluster.content.merge_of(queued.source_groups):
            continue
        shards = [cluster.shards[group] for group in queued.source_groups]
        left, right = sorted(shards, key=lambda shard: shard.stored.start)
        if obstacle := _obstacle(cluster, left, right) or _propose(cluster, queued, left, right):
            cluster.merge_obstacles[queued.id] = obstacle
            cluster.explain_idle(_POLICY, f"plan {queued.id}: {obstacle.text}")
        for shard in shards:
            if shard.load is None or shard.load.bytes <= size_limit(cluster, shard):
                cluster.keep(shard.stored.group)


def _obstacle(cluster: ProjectedCluster, left: ProjectedShard, right: ProjectedShard) -> Obstacle | None:
    for node in sorted({*left.replicas, *right.replicas}):
        if cluster.loads.node(node).down_ms:
            advice = "start the node, or wait until its replicas are replaced"
            return Obstacle(f"node {node} is down, and a merge needs every replica: {advice}")
    for shard in (left, right):
        if shard.is_taken or shard.is_settling:
            return _NEXT_STEP
        if not shard.is_served:
            return Obstacle(f"no leader of {shard.name} has reported yet", is_lasting=False)
    return None


def _propose(
    cluster: ProjectedCluster, queued: Plan, left: ProjectedShard, right: ProjectedShard
) -> Obstacle | None:
    """Proposes the move or the merge that is due, or returns why it cannot start."""
    pair = None
    if set(left.replicas) != set(right.replicas):
        pair = mover_and_stayer(cluster, left, right, cluster.taker_obstacle)
    if isinstance(pair, Obstacle):
        return pair
    if obstacle := cluster.limit_obstacle():
        return obstacle
    if pair is None:
        return cluster.merge(_POLICY, left.stored.group, right.stored.group, reason_for(queued))
    mover, stayer = pair
    return cluster.move(_POLICY, mover.stored.group, stayer.replicas, move_reason_for(queued, stayer.name))


def overdue(cluster: ProjectedCluster) -> Iterator[tuple[int, str]]:
    """Yields (plan, reason) for the queued merges that have waited too long."""
    for number, obstacle in cluster.merge_obstacles.items():
        if cluster.now_ms - cluster.content.queued_merges[number].created_ms > QUEUED_MS_MAX:
            yield number, f"it could not start within {QUEUED_MS_MAX // 60_000} minutes: {obstacle.text}"
