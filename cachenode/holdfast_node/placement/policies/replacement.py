"""Moves replicas away from nodes that are lost or draining, and cancels plans that must not continue.

A replica stays where it is, even on a lost node, if every possible move would give a host the majority.

A node is lost if its data directory is gone, or if it is down for longer than `replace_after_ms` and not
cordoned. A node whose state is unknown does not count as lost: a new placement leader waits for reports
first. reported_loads.py defines when a node is down.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from holdfast._shared.hosts import HOST_ADVICE
from holdfast._shared.text import count_text

from holdfast_node.placement.cluster import (
    REPLICAS_DEFAULT,
    START_OR_RECOVER,
    WEIGHT_DEFAULT,
    Node,
    PlannerRule,
    ids,
    names_text,
)
from holdfast_node.placement.plan import Kind, Phase
from holdfast_node.placement.policies.node_choice import filled_up, joined_obstacles
from holdfast_node.placement.policies.projection import Obstacle, ProjectedCluster, ProjectedShard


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
    _move_away(cluster, PlannerRule.DRAIN, _draining(cluster), lambda s: not s.is_taken and not s.is_settling)


def _draining(cluster: ProjectedCluster) -> dict[int, str]:
    return {node.id: "is being drained" for node in cluster.content.members().values() if node.draining}


def hold_up_paused(cluster: ProjectedCluster) -> None:
    """Records which replicas stay on their nodes because the policy that would move them is paused."""
    for policy, leaving in ((PlannerRule.DRAIN, _draining), (PlannerRule.REPLACE, lost_nodes)):
        if policy not in cluster.planning.paused:
            continue
        name, nodes = policy.name.lower(), leaving(cluster).keys()
        obstacle = Obstacle(f"the policy {name} is paused: run `holdfast plan resume {name}`")
        for shard in cluster.everything():
            if not nodes.isdisjoint(shard.replicas):
                cluster.hold_up(shard.stored.group, obstacle)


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
        choice = _choose(cluster, shard, leaving, held)
        if isinstance(choice, Obstacle):
            cluster.hold_up(group, choice)
            waiting.setdefault(choice.text, []).append(shard.name)
            continue
        node = next(node for node in shard.replicas if node in leaving)
        cluster.move(policy, group, choice, f"node {node} {leaving[node]}")
        for newcomer in set(choice) - set(shard.replicas):
            held[newcomer] += shard.size
    for why, names in waiting.items():
        cluster.explain_idle(policy, f"{names_text(names)}: {why}")


def _choose(
    cluster: ProjectedCluster, shard: ProjectedShard, leaving: Collection[int], held: Mapping[int, int]
) -> tuple[int, ...] | Obstacle:
    """Returns the nodes to which the shard can move now, or why it cannot.

    The plan limit comes last, so that it does not hide an obstacle that needs an operator.
    """
    if cluster.loads.lacks_majority(shard.stored.replicas):
        down = [node for node in sorted(shard.stored.replicas) if cluster.loads.node(node).down_ms]
        return Obstacle(f"a move needs a majority, and nodes {ids(down)} are down. {START_OR_RECOVER}")
    if not shard.is_served:
        return Obstacle("no leader with a majority has reported yet", is_lasting=False)
    wanted = _successors(cluster, shard, leaving, cluster.takers(shard), held)
    if wanted is None:
        return _why_no_successors(cluster, shard, leaving, held)
    return cluster.limit_obstacle(shard) or wanted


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
    able = [node for node in takers if node.id not in present or node.id in stays]
    wanted = filled_up(cluster, stays, able, len(present), held, present)
    if wanted is None and shard.stored.is_placement and len(present) > REPLICAS_DEFAULT:
        # Too few nodes are left for five. Three that are up survive as many further failures.
        return filled_up(cluster, (), able, REPLICAS_DEFAULT, held, present)
    return wanted


def _why_no_successors(
    cluster: ProjectedCluster, shard: ProjectedShard, leaving: Collection[int], held: Mapping[int, int]
) -> Obstacle:
    """Explains why no node can take the shard's leaving replicas, by choosing again with other nodes."""
    present, nodes = shard.replicas, cluster.content.nodes
    takers = cluster.takers(shard)
    outside = [node for _, node in sorted(nodes.items()) if node.id not in present and not node.gone]
    refused = {node.id: why for node in outside if (why := cluster.taker_obstacle(node, shard))}

    def would_do(numbers: Iterable[int]) -> bool:
        more = [nodes[number]._replace(weight=WEIGHT_DEFAULT) for number in numbers]
        return _successors(cluster, shard, leaving, takers + more, held) is not None

    needed = sum(node in leaving for node in present)
    by_hosts = f"one host would get the majority. {HOST_ADVICE}"
    passing = [number for number, why in refused.items() if not why.is_lasting]
    for candidates in (passing, list(refused)):
        if candidates and would_do(candidates):
            # Only if no single node is enough, all of them are named.
            helpful = [number for number in candidates if would_do([number])] or candidates
            obstacle = joined_obstacles("no node can take a replica", [refused[number] for number in helpful])
            if obstacle.is_lasting and len(outside) - len(refused) >= needed:
                return Obstacle(f"{obstacle.text}. With the other nodes, {by_hosts}")
            return obstacle
    if len(outside) >= needed:
        return Obstacle(by_hosts)
    advice = "add a node"
    if not shard.stored.is_placement and len(present) > 1:
        advice += f", or lower the `--replicas` of namespace {shard.stored.namespace}"
    return Obstacle(f"too few nodes are left for {count_text(len(present), 'replica')}: {advice}")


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
