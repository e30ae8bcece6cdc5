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
    """Builds the initial shard map by cutting the configured namespaces at their split keys.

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
    """Returns the nodes of the initial placement group, which also hold the first shard."""
    return next(iter(_rotation(config)), ())


def addresses_to_spread_over(config: Config) -> tuple[str, ...]:
    """Returns a new cluster's addresses in id order, if the first map must take hosts into account.

    The result is empty if placing replicas in id order gives no host a majority. The data directory stores
    the result, because a node may change its address later.
    """
    addresses = dict(sorted((entry.id, entry.address) for entry in config.nodes))
    hosts = HostRule(addresses, addresses)
    is_crowded = any(hosts.excess(order[:REPLICAS_PER_SHARD]) for order in _rotations(list(addresses)))
    return tuple(addresses.values()) if is_crowded else ()


def _rotation(config: Config) -> list[tuple[int, ...]]:
    """Returns, for each node, the replicas of a shard that the node leads."""
    nodes = sorted(entry.id for entry in config.nodes)
    if len(config.spread_over) != len(nodes):  # unset, or from another node list, which fails the start
        return [tuple(order[:REPLICAS_PER_SHARD]) for order in _rotations(nodes)]
    hosts = HostRule(dict(zip(nodes, config.spread_over, strict=True)), nodes)
    return [
        tuple(hosts.trimmed(order, REPLICAS_PER_SHARD)) for order in _rotations(_alternating(hosts, nodes))
    ]


def _rotations(nodes: list[int]) -> list[list[int]]:
    return [nodes[turn:] + nodes[:turn] for turn in range(len(nodes))]


def _alternating(hosts: HostRule, nodes: list[int]) -> list[int]:
    """Interleaves the nodes: the first node of each host, then the second of each, and so on."""
    seen: Counter[str] = Counter()
    ranks = {}
    for node in nodes:
        ranks[node] = seen[hosts.host(node)]
        seen[hosts.host(node)] += 1
    return sorted(nodes, key=ranks.__getitem__)
