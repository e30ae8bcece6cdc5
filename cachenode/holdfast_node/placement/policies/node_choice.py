"""Chooses nodes for replicas: distinct zones first, then machines and hosts, then free capacity.

Among nodes with about the same capacity it prefers those that already share shards (ties.py).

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
from holdfast_node.placement.policies.ties import Ties

PARTNER_SLACK = 1.05
"""A partner is preferred while it holds at most this much of what the emptiest node holds."""


def filled_up(
    ties: Ties, stays: Sequence[int], takers: Iterable[Node], count: int, held: Mapping[int, int]
) -> tuple[int, ...] | None:
    """`stays` and the best of `takers`, `count` nodes in total; None: there are too few."""
    chosen = list(stays)
    free = {node.id: held[node.id] / node.weight for node in takers if node.id not in chosen}
    while len(chosen) < count:
        if not free:
            return None
        crowded = {node: ties.crowding([*chosen, node]) for node in free}
        least, emptiest = min((crowded[node], free[node]) for node in free)
        good = (node for node in free if crowded[node] == least and free[node] <= PARTNER_SLACK * emptiest)
        chosen.append(min(good, key=lambda node: (-ties.shared(node, chosen), free[node], node)))
        del free[chosen[-1]]
    return tuple(chosen)


def _one_for_each(ties: Ties, takers: Sequence[Node], count: int) -> list[tuple[int, ...]]:
    """The replicas of as many shards as there are nodes, each led by another one.

    The nodes form teams of `count`, whose members hold each other's shards and no others. Those that are left
    over, and those whose team would be crowded, take the nodes with the fewest of these shards as partners.
    """
    free = [node.id for node in takers]
    used = dict.fromkeys(free, 1)
    shards: list[tuple[int, ...]] = []

    def best(chosen: Sequence[int], nodes: Sequence[int]) -> int:
        """From the fullest zone and machine first, or their nodes would be left over together."""
        return min(
            (node for node in nodes if node not in chosen),
            key=lambda n: (
                ties.crowding([*chosen, n]),
                used[n],
                [-k for k in near(n)],
                -ties.shared(n, chosen),
                n,
            ),
        )

    def filled(leader: int, nodes: Sequence[int]) -> tuple[int, ...]:
        chosen = [leader]
        while len(chosen) < count:
            chosen.append(best(chosen, nodes))
        return tuple(chosen)

    while free:
        near = ties.neighbours(free)
        leader = best((), free)
        replicas = filled(leader, list(used))
        is_team = set(replicas) <= set(free) and not count < len(free) < 2 * count
        for turn in range(count if is_team else 1):
            shards.append((*replicas[turn:], *replicas[:turn]))
            free.remove(replicas[turn])
            for node in shards[-1][1:]:
                used[node] += 1
    return shards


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
    shards: int | None = 1,
    cuts: Sequence[bytes] = (),
) -> CreateNamespace | Refusal:
    """The command that creates a namespace. Without `cuts`, a hashed one is divided evenly.

    shards: None: one for each node that can take replicas now.
    """
    cluster = ProjectedCluster(content, loads, now_ms)
    takers = [node for node in cluster.participants() if not loads.node(node.id).disk_full]
    count = replicas_wanted(namespace, 0, len(takers))
    roomy = [node for node in takers if not loads.node(node.id).memory.is_full]
    takers = roomy if len(roomy) >= count else takers  # an empty replica takes no memory yet
    is_even = shards is None or (namespace.hashed and not cuts and len({node.weight for node in takers}) == 1)
    shards = len(takers) if shards is None else shards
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
    held, ties = cluster.held(), cluster.ties
    # The shards of a hashed namespace get equal shares of its keys and calls.
    rounds = shards // len(takers) if is_even and 1 <= count <= len(takers) else 0
    even = _one_for_each(ties, takers, count) * rounds if rounds else []
    parts: list[Part] = []
    for start, end in itertools.pairwise((b"", *cuts, b"")):
        chosen = even[len(parts)] if len(parts) < len(even) else filled_up(ties, (), takers, count, held)
        if chosen is None:
            members = ids(sorted(content.members()))
            return Refusal(
                Reason.NO_QUORUM,
                f"none of the nodes {members} can take a replica now: start or add nodes",
                "replicas",
            )
        # The first node leads. They take turns, or the node with the most free capacity would lead all
        # shards.
        turn = 0 if len(parts) < len(even) else len(parts) % len(chosen)
        parts.append(Part(start, end, (*chosen[turn:], *chosen[:turn])))
        ties.add(chosen)
        for node in chosen:
            held[node] += SHARD_BYTES
    return creation_problem(content, namespace, parts) or CreateNamespace(namespace, tuple(parts))


# ---- the spread policy ---------------------------------------------------------------------------------


def spread(cluster: ProjectedCluster) -> None:
    """Gives each shard the wanted number of replicas, in distinct zones and on distinct hosts."""
    policy, held = PlannerRule.BALANCE, cluster.held()
    able = {node.id for node in cluster.participants()}
    places = cluster.ties.places(able)
    for shard in cluster.everything():
        if not shard.may_be_planned:
            continue
        wanted, why = _better(cluster, shard, able, held, places)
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
    places: Sequence[int],
) -> tuple[tuple[int, ...] | None, str]:
    """The replicas that a shard should have instead, and why; None: no change.

    places: how many zones, machines and hosts there are.
    """
    ties, present = cluster.ties, shard.replicas
    namespace = cluster.content.space_of(shard.row)
    count = replicas_wanted(namespace, len(present), len(able | set(present)))
    if count == len(present) and ties.crowding(present) == tuple(_pairs_min(count, n) for n in places):
        return None, ""
    if shard.row.is_placement and count > len(present) and not all(map(cluster.is_up, present)):
        return None, ""  # the plan would wait for the node that is down, and `replace` would undo it
    takers = cluster.takers(shard)
    if count > len(present):
        return filled_up(ties, present, takers, count, held), _count_why(shard, count)
    if count < len(present):
        others = [node for node in present if node != shard.leader]
        worst = min(others, key=lambda n: (ties.crowding(set(present) - {n}), -held[n], n))
        return tuple(node for node in present if node != worst), _count_why(shard, count)
    free = [node.id for node in takers if node.id not in present and cluster.stays_roomy(node.id, shard)]
    choices = [
        (ties.crowding(swapped), held[new], new, old)
        for old in present
        for new in free
        if (swapped := [new if node == old else node for node in present])
    ]
    if not choices or min(choices)[0] >= ties.crowding(present):
        return None, ""
    _, _, new, old = min(choices)
    why = f"nodes {ids(present)} share a zone or host"
    return tuple(new if node == old else node for node in present), why


def _count_why(shard: ProjectedShard, count: int) -> str:
    row, present = shard.row, len(shard.replicas)
    if row.is_placement:
        return f"the placement group has {present} replicas; it should have {count}"
    return f"{present} replicas; namespace {row.namespace} wants {count}"


def _pairs_min(things: int, places: int) -> int:
    """The pairs in one place if the things are distributed evenly."""
    if not places:
        return 0
    each, more = divmod(things, places)
    return more * (each + 1) * each // 2 + (places - more) * each * (each - 1) // 2
