"""Splits shards that are too large, and merges small neighbours that are hardly used.

- Neighbours on different nodes are merged in two steps: first the smaller one moves to the nodes of the
  other.
- Shards are not merged within ten minutes of a split, or across a cut that an operator requested.

No policy splits inside a unit. Busy shards are split in load_splits.py.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from functools import partial

from holdfast._shared.text import size_text
from holdfast.keys import KeyRange

from holdfast_node.config import SHARDS_MAX
from holdfast_node.placement.cluster import Node, PlannerRule, ids
from holdfast_node.placement.policies.node_choice import joined_obstacles, optional_move_obstacle
from holdfast_node.placement.policies.projection import Obstacle, ProjectedCluster, ProjectedShard

SHARDS_IN_MEMORY = 8
"""The divisor of a node's memory that gives the largest size of a non-evicting shard.

A larger shard is split, so that it can still be moved.
"""
MERGE_FULLNESS = 0.125
"""The queue fullness from which shards are not merged.

A merged queue has the limit of a single queue, and fuller queues would come close to it.
"""
RESERVE_SHARE = 0.2
"""The share of a node's memory that splits may use in addition to its free key memory."""


def split_by_size(cluster: ProjectedCluster) -> None:
    """Splits shards above their size limit in the middle, the largest first."""
    policy = PlannerRule.SPLIT_BY_SIZE
    large = [
        s
        for s in cluster.ordered()
        if s.load is not None and s.load.bytes > size_limit(cluster, s) and not s.is_taken
    ]
    large.sort(key=lambda s: -s.size)
    if not large:
        cluster.explain_idle(policy, f"no shard is larger than {size_text(cluster.planning.split_bytes)}")
    for shard in large:
        group = shard.stored.group
        load = shard.load
        assert load is not None, "only shards with a report are in the list"
        if not shard.may_be_planned:
            cluster.explain_idle(
                policy, f"shard {group} is large; its split waits for a leader, or for an open plan"
            )
            continue
        key = usable_cut(cluster, shard, load.middle)
        if not key:
            why = f"shard {group} has {size_text(load.bytes)} and cannot be split"
            cluster.explain_idle(policy, f"{why}: its keys belong to one unit")
            continue
        if lacks_memory(cluster, policy, shard):
            continue
        if cluster.is_full(policy) or at_shard_limit(cluster, policy):
            return
        why = f"it has {size_text(load.bytes)}, more than {size_text(size_limit(cluster, shard))}"
        cluster.split(policy, group, key, _least_leading(cluster, shard), why)


def size_limit(cluster: ProjectedCluster, shard: ProjectedShard) -> int:
    """Returns the size above which a shard is split.

    A shard that never evicts is split before its budget is full and it refuses writes. One that evicts is
    limited by its budget on purpose. Under a limit on the bytes of the namespace a split adds no capacity.
    """
    namespace = cluster.content.namespaces[shard.stored.namespace]
    limit = cluster.planning.split_bytes
    if namespace.eviction.evicts:
        return limit
    if not namespace.limits.bytes:
        limit = min(limit, namespace.budget_bytes * 3 // 4)
    return min([limit, *_memory_sizes(cluster, shard)])


def _memory_sizes(cluster: ProjectedCluster, shard: ProjectedShard) -> list[int]:
    """Returns the largest logical shard size that each node's memory limit allows, where it is known."""
    limits = (cluster.loads.node(node).memory.limit_bytes for node in shard.replicas)
    compression = max(1, shard.load.bytes // max(1, shard.memory_bytes)) if shard.load else 1
    return [compression * (limit // SHARDS_IN_MEMORY) for limit in limits if limit]


def lacks_memory(cluster: ProjectedCluster, policy: PlannerRule, shard: ProjectedShard) -> bool:
    """Returns whether a node lacks the memory to split the shard, and records why if so."""
    if why := memory_obstacle(cluster, shard):
        cluster.explain_idle(policy, why)
    return bool(why)


def memory_obstacle(cluster: ProjectedCluster, shard: ProjectedShard) -> str:
    """Returns which node lacks the memory to split the shard now, or '' if none does.

    Until a source is removed it keeps the values that its targets replace, and a restart loads both.
    """
    sources = {source.group for plan in cluster.content.plans.values() for source in plan.sources}
    targets = {target.group for plan in cluster.content.plans.values() for target in plan.targets}
    sources.update(group for each in cluster.proposals if each.shape for group in each.shape.sources)
    twice = [shard, *(cluster.shards[group] for group in sources | targets if group in cluster.shards)]
    for node in shard.replicas:
        memory = cluster.loads.node(node).memory
        available = max(0, memory.keys_bytes_max - memory.keys_bytes) + RESERVE_SHARE * memory.limit_bytes
        if (
            memory.limit_bytes
            and sum(each.memory_bytes for each in twice if node in each.replicas) > available
        ):
            return f"node {node} has no memory to split shard {shard.stored.group} now"
    return ""


def usable_cut(cluster: ProjectedCluster, shard: ProjectedShard, key: bytes) -> bytes:
    """Returns the valid split key nearest to `key`, or b"" if the shard has none."""
    stored = shard.stored
    if not key:
        return b""
    units = cluster.content.namespaces[stored.namespace].units
    return units.align(key, KeyRange(stored.start, stored.end)) or b""


def _least_leading(cluster: ProjectedCluster, shard: ProjectedShard) -> int:
    """Picks the node that leads the fewest shards, to lead the right part of a split."""
    leads = dict.fromkeys(shard.replicas, 0)
    for other in cluster.shards.values():
        if other.leader in leads:
            leads[other.leader] += 1
    able = [node for node in shard.replicas if cluster.is_up(node)] or list(shard.replicas)
    return min(able, key=lambda node: (leads[node], node))


def at_shard_limit(cluster: ProjectedCluster, policy: PlannerRule) -> bool:
    """Returns whether the shard limit rules out another split, and records why if so."""
    proposed = sum(proposal.shape is not None for proposal in cluster.proposals)
    if len(cluster.shards) + len(cluster.content.plans) + proposed < SHARDS_MAX:
        return False
    cluster.explain_idle(policy, f"the cluster has {SHARDS_MAX} shards, which is the limit")
    return True


# ---- merges --------------------------------------------------------------------------------------------


MERGE_REST_MS = 10 * 60 * 1000
COLD_OPS_PER_S = 50
"""The highest combined rate at which neighbours are merged. Above it, the pause costs more than it saves."""


def merge(cluster: ProjectedCluster) -> None:
    """Proposes merging adjacent shards that are hardly used and together smaller than `merge_bytes`."""
    policy = PlannerRule.MERGE
    small = 0
    for namespace in sorted(cluster.content.namespaces):
        for left_stored, right_stored in itertools.pairwise(cluster.content.shards_of(namespace)):
            left, right = cluster.shards[left_stored.group], cluster.shards[right_stored.group]
            if not _are_small(cluster, left, right):
                continue
            small += 1
            why_not = _merge_obstacle(cluster, left, right)
            if why_not:
                cluster.explain_idle(
                    policy, f"shards {left_stored.group} and {right_stored.group} are small; {why_not}"
                )
            elif cluster.is_full(policy):
                return
            else:
                _propose_merge(cluster, left, right)
    if not small:
        limit = size_text(cluster.planning.merge_bytes)
        cluster.explain_idle(policy, f"no rarely used neighbours are together smaller than {limit}")


def _are_small(cluster: ProjectedCluster, left: ProjectedShard, right: ProjectedShard) -> bool:
    limit = min([cluster.planning.merge_bytes, *(size // 2 for size in _memory_sizes(cluster, left))])
    return (
        left.load is not None
        and right.load is not None
        and left.load.bytes_with_queues + right.load.bytes_with_queues < limit
        and all(queue.fullness < MERGE_FULLNESS for queue in (*left.load.queues, *right.load.queues))
        and left.load.ops_per_s + right.load.ops_per_s <= COLD_OPS_PER_S
    )


def _merge_obstacle(cluster: ProjectedCluster, left: ProjectedShard, right: ProjectedShard) -> str:
    if right.stored.kept:
        return "an operator requested the cut between them"
    if not (left.may_be_planned and right.may_be_planned):
        return "they wait for a leader, or for an open plan"
    split_ms = max(left.stored.split_ms, right.stored.split_ms)
    if cluster.now_ms - split_ms < MERGE_REST_MS:
        return "they were split less than 10 minutes ago"
    down = [node for node in {*left.replicas, *right.replicas} if not cluster.is_up(node)]
    if down:
        return f"nodes {ids(sorted(down))} are down"
    if set(left.replicas) == set(right.replicas):
        return ""
    pair = mover_and_stayer(cluster, left, right, partial(optional_move_obstacle, cluster))
    return pair.text if isinstance(pair, Obstacle) else ""


def _propose_merge(cluster: ProjectedCluster, left: ProjectedShard, right: ProjectedShard) -> None:
    together = size_text(sum(s.load.bytes for s in (left, right) if s.load is not None))
    why = f"shards {left.stored.group} and {right.stored.group} have {together} and are rarely used"
    if set(left.replicas) == set(right.replicas):
        cluster.merge(PlannerRule.MERGE, left.stored.group, right.stored.group, why)
        return
    pair = mover_and_stayer(cluster, left, right, partial(optional_move_obstacle, cluster))
    assert not isinstance(pair, Obstacle), "checked before"
    mover, stayer = pair
    cluster.move(
        PlannerRule.MERGE, mover.stored.group, stayer.replicas, f"{why}; they must be on the same nodes first"
    )
    # The other one must stay on its nodes until they are merged.
    cluster.keep(stayer.stored.group)


TakerObstacle = Callable[[Node, ProjectedShard], Obstacle | None]


def mover_and_stayer(
    cluster: ProjectedCluster, left: ProjectedShard, right: ProjectedShard, taker_obstacle: TakerObstacle
) -> tuple[ProjectedShard, ProjectedShard] | Obstacle:
    """Picks which of two shards moves to the other's nodes for a merge, preferring the smaller.

    Returns (mover, stayer), or why neither can move.
    """
    obstacles = []
    for mover, stayer in sorted(((left, right), (right, left)), key=lambda pair: pair[0].size):
        obstacle = _joining_obstacle(cluster, mover, stayer, taker_obstacle)
        if obstacle is None:
            return mover, stayer
        obstacles.append(obstacle)
    is_lasting = all(obstacle.is_lasting for obstacle in obstacles)
    return Obstacle("; and ".join(obstacle.text for obstacle in obstacles), is_lasting)


def _joining_obstacle(
    cluster: ProjectedCluster, mover: ProjectedShard, stayer: ProjectedShard, taker_obstacle: TakerObstacle
) -> Obstacle | None:
    """Returns why `mover` cannot move to the nodes of `stayer`, or None if it can."""
    subject = f"{mover.name} cannot move to the nodes of {stayer.name}"
    if len(stayer.replicas) < min(len(mover.replicas), cluster.content.space_of(mover.stored).replicas):
        return Obstacle(f"{subject}, because it would lose replicas")
    if not cluster.hosts.allows(mover.replicas, stayer.replicas):
        return Obstacle(f"{subject}, because that would put {cluster.hosts.majority_text(stayer.replicas)}")
    newcomers = (cluster.content.nodes[node] for node in stayer.replicas if node not in mover.replicas)
    refused = [obstacle for node in newcomers if (obstacle := taker_obstacle(node, mover))]
    return joined_obstacles(subject, refused) if refused else None
