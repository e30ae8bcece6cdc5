"""Chooses nodes for replicas: distinct zones first, then distinct hosts, then free capacity.

Used for new namespaces and replaced replicas, and by the `spread` policy. That policy gives each shard the
number of replicas that its namespace wants, and improves their nodes. So the placement group of a cluster
that started with one or two nodes gets three replicas, then five, as soon as there are nodes for them. It
ends, because each move reduces the pairs of replicas that can fail together, or brings their number closer to
the wanted one.

Invariant: a choice depends only on ids and figures, never on the order in which nodes joined or reported.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Mapping, Sequence

from holdfast.errors import Reason
from holdfast.units import even_cuts

from holdfast_node.placement.cluster import Namespace, Node, PlannerRule, Refusal, ids
from holdfast_node.placement.commands import CreateNamespace
from holdfast_node.placement.content import Content
from holdfast_node.placement.namespaces import creation_problem, shard_count_problem
from holdfast_node.placement.plan import Part
from holdfast_node.placement.policies.projection import SHARD_BYTES, ProjectedCluster, ProjectedShard
from holdfast_node.placement.policies.reported_loads import Loads


def crowding(nodes: Mapping[int, Node], replicas: Iterable[int]) -> tuple[int, int]:
    """The pairs of replicas that can fail together: (in one zone, on one host). Less is better."""
    chosen = [nodes[node] for node in replicas]
    pairs = list(itertools.combinations(chosen, 2))
    return (
        sum(bool(a.zone) and a.zone == b.zone for a, b in pairs),
        sum(a.host == b.host for a, b in pairs),
    )


def filled_up(
    nodes: Mapping[int, Node],
    stays: Sequence[int],
    takers: Iterable[Node],
    count: int,
    held: Mapping[int, int],
) -> tuple[int, ...] | None:
    """`stays` and the best of `takers`, `count` nodes in total; None: there are too few."""
    chosen = list(stays)
    free = {node.id for node in takers} - set(chosen)
    while len(chosen) < count:
        if not free:
            return None
        best = min(free, key=lambda n: (crowding(nodes, [*chosen, n]), held[n] / nodes[n].weight, n))
        chosen.append(best)
        free.discard(best)
    return tuple(chosen)


def replicas_wanted(namespace: Namespace, present: int, available: int) -> int:
    """How many replicas a shard should have, given how many nodes could hold one.

    With too few nodes: an odd number, because one more replica would not survive more failures, but never
    fewer than it has.
    """
    if available >= namespace.replicas:
        return namespace.replicas
    odd = available if available % 2 else available - 1
    return max(odd, min(present, namespace.replicas), 1)


def new_namespace(
    content: Content,
    loads: Loads,
    now_ms: int,
    namespace: Namespace,
    shards: int = 1,
    cuts: Sequence[bytes] = (),
) -> CreateNamespace | Refusal:
    """The command that creates a namespace. Without `cuts`, a hashed one is divided evenly."""
    # First, because the work below grows with the number.
    if problem := shard_count_problem(content, max(shards, len(cuts) + 1)):
        return problem
    if namespace.hashed and not cuts:
        cuts = even_cuts(max(1, shards))
    if shards > 1 and len(cuts) + 1 != shards:
        return Refusal(
            Reason.INVALID,
            f"{shards} shards need {shards - 1} cuts, not {len(cuts)}: give the keys to cut at",
            "cuts",
        )
    cluster = ProjectedCluster(content, loads, now_ms)
    held = cluster.held()
    takers = [node for node in cluster.participants() if not loads.node(node.id).disk_full]
    count = replicas_wanted(namespace, 0, len(takers))
    roomy = [node for node in takers if not loads.node(node.id).memory.is_full]
    takers = roomy if len(roomy) >= count else takers  # an empty replica takes no memory yet
    parts: list[Part] = []
    for start, end in itertools.pairwise((b"", *cuts, b"")):
        chosen = filled_up(content.nodes, (), takers, count, held)
        if chosen is None:
            members = ids(sorted(content.members()))
            return Refusal(
                Reason.NO_QUORUM,
                f"none of the nodes {members} can take a replica now: start or add nodes",
                "replicas",
            )
        # The first node leads. They take turns, or the node with the most free capacity would lead all
        # shards.
        turn = len(parts) % len(chosen)
        parts.append(Part(start, end, (*chosen[turn:], *chosen[:turn])))
        for node in chosen:
            held[node] += SHARD_BYTES
    return creation_problem(content, namespace, parts) or CreateNamespace(namespace, tuple(parts))


# ---- the spread policy ---------------------------------------------------------------------------------


def spread(cluster: ProjectedCluster) -> None:
    """Gives each shard the wanted number of replicas, in distinct zones and on distinct hosts."""
    policy, held = PlannerRule.BALANCE, cluster.held()
    able = {node.id for node in cluster.participants()}
    least = _LeastCrowding(cluster)
    for shard in cluster.everything():
        if not shard.may_be_planned:
            continue
        wanted, why = _better(cluster, shard, able, held, least)
        if wanted is None:
            continue
        if cluster.is_full(policy, shard):
            return
        cluster.move(policy, shard.row.group, wanted, why)
        for node in set(wanted) - set(shard.replicas):
            held[node] += shard.size


def _better(
    cluster: ProjectedCluster,
    shard: ProjectedShard,
    able: set[int],
    held: Mapping[int, int],
    least: _LeastCrowding,
) -> tuple[tuple[int, ...] | None, str]:
    """The replicas that a shard should have instead, and why; None: no change."""
    nodes, present = cluster.content.nodes, shard.replicas
    namespace = cluster.content.space_of(shard.row)
    count = replicas_wanted(namespace, len(present), len(able | set(present)))
    if count == len(present) and crowding(nodes, present) == least.of(count):
        return None, ""
    if shard.row.is_placement and count > len(present) and not all(map(cluster.is_up, present)):
        return None, ""  # the plan would wait for the node that is down, and `replace` would undo it
    takers = cluster.takers(shard)
    if count > len(present):
        return filled_up(nodes, present, takers, count, held), _count_why(shard, count)
    if count < len(present):
        others = [node for node in present if node != shard.leader]
        worst = min(others, key=lambda n: (_without(nodes, present, n), -held[n], n))
        return tuple(node for node in present if node != worst), _count_why(shard, count)
    free = [node.id for node in takers if node.id not in present and cluster.stays_roomy(node.id, shard)]
    choices = [
        (crowding(nodes, swapped), held[new], new, old)
        for old in present
        for new in free
        if (swapped := [new if node == old else node for node in present])
    ]
    if not choices or min(choices)[0] >= crowding(nodes, present):
        return None, ""
    _, _, new, old = min(choices)
    why = f"nodes {ids(present)} share a zone or host"
    return tuple(new if node == old else node for node in present), why


def _count_why(shard: ProjectedShard, count: int) -> str:
    row, present = shard.row, len(shard.replicas)
    if row.is_placement:
        return f"the placement group has {present} replicas; it should have {count}"
    return f"{present} replicas; namespace {row.namespace} wants {count}"


def _without(nodes: Mapping[int, Node], replicas: Sequence[int], left_out: int) -> tuple[int, int]:
    """The crowding after one replica is removed."""
    return crowding(nodes, [node for node in replicas if node != left_out])


class _LeastCrowding:
    """The lowest possible crowding with the current nodes. It saves the search for a better choice."""

    def __init__(self, cluster: ProjectedCluster) -> None:
        nodes = cluster.participants()
        self._zones = len({node.zone for node in nodes if node.zone}) + sum(not node.zone for node in nodes)
        self._hosts = len({node.host for node in nodes})

    def of(self, replicas: int) -> tuple[int, int]:
        return _pairs_min(replicas, self._zones), _pairs_min(replicas, self._hosts)


def _pairs_min(things: int, places: int) -> int:
    """The pairs in one place if the things are distributed evenly."""
    if not places:
        return 0
    each, more = divmod(things, places)
    return more * (each + 1) * each // 2 + (places - more) * each * (each - 1) // 2
