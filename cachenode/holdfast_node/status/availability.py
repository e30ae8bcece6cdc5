"""Says what clients can still do in an outage. The console and `cluster health` print this text first.

A node cannot tell nodes that are down from nodes beyond a partition, so it speaks only of what it sees.
tests/virtual/test_availability.py compares each statement with real reads and writes.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum, auto
from typing import Final

from holdfast._shared.text import count_text
from holdfast.shardmap import Shard
from holdfast.v1 import cluster_pb2 as pb
from holdfast.v1.placement_pb2 import Namespace
from holdfast.v1.types_pb2 import Mirror

from holdfast_node.placement.cluster import names_text
from holdfast_node.status.cluster_view import ClusterView


class Service(IntEnum):
    """What a shard does for clients, from the best to the worst. `_EXPLANATIONS` describes each."""

    USUAL = auto()
    FULL = auto()
    UNRELIABLE = auto()
    NO_QUORUM = auto()
    MIRRORED_NO_QUORUM = auto()
    FENCED = auto()
    NO_REPLICA = auto()
    CLOSED = auto()


_ANY_READS: Final = "only read possibly old data at the level ANY"
_NOTHING: Final = "neither read nor write"
_ABILITIES: Final = {
    Service.USUAL: "read and write as usual",
    Service.FULL: "read but not always write",
    Service.UNRELIABLE: "rely only on reads at the level ANY",
    Service.NO_QUORUM: f"{_ANY_READS} or SESSION",
    Service.MIRRORED_NO_QUORUM: _ANY_READS,
    Service.FENCED: _ANY_READS,
    Service.NO_REPLICA: _NOTHING,
    Service.CLOSED: _NOTHING,
}
_EXPLANATIONS: Final = {
    Service.FULL: "on a node whose disk or memory is full: writes that add data may be refused.",
    Service.UNRELIABLE: (
        "held up by a silent leader or by faulty disks: writes may fail, and only reads at the level ANY are"
        " sure to work."
    ),
    Service.NO_QUORUM: (
        "unavailable: writes fail, and so do reads at the levels LINEARIZABLE (the default) and BOUNDED."
        " Reads at ANY work, and at SESSION unless the client has seen newer data."
    ),
    Service.MIRRORED_NO_QUORUM: "unavailable and mirrored: only reads at the level ANY are sure to work.",
    Service.FENCED: "fenced, because a mirror is silent: only reads at the level ANY work.",
    Service.NO_REPLICA: "unavailable, without a replica that can be read: all calls fail.",
    Service.CLOSED: "closed by a restore, or until permissions can be confirmed: all calls fail.",
}
_NO_PLACEMENT: Final = (
    "Changes to namespaces, nodes, shards and permissions fail, because the placement group is unavailable."
)
_UNMIRRORED: Final = (Mirror.ROLE_UNSPECIFIED, Mirror.ROLE_PROMOTED)


def shard_services(
    view: ClusterView, spaces: Iterable[Namespace], is_closed: Callable[[str], bool]
) -> dict[int, Service]:
    """Returns the service of each shard, by its id. `is_closed` is asked about the names of namespaces."""
    by_name = {space.name: space for space in spaces}
    closed = set(filter(is_closed, by_name))
    disks = {node: report.disk for node, report in view.reports.items()}
    out_of_memory = {node.id for node in view.overview.nodes if node.memory_full}
    services = {}
    for shard in view.overview.shards:
        space = by_name.get(shard.namespace, Namespace())
        if shard.namespace in closed:
            services[shard.group] = Service.CLOSED
        elif view.shards[shard.group].state == pb.ShardStatus.STATE_UNAVAILABLE:
            services[shard.group] = _without_quorum(view, shard, space)
        else:
            services[shard.group] = _with_quorum(view, shard, space, disks, out_of_memory)
    return services


def _without_quorum(view: ClusterView, shard: Shard, space: Namespace) -> Service:
    replicas = [replica.status for replica in view.overview.replicas_of(shard)]
    if all(replica.is_catching_up or replica.stopped_because for replica in replicas):
        return Service.NO_REPLICA
    return Service.NO_QUORUM if space.mirror.role in _UNMIRRORED else Service.MIRRORED_NO_QUORUM


def _with_quorum(
    view: ClusterView, shard: Shard, space: Namespace, disks: Mapping[int, str], out_of_memory: set[int]
) -> Service:
    if space.name in view.fenced_sources:
        return Service.FENCED
    nodes = [replica.node for replica in shard.replicas]
    own_disks = [disks[node] for node in nodes if node in disks]
    faulty = own_disks.count("fault")
    lacks_disks = faulty > 0 and 2 * (len(own_disks) - faulty) <= len(nodes)
    if lacks_disks or view.shards[shard.group].leader not in view.reports:
        return Service.UNRELIABLE
    lacks_memory = space.eviction != space.EVICTION_CLOCK and not out_of_memory.isdisjoint(nodes)
    return Service.FULL if lacks_memory or "full" in own_disks else Service.USUAL


def availability_of(
    view: ClusterView, services: Mapping[int, Service], shards: Sequence[Shard], node: int
) -> pb.Availability | None:
    """Describes `shards`, which are those that the caller may see. Returns None if there is no outage.

    `node` is the node whose view this is.
    """
    if not shards:
        return None
    by_service: defaultdict[Service, list[Shard]] = defaultdict(list)
    for shard in sorted(shards, key=lambda each: services[each.group]):
        by_service[services[shard.group]].append(shard)
    if set(by_service) != {Service.USUAL}:
        sentences = list(_outage_sentences(view, by_service, len(shards), node))
    elif weakness := _weakness(view, shards):
        sentences = [f"Clients can {_ABILITIES[Service.USUAL]}, although {weakness}."]
    elif _lacks_placement(view):
        sentences = [f"Clients can {_ABILITIES[Service.USUAL]}."]
    else:
        return None
    if _lacks_placement(view):
        sentences.append(_NO_PLACEMENT)
    if _may_be_partitioned(view, shards):
        sentences.append(
            f"This is the view of node {node}: if the nodes that it cannot reach are running, they may still"
            " serve their clients."
        )
    return pb.Availability(
        summary=sentences[0], details=sentences[1:], calls_fail=set(by_service) != {Service.USUAL}
    )


def _outage_sentences(
    view: ClusterView, by_service: Mapping[Service, list[Shard]], total: int, node: int
) -> Iterator[str]:
    """Yields what clients can do, and then an explanation of each service that is worse than usual."""
    counts: defaultdict[str, int] = defaultdict(int)
    for service, shards in by_service.items():
        counts[_ABILITIES[service]] += len(shards)
    if len(counts) == 1:
        abilities = next(iter(counts))
    else:
        abilities = ", and ".join(f"{ability} in {_share(count, total)}" for ability, count in counts.items())
    is_in_minority = len(view.reports) <= len(view.overview.unanswered)
    yield f"{f'Through node {node}, clients' if is_in_minority else 'Clients'} can {abilities}."

    for service, shards in by_service.items():
        if service is not Service.USUAL:
            names = names_text(sorted({shard.namespace for shard in shards}))
            verb = "is" if len(shards) == 1 else "are"
            yield f"{_share(len(shards), total)} (in {names}) {verb} {_EXPLANATIONS[service]}"


def _weakness(view: ClusterView, shards: Sequence[Shard]) -> str:
    """Returns why some of these shards are degraded, or "". It names no node, so every user may read it."""
    reason = "on a node that does not answer"
    count = sum(1 for shard in shards if view.overview.unanswered_of(shard))
    if not count:
        reason = "that is missing, behind, stopped or on a faulty disk"
        count = sum(view.shards[shard.group].state == pb.ShardStatus.STATE_DEGRADED for shard in shards)
    verb = "has" if count == 1 else "have"
    return f"{_share(count, len(shards))} {verb} a replica {reason}" if count else ""


def _lacks_placement(view: ClusterView) -> bool:
    group = view.overview.placement
    return group is not None and view.shards[group.group].state == pb.ShardStatus.STATE_UNAVAILABLE


def _may_be_partitioned(view: ClusterView, shards: Sequence[Shard]) -> bool:
    """Returns whether the nodes that have not answered could serve one of these shards on their own."""
    return any(2 * len(view.overview.unanswered_of(shard)) > len(shard.replicas) for shard in shards)


def _share(count: int, total: int) -> str:
    return f"{count} of {count_text(total, 'shard')}"
