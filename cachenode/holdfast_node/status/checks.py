"""The health checks that only nodes run.

The ones shared with commands are in holdfast/_shared/status/problems.py.

The thresholds are those of the alerts in deploy/prometheus-rules.yaml.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from holdfast._shared.hosts import REPLICAS_MIN, HostRule
from holdfast._shared.status import problems
from holdfast._shared.status.overview import Overview, is_placed
from holdfast._shared.status.problems import Problem
from holdfast._shared.text import age_text, count_text
from holdfast.shardmap import Shard
from holdfast.v1 import placement_pb2 as pb

from holdfast_node.cache.policy import Size
from holdfast_node.placement.cluster import PLACEMENT_NAMESPACE, REPLICAS_DEFAULT, Namespace, ids, names_text
from holdfast_node.placement.policies.node_choice import replicas_permitted
from holdfast_node.status.cluster_view import ClusterView, DueReplicas, Report

MEMORY_SHARE_MAX: Final = 0.9  # a node that is full of cached keys holds itself at about 0.85
LIMIT_SHARE_MAX: Final = 0.85
BUDGET_SHARE_MAX: Final = 0.9
QUEUE_SHARE_MAX: Final = 0.4
QUEUE_AGE_S_MAX: Final = 300
MIRROR_AGE_S_MAX: Final = 60
BACKUP_AGE_S_MAX: Final = 30 * 3600


def node_problems(nodes: Iterable[pb.Node], reports: Mapping[int, Report]) -> Iterable[Problem]:
    """Yields the problems that nodes report about themselves, and findings about their memory."""
    for node in nodes:
        if node.id not in reports:
            continue
        name, answer = f"node {node.id}", reports[node.id].answer
        for kind, text in sorted(answer.own_problems.items()):
            yield Problem(kind, text if text.startswith(f"{name} ") else f"{name} reports: {text}", node.id)
        share = node.memory_used_bytes / node.memory_limit_bytes if node.memory_limit_bytes else 0
        if node.memory_full:
            text = f"the memory of node {node.id} is full: its shards that never evict refuse to grow"
            yield Problem("memory-full", text, node.id)
        elif share > MEMORY_SHARE_MAX:
            yield Problem("memory-high", f"node {node.id} uses {_percent(share)} of its memory", node.id)


def backup_problems(reports: Iterable[Report], now_ms: int) -> Iterable[Problem]:
    """Reports a latest backup that is too old.

    Many caches need no backup, so a cluster that has never had one gets no finding.
    """
    latest_ms = max((report.answer.backup_ms for report in reports), default=0)
    age_s = (now_ms - latest_ms) / 1000
    if -age_s > BACKUP_AGE_S_MAX:
        yield Problem("backup-old", "the age of the latest backup is unknown, because a clock was ahead")
    elif latest_ms and age_s > BACKUP_AGE_S_MAX:
        yield Problem("backup-old", f"the latest backup is {age_text(age_s)} old")


def spread_problems(overview: Overview) -> Iterable[Problem]:
    """Reports groups whose replicas are poorly spread.

    Most shards share their nodes with others, so a well-spread set of nodes is checked only once.
    """
    good = set()
    for shard in overview.groups:
        if shard.replicas not in good:
            yield from (findings := list(problems.spread_problems(shard, overview.nodes)))
            if not findings:
                good.add(shard.replicas)


def _host_rule(nodes: Sequence[pb.Node], groups: Iterable[Shard] = ()) -> HostRule:
    """Builds the per-host replica limit, counting nodes that lost their data but remain in `groups`."""
    addresses = {replica.node: replica.address for shard in groups for replica in shard.replicas}
    addresses.update((node.id, node.address) for node in nodes)
    staying = (node.id for node in nodes if not (node.draining or node.expected or node.replaced))
    return HostRule(addresses, staying)


def _nodes_of(shard: Shard) -> list[int]:
    return [replica.node for replica in shard.replicas]


def _named(shards: Sequence[Shard]) -> str:
    more = f" and {len(shards) - 1} more" if len(shards) > 1 else ""
    return problems.group_name(shards[0]) + more


def host_problems(overview: Overview) -> Iterable[Problem]:
    """Reports hosts whose loss would stop a group.

    Such a host holds too many of the group's replicas, or other replicas are missing.

    A cluster on a single host is not reported, because nobody expects it to survive the loss of that host.
    """
    hosts = _host_rule(overview.nodes, overview.groups)
    if len(hosts.counts(node.id for node in overview.nodes if not node.expected)) < 2:
        return
    up = {node.id for node in overview.nodes if node.state == node.STATE_UP}
    crowded: dict[str, list[Shard]] = {}
    weakened: list[Shard] = []
    needed: set[str] = set()
    for shard in overview.groups:
        nodes = _nodes_of(shard)
        if len(nodes) < REPLICAS_MIN:
            continue
        full = _indispensable(hosts, nodes, len(nodes))
        for host in full:
            crowded.setdefault(host, []).append(shard)
        if further := _indispensable(hosts, up.intersection(nodes), len(nodes)) - full:
            weakened.append(shard)
            needed |= further
    for host, shards in sorted(crowded.items()):
        nodes = _nodes_of(shards[0])
        share = f"where it has {hosts.counts(nodes)[host]} of {len(nodes)} replicas"
        more = f", and {len(shards) - 1} more" if len(shards) > 1 else ""
        text = f"the loss of host {host} would stop {problems.group_name(shards[0])}, {share}{more}"
        yield Problem("host-crowded", text, group=shards[0].group)
    if weakened:
        missing = sorted({node for shard in weakened for node in _nodes_of(shard)} - up)
        without = f"without {'node' if len(missing) == 1 else 'nodes'} {ids(missing)}"
        text = (
            f"{without}, the loss of one more host ({names_text(sorted(needed))}) would"
            f" stop {_named(weakened)}"
        )
        yield Problem("host-needed", text, group=weakened[0].group)


def _indispensable(hosts: HostRule, running: Collection[int], replicas: int) -> set[str]:
    """Returns the hosts whose loss would cost a group its majority, or none if it has no majority."""
    spare = len(running) - (replicas // 2 + 1)
    return {host for host, count in hosts.counts(running).items() if 0 <= spare < count}


def drain_problems(overview: Overview) -> Iterable[Problem]:
    """Reports draining nodes for whose replicas the planner has met a lasting obstacle."""
    for node in overview.nodes:
        lasting = [obstacle.text for obstacle in node.obstacles if obstacle.is_lasting]
        if node.draining and lasting:
            yield Problem("drain-stuck", f"the drain of node {node.id} is held up: {lasting[0]}", node.id)


def _keeps_replicas(node: pb.Node) -> bool:
    has_weight = node.weight > 0 or not is_placed(node)
    return has_weight and not (node.draining or node.expected or node.replaced)


def due_replicas(
    spaces: Iterable[Namespace], nodes: Sequence[pb.Node], *, was_recovered: bool
) -> DueReplicas:
    """Computes how many replicas the shards of each namespace should have by now.

    A cluster may have few nodes on purpose, unless a recovery has left it that way. Nodes that are cordoned
    or down count, because their absence does not make a single replica any safer.
    """
    hosts, keepers = _host_rule(nodes), [node.id for node in nodes if _keeps_replicas(node)]
    due = {
        space.name: space.replicas if was_recovered else replicas_permitted(hosts, space, 0, keepers)
        for space in spaces
    }
    due[PLACEMENT_NAMESPACE] = replicas_permitted(hosts, Namespace(PLACEMENT_NAMESPACE), 0, keepers)
    return DueReplicas(due, was_recovered)


def replica_problems(name: str, wanted: int, shards: Sequence[Shard], view: ClusterView) -> Iterable[Problem]:
    """Reports a namespace's shards, or the placement group, if they have too few replicas.

    Redundancy that was lost is critical. A cluster that grows has lost nothing, and gets a warning.
    """
    counts = [count for count in map(view.replica_count, shards) if count < wanted]
    has_lost = view.due.was_recovered or any(view.replica_count(s) < len(s.replicas) for s in shards)
    needed = min(REPLICAS_DEFAULT, view.due.counts.get(name, 0))
    if fragile := [count for count in counts if count < needed]:
        what = (
            f"namespace {name} has {count_text(len(fragile), 'shard')} with"
            if name
            else "the placement group has"
        )
        have = " or ".join(map(str, sorted(set(fragile))))
        text = f"{what} only {have} of {wanted} replicas, too few to survive the loss of a node"
        kind = "no-redundancy" if has_lost else "replicas-pending"
        yield Problem(kind, text, group=0 if name else shards[0].group, namespace=name)
    elif counts and name and len(view.overview.nodes) > 1:  # nobody expects replicas of a lone node
        text = (
            f"namespace {name} has {count_text(len(counts), 'shard')} with fewer than its {wanted} replicas"
        )
        yield Problem("few-replicas", text, namespace=name)


def namespace_problems(space: pb.Namespace, shards: Sequence[Shard], view: ClusterView) -> Iterable[Problem]:
    """Reports limits and budgets that refuse operations or soon will, and under-replicated shards."""
    name = space.name
    for limit in sorted(view.refusing_limits(name)):
        yield Problem("at-limit", f"the limit on {limit} refuses operations of {name}", namespace=name)
    yield from replica_problems(name, space.replicas, shards, view)
    kept = {shard.group: _kept(space, shard, view) for shard in shards}  # the rest is meant to be full
    which = " for keys without a TTL" if space.eviction == space.EVICTION_EXPIRING else ""
    for limit in Size._fields:
        allowed = getattr(space.limits, limit)
        used = sum(getattr(size, limit) for size in kept.values())
        if allowed and used / allowed > LIMIT_SHARE_MAX:
            text = f"namespace {name} uses {_percent(used / allowed)} of its limit on {limit}{which}"
            yield Problem("near-limit", text, namespace=name)
    for group, size in kept.items() if space.budget_bytes else ():
        if (share := size.bytes / space.budget_bytes) > BUDGET_SHARE_MAX:
            text = f"shard {group} of {name} uses {_percent(share)} of its budget{which}, and never evicts"
            if which:
                text += " them"
            yield Problem("shard-full", text, group=group, namespace=name)


def _kept(space: pb.Namespace, shard: Shard, view: ClusterView) -> Size:
    """Returns the size of the shard's keys that cannot be evicted, as far as it is known."""
    if space.eviction == space.EVICTION_NOEVICT:
        status = view.shards[shard.group]
        return Size(status.bytes, status.keys)
    current = view.overview.current(shard) if space.eviction == space.EVICTION_EXPIRING else None
    return Size() if current is None else Size(current.kept_bytes, current.kept_keys)


def mirror_problems(view: ClusterView) -> Iterable[Problem]:
    """Reports lagging mirrors, and sources that refuse writes because their mirror is silent.

    The nodes measure these themselves, so they are reported even if no worker is left.
    """
    for name in sorted(view.fenced_sources):
        text = f"namespace {name} refuses writes, because its mirror is silent"
        yield Problem("source-fenced", text, namespace=name)
    for name, age_s in sorted(view.mirror_ages_s.items()):
        if age_s > MIRROR_AGE_S_MAX:
            state = "not complete" if math.isinf(age_s) else f"{age_text(age_s)} behind its source"
            yield Problem("mirror-behind", f"the mirror {name} is {state}", namespace=name)


def queue_problems(space: pb.Namespace) -> Iterable[Problem]:
    """Reports consumers whose queues are filling up or stuck, or that have set changes aside.

    `space` must come from the placement leader's listing, which includes the consumers' stats.
    """
    for consumer in space.consumers:
        queue, name = consumer.figures, f"consumer {consumer.name} of {space.name}"
        if queue.fullness > QUEUE_SHARE_MAX:
            text = f"a queue of {name} is {_percent(queue.fullness)} full"
            if queue.fullness >= 1 and not consumer.starts_over:
                text = f"a queue of {name} is full, so writes are refused"
            yield Problem("queue-full", text, namespace=space.name)
        elif (age_s := queue.oldest_ms / 1000) > QUEUE_AGE_S_MAX:
            text = f"a change has waited {age_text(age_s)} for {name}"
            yield Problem("queue-stuck", text, namespace=space.name)
        if queue.refused:
            text = f"{name} has set aside {count_text(queue.refused, 'change')}"
            yield Problem("set-aside", text, namespace=space.name)


def _percent(share: float) -> str:
    return f"{100 * share:.0f} %"
