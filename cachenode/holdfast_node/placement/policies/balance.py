"""Balances data and leaderships across the nodes, in proportion to their weights.

Bytes: moves single replicas. Each move goes from a node above its share to one below it, overshoots by at
most half of their difference, and puts no more replicas into one zone. So the policy ends, and copies little
more than necessary. Nothing starts while every node is within the limit. Shares are limited to what is
possible: a node holds a shard at most once, and a zone holds as many copies as the spread over zones allows.

Leaders: transfers leaderships, and moves a leading replica only if no transfer helps and the bytes stay
balanced. Each step takes a leadership from a node that leads at least two more than another, relative to
their shares. So this ends too. A hot shard stays with its leader if it would overload the next one.

Memory: moves replicas from nodes whose memory is nearly full to nodes that have plenty. No move is reversed:
replicas leave a node only above NEARLY_FULL, and no move for balance fills a node beyond ROOMY.

node_choice.py spreads replicas over zones and hosts.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from holdfast_node.placement.cluster import Node, PlannerRule, ids
from holdfast_node.placement.policies.projection import ROOMY, ProjectedCluster, ProjectedShard
from holdfast_node.placement.policies.reported_loads import HOT_OPS_PER_S

EXTREMES = 8
"""How many of the fullest and of the emptiest nodes a move considers, to bound the search."""


class Share(NamedTuple):
    """The bytes that a node should hold (`share`), and its surplus or deficit (`over`)."""

    node: int
    share: float
    over: float

    @property
    def skew(self) -> float:
        return self.over / self.share

    @property
    def text(self) -> str:
        side = "above" if self.over > 0 else "below"
        return f"node {self.node} is {100 * abs(self.skew):.0f} % {side} its share of bytes"


def balance_bytes(cluster: ProjectedCluster) -> None:
    """Proposes moving replicas from nodes above their fair share of bytes to nodes below it."""
    policy, limit = PlannerRule.BALANCE, skew_limit(cluster)
    unreported = [s.stored.group for s in cluster.ordered() if s.load is None]
    if unreported or cluster.unknown():
        cluster.explain_idle(
            policy, f"waiting for the reports of shards {ids(unreported)}, nodes {ids(cluster.unknown())}"
        )
        return
    while True:
        balances = byte_shares(cluster)
        worst = max(balances, key=lambda s: (abs(s.skew), s.node), default=None)
        if worst is None or abs(worst.skew) <= limit:
            detail = "no node takes replicas" if worst is None else f"at most {abs(worst.skew):.0%} off"
            cluster.explain_idle(policy, f"bytes are balanced: {detail}")
            return
        move = _best_move(cluster, balances, limit)
        if move is None:
            cluster.explain_idle(policy, f"{worst.text}, but no move helps now")
            return
        if cluster.is_full(policy):
            return
        group, donor, taker = move
        replicas = tuple(taker if node == donor else node for node in cluster.shards[group].replicas)
        touched = [share for share in balances if share.node in (donor, taker)]
        cause = max(touched, key=lambda share: (abs(share.skew), share.node))
        cluster.move(policy, group, replicas, f"{cause.text}: from node {donor} to node {taker}")


def skew_limit(cluster: ProjectedCluster) -> float:
    """Returns how far a node may differ from its share, as a fraction, before replicas move.

    It is half of the configured skew_percent, so that small changes of the statistics start no new moves.
    """
    return cluster.planning.skew_percent / 200


def byte_shares(cluster: ProjectedCluster) -> list[Share]:
    """Returns each eligible node's fair share of bytes, and its surplus once all plans are done."""
    participants = {node.id: node for node in cluster.participants() if node.weight}
    held = dict.fromkeys(participants, 0)
    for shard in cluster.shards.values():
        for node in shard.replicas:
            if node in held:
                held[node] += shard.size
    wanted = _reachable(cluster, participants)
    return [Share(n, wanted[n], held[n] - wanted[n]) for n in participants if wanted[n] > 0]


def _reachable(cluster: ProjectedCluster, participants: Mapping[int, Node]) -> dict[int, float]:
    """Returns the bytes that each node should hold, divided by weight among zones and then nodes."""
    zones: dict[str, list[Node]] = {}
    for node in participants.values():
        # A node without a zone counts as a zone of its own.
        zones.setdefault(node.zone or f"\0{node.id}", []).append(node)
    by_copies: dict[int, int] = {}
    for shard in cluster.shards.values():
        copies = sum(node in participants for node in shard.replicas)
        by_copies[copies] = by_copies.get(copies, 0) + shard.size
    whole = sum(copies * size for copies, size in by_copies.items())
    once = sum(by_copies.values())
    least, most = dict.fromkeys(zones, 0), dict.fromkeys(zones, 0)
    for copies, size in by_copies.items():
        for zone, members in zones.items():
            least[zone] += min(copies // len(zones), len(members)) * size
            most[zone] += min(-(-copies // len(zones)), len(members)) * size
    named = sorted(zones)
    by_zone = shares(whole, [(sum(n.weight for n in zones[z]), least[z], most[z]) for z in named])
    wanted: dict[int, float] = {}
    for zone, part in zip(named, by_zone, strict=True):
        inside = shares(part, [(node.weight, 0, once) for node in zones[zone]])
        wanted.update((node.id, share) for node, share in zip(zones[zone], inside, strict=True))
    return wanted


def shares(whole: float, claims: Sequence[tuple[int, float, float]]) -> list[float]:
    """Divides `whole` by weight among claims, each of which is (weight, minimum, maximum)."""
    if len(claims) == 1:
        return [min(max(whole, claims[0][1]), claims[0][2])]
    low, high = 0.0, whole + 1.0
    for _ in range(64):
        middle = (low + high) / 2
        if sum(min(max(middle * weight, least), most) for weight, least, most in claims) < whole:
            low = middle
        else:
            high = middle
    return [min(max(high * weight, least), most) for weight, least, most in claims]


def _best_move(
    cluster: ProjectedCluster, balances: Sequence[Share], limit: float
) -> tuple[int, int, int] | None:
    """Returns the best replica move (group, from, to), trying the most unbalanced node pairs first."""
    by_skew = sorted(balances, key=lambda s: (s.skew, s.node))
    takers = [s for s in by_skew[:EXTREMES] if s.over < 0]
    donors = [s for s in reversed(by_skew[-EXTREMES:]) if s.over > 0]
    pairs = [(donor, taker) for donor in donors for taker in takers if max(donor.skew, -taker.skew) > limit]
    pairs.sort(key=lambda pair: (pair[1].skew - pair[0].skew, pair[0].node, pair[1].node))
    below = {s.node for s in balances if s.over < 0}
    for donor, taker in pairs:
        group = _best_between(cluster, donor, taker, below)
        if group:
            return group, donor.node, taker.node
    return None


def _best_between(cluster: ProjectedCluster, donor: Share, taker: Share, below: set[int]) -> int:
    """Returns the shard whose move from `donor` to `taker` helps most, or 0 if there is none.

    Among shards that help about equally, it prefers the ones with the fewest replicas on nodes below their
    share. Such nodes then get replicas of many shards, and leaderships can follow. Next it prefers shards
    whose other nodes already share shards with `taker`.
    """
    if cluster.loads.node(taker.node).disk_full:
        return 0
    apart = donor.skew - taker.skew
    slope = 1 / donor.share + 1 / taker.share
    candidates: list[tuple[float, int, int, int]] = []
    for shard in cluster.ordered():
        size = shard.size
        # A move that overshoots by more than half of the difference would soon be reversed.
        if size * slope > 1.5 * apart or donor.node not in shard.replicas or taker.node in shard.replicas:
            continue
        if _may_swap(cluster, shard, donor.node, taker.node):
            gain = size * (2 * apart - size * slope)
            there = sum(node in below for node in shard.replicas)
            stays = [node for node in shard.replicas if node != donor.node]
            lost = cluster.topology.shared(donor.node, stays) - cluster.topology.shared(taker.node, stays)
            candidates.append((gain, there, lost, shard.stored.group))
    if not candidates:
        return 0
    enough = max(candidates)[0] / 2
    return min((there, lost, -gain, group) for gain, there, lost, group in candidates if gain >= enough)[-1]


def _may_swap(cluster: ProjectedCluster, shard: ProjectedShard, donor: int, taker: int) -> bool:
    if not (
        shard.may_be_planned and cluster.may_take(taker, shard.size) and cluster.stays_roomy(taker, shard)
    ):
        return False
    swapped = [taker if node == donor else node for node in shard.replicas]
    return _stays_spread(cluster, shard, swapped) and not cluster.awaits_node(swapped)


def _stays_spread(cluster: ProjectedCluster, shard: ProjectedShard, swapped: Sequence[int]) -> bool:
    """Returns whether the shard would be spread at least as well on these nodes."""
    is_no_worse = cluster.topology.crowding(swapped) <= cluster.topology.crowding(shard.replicas)
    return is_no_worse and cluster.hosts.allows(shard.replicas, swapped)


# ---- leaders -------------------------------------------------------------------------------------------


TRANSFERS_MAX = 8
"""The maximum number of leadership transfers in one round."""


def balance_leaders(cluster: ProjectedCluster) -> None:
    """Proposes a limited number of leadership transfers, to bring each node closer to its share."""
    policy = PlannerRule.BALANCE
    for _ in range(TRANSFERS_MAX):
        leads, wanted = _leads(cluster)
        path = _transfer_path(cluster, leads, wanted)
        if not path:
            _move_leading_replica(cluster, leads, wanted)
            return
        for group, to_node in path:
            from_node = cluster.shards[group].leader
            why = f"node {from_node} leads {leads[from_node]} shards, node {to_node} leads {leads[to_node]}"
            cluster.transfer(policy, group, to_node, why)
    cluster.explain_idle(
        policy, f"{TRANSFERS_MAX} leaderships are being transferred, which is the limit for one round"
    )


def _leads(cluster: ProjectedCluster) -> tuple[dict[int, int], dict[int, float]]:
    """Returns how many shards each node leads and should lead, skipping nodes unfit to lead."""
    unfit = cluster.loads.with_broken_links() | {
        n for n, load in cluster.loads.nodes.items() if load.disk_full
    }
    participants = [node for node in cluster.participants() if node.id not in unfit]
    leads = {node.id: 0 for node in participants}
    replicas = dict.fromkeys(leads, 0)
    for shard in cluster.shards.values():
        for node in shard.replicas:
            if node in replicas:
                replicas[node] += 1
        if shard.leader in leads:
            leads[shard.leader] += 1
    wanted = shares(sum(leads.values()), [(node.weight, 0, replicas[node.id]) for node in participants])
    return leads, dict(zip(leads, wanted, strict=True))


def _transfer_path(
    cluster: ProjectedCluster, leads: Mapping[int, int], wanted: Mapping[int, float]
) -> list[tuple[int, int]]:
    """Finds the shortest chain of transfers from a node with too many leaders to one with too few."""
    over, allowed = _over(cluster, leads, wanted)
    edges: dict[int, list[tuple[int, int]]] = {node: [] for node in leads}
    served = _served(cluster)
    for shard in cluster.ordered():
        if shard.may_be_planned and shard.leader in edges:
            edges[shard.leader] += [
                (shard.stored.group, n)
                for n in shard.replicas
                if n != shard.leader and n in edges and not _overloads(cluster, served, shard, n)
            ]
    for start in sorted(over, key=lambda n: (-over[n], n)):
        if over[start] <= 0:
            break
        # A transfer helps only if it leaves the giving node above the receiving one, relative to their
        # shares.
        ends = {n for n in over if over[start] - over[n] > 1 and _is_off(over, allowed, start, n)}
        path = _shortest(edges, start, ends)
        if path:
            return path
    return []


def _served(cluster: ProjectedCluster) -> Counter[int]:
    """Returns, for each node, the operations/s of the shards that it reports leading."""
    served: Counter[int] = Counter()
    for load in cluster.loads.shards.values():
        served[load.leader] += load.ops_per_s
    return served


def _overloads(cluster: ProjectedCluster, served: Counter[int], shard: ProjectedShard, node: int) -> bool:
    """Returns whether leading the shard would make the node busy, and busier than the leader is now.

    Such a step would lower the rate, and take back what a split by load has gained.
    """
    if shard.ops_per_s < HOT_OPS_PER_S:
        return False
    giver = cluster.loads.node(shard.leader).busy_percent
    work = giver * shard.ops_per_s / max(served[shard.leader], shard.ops_per_s)
    return cluster.loads.node(node).busy_percent + work > max(giver, cluster.planning.busy_percent)


def _over(
    cluster: ProjectedCluster, leads: Mapping[int, int], wanted: Mapping[int, float]
) -> tuple[dict[int, float], dict[int, float]]:
    """Returns, for each node, its surplus of leaderships and the surplus that is tolerated."""
    allowed = {n: max(1.0, share * cluster.planning.skew_percent / 100) for n, share in wanted.items()}
    return {n: leads[n] - wanted[n] for n in leads}, allowed


def _move_leading_replica(
    cluster: ProjectedCluster, leads: Mapping[int, int], wanted: Mapping[int, float]
) -> None:
    """Moves a leading replica to a node that should lead more, if the bytes stay balanced."""
    policy = PlannerRule.BALANCE
    over, allowed = _over(cluster, leads, wanted)
    if all(abs(over[n]) < allowed[n] for n in over):
        cluster.explain_idle(policy, "leaders are balanced")
        return
    held, served = {share.node: share for share in byte_shares(cluster)}, _served(cluster)
    for start in sorted(over, key=lambda n: (-over[n], n)):
        for end in sorted(over, key=lambda n: (over[n], n)):
            if over[start] - over[end] <= 1 or not _is_off(over, allowed, start, end):
                continue
            group = _movable(cluster, held, served, start, end)
            if not group:
                continue
            if cluster.is_full(policy):
                return
            replicas = [end if node == start else node for node in cluster.shards[group].replicas]
            why = f"node {start} leads {leads[start]} shards, node {end} leads {leads[end]}"
            cluster.move(policy, group, (end, *(n for n in replicas if n != end)), why)
            return
    cluster.explain_idle(policy, "leaders are as balanced as bytes, zones and load allow now")


def _movable(
    cluster: ProjectedCluster, held: Mapping[int, Share], served: Counter[int], start: int, end: int
) -> int:
    """Returns the smallest shard that `start` leads and could move to `end`, or 0 if there is none."""
    limit = skew_limit(cluster)
    if start not in held or end not in held or cluster.loads.node(end).disk_full:
        return 0
    for shard in sorted(cluster.ordered(), key=lambda s: (s.size, s.stored.group)):
        size = shard.size
        stays_even = (
            held[start].over - size >= -limit * held[start].share
            and held[end].over + size <= limit * held[end].share
        )
        if not stays_even:
            return 0
        if shard.leader != start or end in shard.replicas:
            continue
        if _may_swap(cluster, shard, start, end) and not _overloads(cluster, served, shard, end):
            return shard.stored.group
    return 0


def _is_off(over: Mapping[int, float], allowed: Mapping[int, float], start: int, end: int) -> bool:
    return over[start] >= allowed[start] or -over[end] >= allowed[end]


def _shortest(
    edges: Mapping[int, Sequence[tuple[int, int]]], start: int, ends: set[int]
) -> list[tuple[int, int]]:
    """Finds the shortest chain of leadership transfers (group, to) from node `start` to one of `ends`.

    Each shard is transferred at most once.
    """
    came: dict[int, tuple[int, int]] = {}
    queue = deque([start])
    while queue:
        node = queue.popleft()
        if node in ends:
            path = []
            while node != start:
                group, before = came[node]
                path.append((group, node))
                node = before
            return path[::-1]
        for group, following in edges.get(node, ()):
            if following in edges and following != start and following not in came:
                came[following] = (group, node)
                queue.append(following)
    return []


# ---- memory --------------------------------------------------------------------------------------------

NEARLY_FULL = 0.85
"""The share of a node's key memory above which replicas are moved off the node."""

assert ROOMY < NEARLY_FULL, "a node that has taken a replica must not give it away"


def relieve_memory(cluster: ProjectedCluster) -> None:
    """Proposes moving the largest movable replica off each node whose memory is nearly full."""
    giving = {
        n for shard in cluster.shards.values() for n in shard.stored.replicas if n not in shard.replicas
    }
    giving.update(n for plan in cluster.content.plans.values() for s in plan.sources for n in s.replicas)
    for node in cluster.participants():
        memory = cluster.loads.node(node.id).memory
        if node.id in giving or memory.keys_bytes <= NEARLY_FULL * memory.keys_bytes_max:
            continue
        why = f"the memory of node {node.id} is nearly full"
        move = _relieving_move(cluster, node.id)
        if move is None:
            cluster.explain_idle(
                PlannerRule.BALANCE, f"{why}, and no other node has room for one of its replicas"
            )
        elif not cluster.is_full(PlannerRule.BALANCE):
            cluster.move(PlannerRule.BALANCE, *move, why)


def _relieving_move(cluster: ProjectedCluster, donor: int) -> tuple[int, list[int]] | None:
    """Picks a shard to move off the donor, and returns it with its new replicas, or None.

    A shard with less than 1% of the node's key memory is not worth a move.
    """
    held = cluster.held()
    least = cluster.loads.node(donor).memory.keys_bytes // 100
    for shard in sorted(cluster.ordered(), key=lambda each: -each.memory_bytes):
        if donor not in shard.replicas or not shard.may_be_planned or shard.memory_bytes < least:
            continue
        for taker in sorted(cluster.takers(shard), key=lambda node: held[node.id] / node.weight):
            if taker.id in shard.replicas or not cluster.stays_roomy(taker.id, shard):
                continue
            swapped = [taker.id if node == donor else node for node in shard.replicas]
            if _stays_spread(cluster, shard, swapped):
                return shard.stored.group, swapped
    return None
