"""Derives a cluster's health findings, one sentence each, from an `Overview`, without calling any node.

Without any problem the cluster serves, and every shard survives the loss of a minority of its nodes.
`cluster health`, `cluster check` and Cluster.GetStatus run these checks. advice.py has the remedies.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from holdfast._shared.hosts import host_of, peer_address
from holdfast._shared.status.overview import (
    NodeReplica,
    Overview,
    best_replica,
    by_group,
    has_ended,
    is_placed,
    node_state,
    progress_text,
    scheduling_state,
    word,
)
from holdfast._shared.text import age_text, range_text, size_text

if TYPE_CHECKING:
    from holdfast.shardmap import Shard
    from holdfast.v1.placement_pb2 import Node, Plan

# A healthy follower is only behind by the entries in flight.
LAG_ENTRIES_MAX = 10_000
CLOCK_OFFSET_MS_MAX = 500
# A split or merge takes seconds, a move of a large shard minutes.
OVERDUE_S = 600.0
# With fewer shards on a node, a single shard is a larger share than any percentage allows.
SKEW_SHARDS_MIN = 10
UNAVAILABLE = frozenset(("no-majority", "no-quorum", "no-leader"))
"""The kinds of problem with which a shard does not serve."""
OUTAGES = UNAVAILABLE | {"node-down", "node-silent", "node-cut-off"}
FOUND_KINDS = OUTAGES | {"conflict", "clock", "replica-stopped", "replica-lags"}
"""The kinds of problem that `find_problems` reports."""


class Problem(NamedTuple):
    """A health finding, corresponding to Finding in cluster.proto.

    `detail` continues the text, and is shown only to users who may read the job.
    """

    kind: str
    text: str
    node: int = 0
    group: int = 0
    namespace: str = ""
    job: str = ""
    detail: str = ""


def find_problems(overview: Overview) -> Iterable[Problem]:
    """Yields the problems of nodes, shards and the placement group."""
    yield from node_problems(overview)
    for shard in overview.groups:
        yield from shard_problems(overview, shard)


def placement_serves(problems: Iterable[Problem]) -> bool:
    """Returns whether the placement group has a leader with a quorum, judging by a cluster's problems."""
    return not any(problem.kind in UNAVAILABLE and not problem.namespace for problem in problems)


def group_name(shard: Shard) -> str:
    """Returns a group's name for use in a sentence. Only the placement group has no namespace."""
    return f"{'shard' if shard.namespace else 'placement group'} {shard.group}"


def node_problems(overview: Overview) -> Iterable[Problem]:
    """Yields problems for down or silent nodes, skewed clocks, and what nodes report themselves.

    An expected node has not joined yet, so it is not down.
    """
    addresses = {node.id: node.address for node in overview.nodes}
    reports = ((f"node {node} ({addresses[node]}) reports: {text}", node) for node, text in overview.reported)
    yield from (Problem("conflict", *report) for report in sorted(reports))
    for node in overview.nodes:
        name, why = f"node {node.id} ({node.address})", overview.unanswered.get(node.id)
        is_down = node_state(node) != "up" and not node.expected
        if is_down and why:
            yield Problem("node-down", f"{name} is down{_other_cause(node)}", node.id)
        elif is_down:
            yield Problem(
                "node-cut-off", f"{name} answers, but another node has no connection to it", node.id
            )
        elif why:
            yield Problem("node-silent", f"{name} {why}", node.id)
        if abs(node.clock_offset_ms) > CLOCK_OFFSET_MS_MAX:
            text = f"the clock of node {node.id} differs from the others by {node.clock_offset_ms:+d} ms"
            yield Problem("clock", text, node.id)


def _other_cause(node: Node) -> str:
    """Returns what else may keep a node from answering, since nobody can tell that it is down.

    A firewall before the peer port is suspected if the node has joined, but has not introduced itself since.
    """
    if node.version or node.replaced or not node.incarnation or node.heard_ms_ago:
        return " or cut off"
    return f", or the other nodes cannot connect to {peer_address(node.address, node.peer_port)}"


def _about(shard: Shard, kind: str, before: str, after: str, node: int = 0) -> Problem:
    """Builds a problem whose text has the group's name between `before` and `after`."""
    name = group_name(shard) + (f" ({shard.namespace}, {range_text(shard)})" if shard.namespace else "")
    return Problem(kind, before + name + after, node, shard.group, shard.namespace)


def shard_problems(overview: Overview, shard: Shard) -> Iterable[Problem]:
    """Yields a group's problems: a missing leader or quorum, and replicas that have stopped or lag."""
    best = overview.best.get(shard.group)
    if best is None or best.role != "leader":
        unanswered = overview.unanswered_of(shard)
        if best is not None and best.status.has_quorum and best.status.shard.leader in unanswered:
            return  # a follower is in contact with the leader; only the caller is not
        if 2 * len(unanswered) >= len(shard.replicas):
            count = f"{len(unanswered)} of its {len(shard.replicas)} replicas do not answer"
            nodes = ", ".join(map(str, unanswered))
            yield _about(shard, "no-majority", "", f" has no known leader: {count} (nodes {nodes})")
            return
        effect = "" if shard.namespace else ": until it has one, no plan continues and no node can join"
        yield _about(shard, "no-leader", "", f" has no leader{effect}")
        return
    if not best.status.has_quorum:
        yield _about(shard, "no-quorum", "the leader of ", f", node {best.node}, has no quorum", best.node)
    for node, status in overview.replicas_of(shard):
        lag = best.status.commit_index - status.applied_index
        if status.stopped_because:
            what = f" on node {node} has stopped: {status.stopped_because}"
            yield _about(shard, "replica-stopped", "the replica of ", what, node)
        elif lag > LAG_ENTRIES_MAX:
            what = f" on node {node} is {lag} log entries behind"
            yield _about(shard, "replica-lags", "the replica of ", what, node)


def spread_problems(shard: Shard, nodes: list[Node]) -> Iterable[Problem]:
    """Yields a problem if the replicas could be spread over more zones or hosts."""
    by_id = {node.id: node for node in nodes}
    used = [by_id[replica.node] for replica in shard.replicas if replica.node in by_id]
    usable = [node for node in nodes if takes_replicas(node)]
    domains: tuple[tuple[str, Callable[[Node], str]], ...] = (("zones", _zone), ("hosts", _host))
    for kind, domain_of in domains:
        possible = min(len(shard.replicas), len({domain_of(node) for node in usable} - {""}))
        actual = len({domain_of(node) for node in used} - {""})
        if actual < possible:
            ids = ",".join(str(replica.node) for replica in shard.replicas)
            name = group_name(shard)
            text = f"the replicas of {name} (nodes {ids}) use {actual} of {possible} possible {kind}"
            yield Problem("spread", text, group=shard.group, namespace=shard.namespace)


def _zone(node: Node) -> str:
    return node.zone


def _host(node: Node) -> str:
    return host_of(node.address)


def plan_problems(plans: Iterable[Plan], now_ms: float) -> Iterable[Problem]:
    """Yields a problem for each plan that has been running for too long."""
    for plan in plans:
        age_s = (now_ms - plan.created_ms) / 1000
        if plan.created_ms and not has_ended(plan) and age_s > OVERDUE_S:
            name = f"plan {plan.id} ({word(plan, 'kind')})"
            text = f"{name} has been running for {age_text(age_s)}: {progress_text(plan)}"
            yield Problem("plan-overdue", text)


def skew_problems(
    shards: list[Shard], nodes: list[Node], replicas: list[NodeReplica], skew_percent: int
) -> Iterable[Problem]:
    """Yields a problem for each node whose share of data or leaders is more skewed than allowed.

    It reports only what a move could improve, so a difference of one shard does not count.
    """
    weights = {node.id: _weight(node) for node in nodes if takes_replicas(node)}
    if len(weights) < 2:
        return
    leaders = Counter(dict.fromkeys(weights, 0))
    sizes = Counter(dict.fromkeys(weights, 0))
    largest, groups = 1, by_group(replicas)
    for shard in shards:
        best = best_replica(shard, groups.get(shard.group, []))
        size = best.status.bytes if best else 0
        largest = max(largest, size)
        if best and best.role == "leader" and best.node in weights:
            leaders[best.node] += 1
        for replica in shard.replicas:
            if replica.node in weights:
                sizes[replica.node] += size
    if len(shards) >= SKEW_SHARDS_MIN * len(weights):
        for node, count, share in _skewed(leaders, weights, 1, skew_percent):
            yield Problem("balance", f"node {node} leads {count} shards; its share is {share:.0f}", node)
    if sum(len(shard.replicas) for shard in shards) >= SKEW_SHARDS_MIN * len(weights):
        for node, size, share in _skewed(sizes, weights, largest, skew_percent):
            text = f"node {node} stores {size_text(size)}; its share is {size_text(round(share))}"
            yield Problem("balance", text, node)


def takes_replicas(node: Node) -> bool:
    """Returns whether the planner would place a replica on the node now."""
    return node_state(node) == "up" and scheduling_state(node) == "serving" and _weight(node) > 0


def _weight(node: Node) -> int:
    return node.weight if is_placed(node) else 100


def _skewed(
    amounts: Mapping[int, int], weights: Mapping[int, int], least: int, skew_percent: int
) -> Iterable[tuple[int, int, float]]:
    """Yields the nodes that differ from their share by more than both `skew_percent` and `least`."""
    total, weight = sum(amounts.values()), sum(weights.values())
    for node in sorted(weights):
        share = total * weights[node] / weight
        if abs(amounts[node] - share) > max(least, share * skew_percent / 100):
            yield node, amounts[node], share
