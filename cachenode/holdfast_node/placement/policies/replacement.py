"""Moves replicas away from nodes that are lost or draining, and cancels plans that must not continue.

A replica stays where it is, even on a lost node, if every possible move would give a host the majority.

A node is lost if its data directory is gone, or if it is down for longer than `replace_after_ms` and not
cordoned. A node whose state is unknown does not count as lost: a new placement leader waits for reports
first. reported_loads.py defines when a node is down.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping

from holdfast._shared.hosts import HOST_ADVICE

from holdfast_node.placement.cluster import (
    REPLICAS_DEFAULT,
    START_OR_RECOVER,
    Node,
    PlannerRule,
    ids,
    names_text,
)
from holdfast_node.placement.content import Content
from holdfast_node.placement.plan import Kind, Phase
from holdfast_node.placement.policies.node_choice import filled_up
from holdfast_node.placement.policies.projection import ProjectedCluster, ProjectedShard
from holdfast_node.placement.policies.reported_loads import Loads


def lost_nodes(cluster: ProjectedCluster) -> dict[int, str]:
    """Returns the lost nodes, each with the reason why it counts as lost."""
    lost = {}
    for node in cluster.content.nodes.values():
        down_ms = cluster.loads.node(node.id).down_ms
        if node.gone:
            lost[node.id] = "has lost its data directory"
        elif (
            down_ms and down_ms >= cluster.planning.replace_after_ms and not node.is_cordoned(cluster.now_ms)
        ):
            lost[node.id] = f"has been down for {down_ms // 1000} s"
    return lost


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
    hit.sort(key=lambda s: (not s.stored.is_placement, sum(cluster.is_up(node) for node in s.replicas)))
    waiting: dict[str, list[str]] = {}
    for shard in hit:
        group = shard.stored.group
        if not shard.is_served or cluster.loads.lacks_majority(shard.stored.replicas):
            cluster.explain_idle(
                policy, f"{shard.name} cannot move without a majority of its replicas. {START_OR_RECOVER}"
            )
            continue
        if cluster.is_full(policy, shard):
            return
        wanted = _successors(cluster, shard, leaving, cluster.takers(shard), held)
        if wanted is None:
            waiting.setdefault(_obstacle(cluster, shard, leaving, held), []).append(shard.name)
            continue
        node = next(node for node in shard.replicas if node in leaving)
        cluster.move(policy, group, wanted, f"node {node} {leaving[node]}")
        for newcomer in set(wanted) - set(shard.replicas):
            held[newcomer] += shard.size
    for why, names in waiting.items():
        cluster.explain_idle(policy, f"no node can take the replicas of {names_text(names)} now: {why}")


def _successors(
    cluster: ProjectedCluster,
    shard: ProjectedShard,
    leaving: Collection[int],
    takers: list[Node],
    held: Mapping[int, int],
) -> tuple[int, ...] | None:
    """Returns the shard's nodes with the leaving ones replaced, or None if too few can replace them."""
    present = shard.replicas
    stays = [node for node in present if node not in leaving]
    able = [node for node in takers if node.id not in leaving]
    wanted = filled_up(cluster, stays, able, len(present), held, present)
    if wanted is None and shard.stored.is_placement and len(present) > REPLICAS_DEFAULT:
        # Too few nodes are left for five. Three that are up survive as many further failures.
        return filled_up(cluster, (), able, REPLICAS_DEFAULT, held, present)
    return wanted


def _are_enough(takers: list[Node], shard: ProjectedShard, leaving: Collection[int]) -> bool:
    """Returns whether there are enough candidates to replace a shard's leaving nodes, ignoring hosts."""
    free = [node for node in takers if node.id not in shard.replicas]
    return len(free) >= sum(node in leaving for node in shard.replicas)


def _obstacle(
    cluster: ProjectedCluster, shard: ProjectedShard, leaving: Collection[int], held: Mapping[int, int]
) -> str:
    """Explains why no node can take over the shard's leaving replicas."""
    if not _are_enough(cluster.takers(shard), shard, leaving):
        return "the others are full, busy with copies, or have one already"
    if _successors(cluster, shard, leaving, cluster.participants(), held):
        return "the nodes that would give no host the majority are full, or busy with copies"
    return f"one host would get the majority. {HOST_ADVICE}"


def drain_warnings(content: Content, loads: Loads, now_ms: int, node: int) -> list[str]:
    """Returns warnings about replicas that a drain cannot move, and about its effect on the hosts."""
    drained = Content()
    content.copy_into(drained)
    drained.nodes[node] = content.nodes[node]._replace(draining=True)
    cluster = ProjectedCluster(drained, loads, now_ms)
    able, held = cluster.participants(), cluster.held()
    leaving = {each.id for each in drained.nodes.values() if each.draining}
    staying = [each for each in drained.members().values() if each.keeps_replicas]
    own = [shard for shard in cluster.everything() if node in shard.replicas]
    warnings = []
    if content.host_rule().applies and not cluster.hosts.applies and len(able) >= REPLICAS_DEFAULT:
        warnings.append("Warning: only two hosts remain, so the loss of one can stop shards and lose writes")
    if stuck := [s.name for s in own if not (s.stored.is_placement or _are_enough(staying, s, leaving))]:
        warnings.append(f"Warning: no other node can take its replicas of {names_text(stuck)}: add a node")
    waiting = [
        shard.name
        for shard in own
        if _are_enough(able, shard, leaving) and _successors(cluster, shard, leaving, able, held) is None
    ]
    if waiting and cluster.hosts.applies:
        why = f"must wait, because one host would get the majority. {HOST_ADVICE}"
        warnings.append(f"Warning: its replicas of {names_text(waiting)} {why}")
    return warnings


def stuck_plans(cluster: ProjectedCluster) -> Iterator[tuple[int, str]]:
    """Yields (plan, reason) for open plans that wait for a lost node or give a host the majority.

    The latter began before a third host joined or its drain was ended.
    """
    lost = lost_nodes(cluster)
    for plan in cluster.content.plans.values():
        if plan.phase not in (Phase.PREPARE, Phase.SEAL):
            continue
        wanted = plan.targets[0].replicas
        if not cluster.hosts.allows(plan.sources[0].replicas, wanted):
            yield plan.id, f"it would put {cluster.hosts.majority_text(wanted)}"
            continue
        if plan.kind is Kind.MERGE:
            needed = sorted({node for source in plan.sources for node in source.replicas})
        else:
            needed = sorted({node for node, _ in plan.newcomers()})
        for node in needed:
            if node in lost:
                yield plan.id, f"node {node} {lost[node]}"
                break
