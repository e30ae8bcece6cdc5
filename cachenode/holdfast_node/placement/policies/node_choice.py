"""Chooses nodes for replicas: distinct zones first, then machines and hosts, then free capacity.

Among nodes with about the same capacity it prefers those that already share shards (topology.py).
These are preferences. That no host gets the majority of a shard is a rule (holdfast/_shared/hosts.py).

Used for new namespaces and replaced replicas, and by the `spread` policy. That policy gives each shard the
number of replicas that its namespace wants, and improves their nodes. So the placement group of a cluster
that started with one or two nodes gets three replicas, then five, as soon as there are nodes for them. The
policy terminates, because each move reduces a host's majority or the pairs of replicas that can fail
together, or brings their number closer to the wanted one.

Invariants:
- A choice depends only on ids and statistics, never on the order in which nodes joined or reported.
- The number of replicas of a new shard depends on the cluster's members, never on their present state. If the
  nodes cannot provide that number, the namespace is refused.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from holdfast._shared.hosts import HOST_ADVICE, REPLICAS_MIN, HostRule
from holdfast._shared.text import count_text
from holdfast.errors import Reason
from holdfast.units import even_cuts

from holdfast_node.placement.cluster import (
    REPLICAS_DEFAULT,
    Namespace,
    Node,
    PlannerRule,
    Refusal,
    names_text,
)
from holdfast_node.placement.commands import CreateNamespace
from holdfast_node.placement.content import Content
from holdfast_node.placement.namespaces import creation_refusal, shard_count_refusal
from holdfast_node.placement.plan import Part
from holdfast_node.placement.policies.projection import (
    SHARD_BYTES,
    Obstacle,
    ProjectedCluster,
    ProjectedShard,
)
from holdfast_node.placement.policies.reported_loads import Loads

PARTNER_SLACK = 1.05
"""How much fuller than the emptiest node a node may be, and still be preferred for sharing shards."""
REASONS_MAX = 5
"""The maximum number of nodes that a refusal names."""


def filled_up(
    cluster: ProjectedCluster,
    stays: Sequence[int],
    takers: Iterable[Node],
    count: int,
    held: Mapping[int, int],
    before: Collection[int] = (),
) -> tuple[int, ...] | None:
    """Completes a shard's replica set: adds the best nodes of `takers` to `stays` until it has `count`.

    Returns None if there are too few nodes or hosts. A node that is cordoned or down is chosen only if no
    other node fits. `before` lists the shard's current nodes.
    """
    topology = cluster.topology
    fullness = {node.id: held[node.id] / node.weight for node in takers}
    unavailability = {node: _unavailability(cluster, node) for node in fullness}

    def best(chosen: Sequence[int], candidates: Sequence[int]) -> int:
        lowest = min(unavailability[node] for node in candidates)
        candidates = [node for node in candidates if unavailability[node] == lowest]
        crowded = {node: topology.crowding([*chosen, node]) for node in candidates}
        least, emptiest = min((crowded[node], fullness[node]) for node in candidates)
        good = (n for n in candidates if crowded[n] == least and fullness[n] <= PARTNER_SLACK * emptiest)
        return min(good, key=lambda node: (-topology.shared(node, chosen), fullness[node], node))

    return cluster.hosts.filled(stays, list(fullness), count, before, best)


def joined_obstacles(subject: str, obstacles: Sequence[Obstacle]) -> Obstacle:
    """Combines the obstacles of several nodes into one, which lasts if any of them does."""
    texts = [obstacle.text for obstacle in obstacles[:REASONS_MAX]]
    if len(obstacles) > REASONS_MAX:
        texts.append(f"and {len(obstacles) - REASONS_MAX} more")
    is_lasting = any(obstacle.is_lasting for obstacle in obstacles)
    return Obstacle(f"{subject}, because {'; '.join(texts)}", is_lasting)


def _unavailability(cluster: ProjectedCluster, node: int) -> tuple[bool, int, bool]:
    """Returns a sort key that puts nodes in service first, then cordoned ones, then those that are down.

    Among nodes that are down, a shorter downtime comes first.
    """
    load = cluster.loads.node(node)
    return not load.is_up, load.down_ms or 0, cluster.content.nodes[node].is_cordoned(cluster.now_ms)


def _one_for_each(cluster: ProjectedCluster, takers: Sequence[Node], count: int) -> list[tuple[int, ...]]:
    """Chooses the replicas for as many shards as there are nodes, each led by a different node.

    The nodes form teams of `count`, whose members hold each other's shards and no others. A node that is left
    over, or whose team would be crowded, takes the nodes with the fewest of these shards as its partners.
    """
    topology, free = cluster.topology, [node.id for node in takers]
    used = dict.fromkeys(free, 1)
    shards: list[tuple[int, ...]] = []

    def best(chosen: Sequence[int], nodes: Sequence[int]) -> int:
        """Picks the next node for a shard.

        Zones and machines with the most unassigned nodes go first, because those nodes would otherwise be
        left over together.
        """
        return min(
            cluster.hosts.with_capacity(chosen, nodes, count),
            key=lambda n: (
                topology.crowding([*chosen, n]),
                used[n],
                [-k for k in near(n)],
                -topology.shared(n, chosen),
                n,
            ),
        )

    def filled(leader: int, nodes: Sequence[int]) -> tuple[int, ...]:
        chosen = [leader]
        while len(chosen) < count:
            chosen.append(best(chosen, nodes))
        return tuple(chosen)

    while free:
        near = topology.neighbours(free)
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
    """Returns how many replicas a shard should have, given how many nodes could hold one.

    With too few nodes the result is odd, because one more replica would not survive more failures. It is
    never less than the shard already has.
    """
    if available >= namespace.replicas:
        return namespace.replicas
    odd = available if available % 2 else available - 1
    return max(odd, min(present, namespace.replicas), 1)


def replicas_permitted(hosts: HostRule, namespace: Namespace, present: int, nodes: Collection[int]) -> int:
    """Returns how many replicas a shard should have on `nodes` without giving one host a majority."""
    return replicas_wanted(namespace, present, hosts.capacity(nodes, namespace.replicas))


def shortage_warnings(
    content: Content, loads: Loads, now_ms: int, namespace: Namespace, new_shards: Sequence[Part] = ()
) -> list[str]:
    """Returns a warning if there are enough nodes for the namespace's replicas, but too few hosts."""
    cluster = ProjectedCluster(content, loads, now_ms)
    takers = [node.id for node in cluster.with_disk_space()]
    shards = new_shards or content.shards_of(namespace.name)
    present = min((len(shard.replicas) for shard in shards), default=0)
    nodes = {node for shard in shards for node in shard.replicas}.union(takers)
    count = replicas_permitted(cluster.hosts, namespace, present, nodes)
    if count == replicas_wanted(namespace, present, len(nodes)):
        return []
    warning = (
        f"Warning: its shards can get only {count} of {namespace.replicas} replicas now, because more would"
        f" give one host the majority. The planner adds the others when it can. {HOST_ADVICE}"
    )
    return [warning]


def _initial_replicas(cluster: ProjectedCluster, namespace: Namespace) -> int:
    """Returns how many replicas each shard of a new namespace must have.

    Nodes that are draining or have weight 0 never get one. They still count towards the first three, so that
    a cluster of three members does not acknowledge writes on one node unless the namespace asks for that.
    """
    members = cluster.content.members()
    staying = [node.id for node in members.values() if node.keeps_replicas]
    least = min(REPLICAS_DEFAULT, replicas_permitted(cluster.hosts, namespace, 0, members))
    return max(least, replicas_permitted(cluster.hosts, namespace, 0, staying))


def _initial_takers(cluster: ProjectedCluster, count: int) -> list[Node]:
    """Returns the candidate nodes for new shards, including cordoned and down ones only if needed."""
    loads, in_service = cluster.loads, cluster.with_disk_space()
    # If necessary, nodes with full memory will do, because an empty replica takes none.
    roomy = [node for node in in_service if not loads.node(node.id).memory.is_full]
    for takers in (roomy, in_service):
        if cluster.hosts.filled((), [node.id for node in takers], count):
            return takers
    members = (node for _, node in sorted(cluster.content.members().items()))
    return [node for node in members if node.keeps_replicas and not loads.node(node.id).disk_full]


def _shortage(cluster: ProjectedCluster, count: int) -> Refusal:
    """Explains which nodes keep a new shard from getting `count` replicas with a running majority.

    Clients retry NO_QUORUM, so that is the reason only if the shortage may end without an operator.
    """
    staying = [node.id for node in cluster.content.members().values() if node.keeps_replicas]
    reason = Reason.NO_QUORUM if cluster.hosts.filled((), staying, count) else Reason.CONDITION_FAILED
    reasons = []
    for number, node in sorted(cluster.content.members().items()):
        load = cluster.loads.node(number)
        if not node.keeps_replicas:
            reasons.append(
                f"Node {number} {node._replace(cordoned_until_ms=0).why_no_replica(cluster.now_ms)}"
            )
        elif load.down_ms is None:
            reasons.append(f"Node {number} has sent no report yet: try again in a moment")
        elif load.down_ms:
            reasons.append(f"Node {number} is down: start it")
        elif load.disk_full:
            reasons.append(f"Node {number} has a full disk, or one that hangs: repair that")
    need = f"each new shard needs {count_text(count, 'replica')}, and too few nodes can take one now"
    other_ways = "You can also add a node"
    if count > 1:
        other_ways += ", or ask for fewer replicas"
    return Refusal(reason, ". ".join([need, *reasons[:REASONS_MAX], other_ways]), "replicas")


def new_namespace(
    content: Content,
    loads: Loads,
    now_ms: int,
    namespace: Namespace,
    shards: int | None = 1,
    cuts: Sequence[bytes] = (),
    shard_bytes: Sequence[int] = (),
) -> CreateNamespace | Refusal:
    """Builds the command that creates a namespace, and chooses the nodes of its shards.

    Without `cuts`, a hashed namespace is divided evenly. If `shards` is None, there is one shard for each
    node that can take replicas now. `shard_bytes` has the memory that each shard will take, if that is known.
    """
    cluster = ProjectedCluster(content, loads, now_ms)
    count = _initial_replicas(cluster, namespace)
    takers = _initial_takers(cluster, count)
    is_even = shards is None or (namespace.hashed and not cuts and len({node.weight for node in takers}) == 1)
    shards = max(1, len(takers)) if shards is None else shards
    # This check comes first, because the work below grows with the number of shards.
    if refusal := shard_count_refusal(content, max(shards, len(cuts) + 1)):
        return refusal
    if namespace.hashed and not cuts:
        cuts = even_cuts(max(1, shards))
    if shards > 1 and len(cuts) + 1 != shards:
        return Refusal(
            Reason.INVALID,
            f"{shards} shards need {shards - 1} cuts, not {len(cuts)}: give the keys to cut at",
            "cuts",
        )
    # The shards of a hashed namespace get equal shares of its keys and calls.
    placed = _initial_nodes(cluster, takers, count, shard_bytes or [0] * (len(cuts) + 1), is_even=is_even)
    # If no nodes were found, validate with any member: a taken name or a bad cut is the more useful error.
    replicas = placed or [(min(content.members()),)] * (len(cuts) + 1)
    ranges = itertools.pairwise((b"", *cuts, b""))
    parts = tuple(Part(start, end, nodes) for (start, end), nodes in zip(ranges, replicas, strict=True))
    if refusal := creation_refusal(content, namespace, parts):
        return refusal
    return CreateNamespace(namespace, parts) if placed else _shortage(cluster, count)


def _initial_nodes(
    cluster: ProjectedCluster, takers: Sequence[Node], count: int, sizes: Sequence[int], *, is_even: bool
) -> list[tuple[int, ...]] | None:
    """Returns the nodes of each new shard, the leader first, or None if one would lack a running majority.

    The largest shards are placed first, so that the small ones can fill the gaps.
    """
    if not cluster.hosts.filled((), [node.id for node in takers], count):
        return None
    held, topology = cluster.held_in_memory() if any(sizes) else cluster.held(), cluster.topology
    are_in_service = set(takers) <= set(cluster.participants())
    rounds = len(sizes) // len(takers) if is_even and are_in_service else 0
    even = _one_for_each(cluster, takers, count) * rounds if rounds else []
    placed: list[tuple[int, ...]] = [()] * len(sizes)
    for number, at in enumerate(sorted(range(len(sizes)), key=lambda at: -sizes[at])):
        chosen = even[number] if number < len(even) else filled_up(cluster, (), takers, count, held)
        if not chosen or 2 * sum(map(cluster.is_up, chosen)) <= count:
            return None
        # The most available nodes come first. They take turns as leaders, or the node with the most free
        # capacity would lead all shards.
        leaders = sum(
            _unavailability(cluster, node) == _unavailability(cluster, chosen[0]) for node in chosen
        )
        turn = 0 if number < len(even) else number % leaders
        placed[at] = (*chosen[turn:], *chosen[:turn])
        topology.add(chosen)
        for node in chosen:
            held[node] += SHARD_BYTES + sizes[at]
    return placed


# ---- the spread policy ---------------------------------------------------------------------------------


class _Change(NamedTuple):
    """A proposed new set of nodes for a shard, and the reason for the change."""

    replicas: tuple[int, ...]
    why: str


def spread(cluster: ProjectedCluster) -> None:
    """Gives each shard the wanted number of replicas, in distinct zones and on distinct hosts."""
    policy, held = PlannerRule.BALANCE, cluster.held()
    able = {node.id for node in cluster.participants()}
    domain_counts = cluster.topology.domain_counts(able)
    staying = [node for node in cluster.content.members().values() if node.keeps_replicas]
    all_domain_counts = cluster.topology.domain_counts({node.id for node in staying})
    waiting: dict[str, list[str]] = {}
    for shard in cluster.everything():
        if not shard.may_be_planned:
            continue
        namespace, nodes = cluster.content.space_of(shard.stored), able.union(shard.replicas)
        count = replicas_permitted(cluster.hosts, namespace, len(shard.replicas), nodes)
        change = _better(cluster, shard, count, held, domain_counts)
        if change is None:
            candidates = [] if _is_spread(cluster, shard, all_domain_counts) else staying
            obstacle = _swap_obstacle(cluster, shard, candidates, held)
            if obstacle := obstacle or _host_obstacle(cluster, shard, count, len(nodes)):
                cluster.hold_up(shard.stored.group, obstacle)
                waiting.setdefault(obstacle.text, []).append(shard.name)
            continue
        if cluster.is_full(policy, shard):
            break
        cluster.move(policy, shard.stored.group, change.replicas, change.why)
        for node in set(change.replicas) - set(shard.replicas):
            held[node] += shard.size
    for why, names in waiting.items():
        cluster.explain_idle(policy, f"{names_text(names)}: {why}")


def _is_spread(cluster: ProjectedCluster, shard: ProjectedShard, domain_counts: Sequence[int]) -> bool:
    """Returns whether the replicas are spread as well as these numbers of zones, machines and hosts allow."""
    fewest_pairs = tuple(_pairs_min(len(shard.replicas), count) for count in domain_counts)
    return cluster.topology.crowding(shard.replicas) == fewest_pairs


def _swap_obstacle(
    cluster: ProjectedCluster, shard: ProjectedShard, nodes: Iterable[Node], held: Mapping[int, int]
) -> Obstacle | None:
    """Returns why the nodes that would spread a shard better cannot take it, or None if there are none."""
    refused = []
    for node in nodes:
        obstacle = optional_move_obstacle(cluster, node, shard)
        if obstacle is not None and _swapped(cluster, shard, [node], held):
            refused.append(obstacle)
    return joined_obstacles("no node can spread the replicas better", refused) if refused else None


def optional_move_obstacle(cluster: ProjectedCluster, node: Node, shard: ProjectedShard) -> Obstacle | None:
    """Returns why the node cannot take the shard in a move that must leave it plenty of memory."""
    if obstacle := cluster.taker_obstacle(node, shard):
        return obstacle
    if cluster.stays_roomy(node.id, shard):
        return None
    return Obstacle(f"node {node.id} would have too little memory to spare: give it more")


def _host_obstacle(
    cluster: ProjectedCluster, shard: ProjectedShard, count: int, available: int
) -> Obstacle | None:
    """Returns why the per-host replica limit blocks a better placement of a shard, or None if it does not.

    `available` is the number of nodes that could hold the shard.
    """
    present = shard.replicas
    if cluster.hosts.excess(present):
        majority = cluster.hosts.majority_text(present)
        return Obstacle(f"{majority}, and no other host can take one now. {HOST_ADVICE}")
    wanted = replicas_wanted(cluster.content.space_of(shard.stored), len(present), available)
    if wanted > count or count < len(present):
        have = count_text(len(present), "replica")
        return Obstacle(f"{have}, because {wanted} would give one host the majority now. {HOST_ADVICE}")
    return None


def _better(
    cluster: ProjectedCluster,
    shard: ProjectedShard,
    count: int,
    held: Mapping[int, int],
    domain_counts: Sequence[int],
) -> _Change | None:
    """Returns the next step towards `count` well-spread replicas, or None if there is none.

    `domain_counts` gives the numbers of zones, machines and hosts.
    """
    present = shard.replicas
    if count != len(present) and (resized := _resized(cluster, shard, count, held)):
        return _Change(resized, _count_why(shard, count))
    if cluster.hosts.excess(present):
        # This move is necessary, so like a replacement it may fill a node's memory beyond `ROOMY`.
        replicas = _swapped(cluster, shard, cluster.takers(shard), held) or _reduced(cluster, shard, held)
        return _Change(replicas, f"it has {cluster.hosts.majority_text(present)}") if replicas else None
    if count != len(present) or _is_spread(cluster, shard, domain_counts):
        return None
    roomy = [node for node in cluster.takers(shard) if cluster.stays_roomy(node.id, shard)]
    replicas = _swapped(cluster, shard, roomy, held)
    if replicas is None:
        return None
    (leaving,) = set(present) - set(replicas)
    return _Change(replicas, f"node {leaving} shares a zone or host with another replica")


def _crowding(cluster: ProjectedCluster, replicas: Collection[int]) -> tuple[int, ...]:
    """Scores how badly replicas are spread. A majority on one host is worse than any shared zone."""
    return cluster.hosts.excess(replicas), *cluster.topology.crowding(replicas)


def _resized(
    cluster: ProjectedCluster, shard: ProjectedShard, count: int, held: Mapping[int, int]
) -> tuple[int, ...] | None:
    """Returns the replicas after adding all missing ones or dropping one surplus one, or None."""
    present = shard.replicas
    if count > len(present):
        if shard.stored.is_placement and not all(map(cluster.is_up, present)):
            return None  # the plan would wait for the node that is down, and `replace` would undo it
        return _refilled(cluster, shard, count, held)
    others = [node for node in present if node != shard.leader]
    worst = min(others, key=lambda n: (_crowding(cluster, set(present) - {n}), -held[n], n))
    rest = tuple(node for node in present if node != worst)
    return rest if cluster.hosts.allows(present, rest) else _refilled(cluster, shard, count, held)


def _refilled(
    cluster: ProjectedCluster, shard: ProjectedShard, count: int, held: Mapping[int, int]
) -> tuple[int, ...] | None:
    """Chooses `count` nodes for a shard, keeping as many current ones as the per-host limit allows."""
    by_value = sorted(shard.replicas, key=lambda node: (node != shard.leader, not cluster.is_up(node)))
    kept = cluster.hosts.trimmed(by_value, count)
    stays = [node for node in shard.replicas if node in kept]
    return filled_up(cluster, stays, cluster.takers(shard), count, held, shard.replicas)


def _swapped(
    cluster: ProjectedCluster, shard: ProjectedShard, takers: Iterable[Node], held: Mapping[int, int]
) -> tuple[int, ...] | None:
    """Returns the replicas after the best single move, or None if no move spreads them better."""
    present = shard.replicas
    swaps = {
        (taker.id, old): tuple(taker.id if node == old else node for node in present)
        for taker in takers
        if taker.id not in present
        for old in present
    }
    choices = [
        (_crowding(cluster, swapped), held[new], new, old)
        for (new, old), swapped in swaps.items()
        if cluster.hosts.allows(present, swapped)
    ]
    if not choices:
        return None
    crowding, _, new, old = min(choices)
    return swaps[new, old] if crowding < _crowding(cluster, present) else None


def _reduced(
    cluster: ProjectedCluster, shard: ProjectedShard, held: Mapping[int, int]
) -> tuple[int, ...] | None:
    """Returns a smaller replica set if that is the only way to deny one host a majority, or else None.

    Three replicas on three hosts survive the loss of any host, and five with three on one host do not. Nodes
    that are only down, cordoned or full never cause this.
    """
    present = shard.replicas
    members = cluster.content.members().values()
    nodes = {node.id for node in members if node.keeps_replicas}.union(present)
    count = cluster.hosts.capacity(nodes, len(present))
    if not REPLICAS_MIN <= count < len(present) or not all(map(cluster.is_up, present)):
        return None
    return _refilled(cluster, shard, count, held)


def _count_why(shard: ProjectedShard, count: int) -> str:
    stored, present = shard.stored, len(shard.replicas)
    if stored.is_placement:
        return f"the placement group has {present} replicas; it should have {count}"
    return f"{present} replicas; namespace {stored.namespace} wants {count}"


def _pairs_min(things: int, places: int) -> int:
    """Returns the fewest pairs of `things` replicas that must share one of `places` failure domains."""
    if not places:
        return 0
    each, more = divmod(things, places)
    return more * (each + 1) * each // 2 + (places - more) * each * (each - 1) // 2
