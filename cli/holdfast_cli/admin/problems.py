"""Finds what is wrong with a cluster: one sentence for each problem. Works on an overview and asks no node.

Without any problem the cluster serves, and every shard survives the loss of a minority of its nodes.
`cluster health` reports the first group (`find_problems`), `cluster check` all of them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING

from holdfast_cli.output import age_text, range_text, size_text
from holdfast_cli.placement.messages import (
    has_ended,
    is_placed,
    node_state,
    progress_text,
    scheduling_state,
    word,
)
from holdfast_cli.placement.overview import Overview, best_replica

if TYPE_CHECKING:
    from holdfast.shardmap import Shard
    from holdfast.v1.placement_pb2 import Node, Plan

    from holdfast_cli.placement.client import NodeReplica

# A healthy follower is only behind by the entries in flight.
LAG_ENTRIES_MAX = 10_000
CLOCK_OFFSET_MS_MAX = 500
# A split or merge takes seconds, a move of a large shard minutes.
OVERDUE_S = 600.0
# With fewer shards on a node, a single shard is a larger share than any percentage allows.
SKEW_SHARDS_MIN = 10


def find_problems(overview: Overview) -> Iterable[str]:
    """Problems of nodes, shards and the placement group."""
    yield from node_problems(overview)
    for shard in overview.groups:
        yield from shard_problems(overview, shard)


def group_name(shard: Shard) -> str:
    """The name of a group in a sentence. Only the placement group has no namespace."""
    return f"{'shard' if shard.namespace else 'placement group'} {shard.group}"


def node_problems(overview: Overview) -> Iterable[str]:
    """Nodes that are down or do not answer, clocks that are off, and what nodes report themselves.

    An expected node has not joined yet, so it is not down.
    """
    yield from overview.reported
    for node in overview.nodes:
        name, why = f"node {node.id} ({node.address})", overview.unanswered.get(node.id)
        if node_state(node) != "up" and not node.expected:
            yield f"{name} is down" if why else f"{name} answers, but another node has no connection to it"
        elif why:
            yield f"{name} {why}"
        if abs(node.clock_offset_ms) > CLOCK_OFFSET_MS_MAX:
            yield f"the clock of node {node.id} differs from the others by {node.clock_offset_ms:+d} ms"


def shard_problems(overview: Overview, shard: Shard) -> Iterable[str]:
    """A missing leader or quorum, and replicas that have stopped or lag. Also for the placement group."""
    best = best_replica(shard, overview.replicas)
    name = group_name(shard) + (f" ({shard.namespace}, {range_text(shard)})" if shard.namespace else "")
    if best is None or best.role != "leader":
        unanswered = overview.unanswered_of(shard)
        if best is not None and best.status.has_quorum and best.status.shard.leader in unanswered:
            return  # a follower is in contact with the leader, only this command is not
        if 2 * len(unanswered) >= len(shard.replicas):
            count = f"{len(unanswered)} of its {len(shard.replicas)} replicas do not answer"
            yield f"{name} has no known leader: {count} (nodes {', '.join(map(str, unanswered))})"
            return
        effect = "" if shard.namespace else ": until it has one, no plan continues and no node can join"
        yield f"{name} has no leader{effect}"
        return
    if not best.status.has_quorum:
        yield f"the leader of {name}, node {best.node}, has no quorum"
    for entry in overview.replicas_of(shard):
        lag = best.status.commit_index - entry.status.applied_index
        if entry.status.stopped_because:
            yield f"the replica of {name} on node {entry.node} has stopped: {entry.status.stopped_because}"
        elif lag > LAG_ENTRIES_MAX:
            yield f"the replica of {name} on node {entry.node} is {lag} log entries behind"


def spread_problems(shard: Shard, nodes: list[Node]) -> Iterable[str]:
    """Replicas that could be spread over more zones or hosts."""
    by_id = {node.id: node for node in nodes}
    used = [by_id[replica.node] for replica in shard.replicas if replica.node in by_id]
    usable = [node for node in nodes if _takes_replicas(node)]
    domains: tuple[tuple[str, Callable[[Node], str]], ...] = (("zones", _zone), ("hosts", _host))
    for kind, domain_of in domains:
        possible = min(len(shard.replicas), len({domain_of(node) for node in usable} - {""}))
        actual = len({domain_of(node) for node in used} - {""})
        if actual < possible:
            ids = ",".join(str(replica.node) for replica in shard.replicas)
            name = group_name(shard)
            yield f"the replicas of {name} (nodes {ids}) use {actual} of {possible} possible {kind}"


def _zone(node: Node) -> str:
    return node.zone


def _host(node: Node) -> str:
    return node.address.rpartition(":")[0]


def plan_problems(plans: Iterable[Plan], now_ms: float) -> Iterable[str]:
    """Plans that run for too long."""
    for plan in plans:
        age_s = (now_ms - plan.created_ms) / 1000
        if plan.created_ms and not has_ended(plan) and age_s > OVERDUE_S:
            name = f"plan {plan.id} ({word(plan, 'kind')})"
            yield f"{name} has been running for {age_text(age_s)}: {progress_text(plan)}"


def skew_problems(
    shards: list[Shard], nodes: list[Node], replicas: list[NodeReplica], skew_percent: int
) -> Iterable[str]:
    """Nodes whose data or leaders differ from their share by more than the planner allows.

    Only what a move could improve: a difference of one shard is not reported.
    """
    weights = {node.id: _weight(node) for node in nodes if _takes_replicas(node)}
    if len(weights) < 2:
        return
    leaders = Counter(dict.fromkeys(weights, 0))
    sizes = Counter(dict.fromkeys(weights, 0))
    largest = 1
    for shard in shards:
        best = best_replica(shard, replicas)
        size = best.status.bytes if best else 0
        largest = max(largest, size)
        if best and best.role == "leader" and best.node in weights:
            leaders[best.node] += 1
        for replica in shard.replicas:
            if replica.node in weights:
                sizes[replica.node] += size
    if len(shards) >= SKEW_SHARDS_MIN * len(weights):
        for node, count, share in _skewed(leaders, weights, 1, skew_percent):
            yield f"node {node} leads {count} shards; its share is {share:.0f}"
    if sum(len(shard.replicas) for shard in shards) >= SKEW_SHARDS_MIN * len(weights):
        for node, size, share in _skewed(sizes, weights, largest, skew_percent):
            yield f"node {node} stores {size_text(size)}; its share is {size_text(round(share))}"


def _takes_replicas(node: Node) -> bool:
    return node_state(node) == "up" and scheduling_state(node) == "serving" and _weight(node) > 0


def _weight(node: Node) -> int:
    return node.weight if is_placed(node) else 100


def _skewed(
    amounts: Mapping[int, int], weights: Mapping[int, int], least: int, skew_percent: int
) -> Iterable[tuple[int, int, float]]:
    """Nodes that differ from their share by more than `skew_percent` and by more than `least`."""
    total, weight = sum(amounts.values()), sum(weights.values())
    for node in sorted(weights):
        share = total * weights[node] / weight
        if abs(amounts[node] - share) > max(least, share * skew_percent / 100):
            yield node, amounts[node], share
