"""The shards of a new cluster, and the nodes of its placement group."""

from __future__ import annotations

import itertools
from collections import Counter

from holdfast._shared.hosts import HostRule
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap

from holdfast_node.config.node_config import Config

REPLICAS_PER_SHARD = 3
# Group 1 is the placement group. Group ids are never reused.
FIRST_SHARD_GROUP = 2


def first_map(config: Config) -> ShardMap:
    """The initial shard map: the configured namespaces, cut at their splits.

    The nodes rotate from shard to shard. The first replica of a shard campaigns first, so leaders are spread
    over the nodes.
    """
    addresses = {entry.id: entry.address for entry in config.nodes}
    turns = itertools.cycle(_rotation(config))
    shards = []
    group = FIRST_SHARD_GROUP
    for namespace in config.namespaces:
        cuts = (b"", *namespace.splits, b"")
        for start, end in itertools.pairwise(cuts):
            replicas = tuple(Replica(node, addresses[node]) for node in next(turns))
            shards.append(Shard(namespace.name, KeyRange(start, end), group, 1, replicas, 0))
            group += 1
    return ShardMap(1, shards)


def placement_nodes(config: Config) -> tuple[int, ...]:
    """The nodes of the initial placement group: those of the first shard."""
    return next(iter(_rotation(config)), ())


def _rotation(config: Config) -> list[tuple[int, ...]]:
    """For each node, the replicas of a shard that it leads.

    Nodes follow each other by id, as in every release, unless that gives a host the majority of a shard.
    """
    nodes = sorted(entry.id for entry in config.nodes)
    count = min(REPLICAS_PER_SHARD, len(nodes))
    hosts = HostRule({entry.id: entry.address for entry in config.nodes}, nodes)
    by_id = [tuple(order[:count]) for order in _turns(nodes)]
    if config.first_map_by_id or not any(map(hosts.excess, by_id)):
        return by_id
    return [tuple(hosts.trimmed(order, count)) for order in _turns(_alternating(hosts, nodes))]


def _turns(nodes: list[int]) -> list[list[int]]:
    return [nodes[turn:] + nodes[:turn] for turn in range(len(nodes))]


def _alternating(hosts: HostRule, nodes: list[int]) -> list[int]:
    """The first node of each host, then the second of each, and so on."""
    seen: Counter[str] = Counter()
    ranks = {}
    for node in nodes:
        ranks[node] = seen[hosts.host(node)]
        seen[hosts.host(node)] += 1
    return sorted(nodes, key=ranks.__getitem__)
