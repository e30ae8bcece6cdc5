"""Derives a new cluster's initial state from the configuration, identically on every node.

Later changes are made in placement/.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from holdfast._shared.device_rules import DeviceRules
from holdfast.shardmap import ShardMap

from holdfast_node.cache.policy import Eviction
from holdfast_node.config import Config, first_map, placement_nodes
from holdfast_node.config.first_map import addresses_to_spread_over
from holdfast_node.config.node_config import NamespaceConfig
from holdfast_node.eviction.policies import POLICIES
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.placement.cluster import PLACEMENT_GROUP, Namespace, Node, StoredShard
from holdfast_node.placement.commands import Bootstrap
from holdfast_node.placement.node_messages import ClusterMetadata, NodeMetadata


@dataclass(frozen=True, slots=True)
class InitialCluster:
    """The state of a cluster at its first start.

    Attributes:
        metadata: The first shards, nodes and namespaces, and the nodes of the placement group.
        bootstrap: The placement group's first command, or None on a node that joins an existing cluster.
    """

    metadata: ClusterMetadata
    bootstrap: Bootstrap | None


def as_bootstrapped(config: Config) -> Config:
    """Returns the configuration with the addresses over which the initial shards are spread."""
    options = DataDirectory.peek_bootstrap_options(config.data_dir)
    addresses = addresses_to_spread_over(config) if options is None else tuple(options.spread_over)
    return replace(config, spread_over=addresses)


def of_config(config: Config, level: int, incarnation: int) -> InitialCluster:
    """Builds the initial cluster state from the configuration, or an empty one for a joining node.

    The cluster starts with `level` and `incarnation` if this node is the first to lead the placement group.
    """
    if config.join:
        return InitialCluster(ClusterMetadata(ShardMap(0, ()), (), ()), None)
    nodes = tuple(NodeMetadata(entry.id, entry.address, entry.http, entry.zone) for entry in config.nodes)
    first = bootstrap(config, level)._replace(
        incarnation=incarnation,
        awaits_restore=config.restore,
        has_rights=config.bootstraps_with_access_control,
    )
    spaces = tuple(space._replace(replicas=0, unit_separator=b"") for space in first.namespaces)
    metadata = ClusterMetadata(first_map(config), nodes, placement_nodes(config), spaces, PLACEMENT_GROUP)
    return InitialCluster(metadata, first)


def _namespace(entry: NamespaceConfig, level: int) -> Namespace:
    space = Namespace(
        entry.name,
        entry.budget_bytes,
        Eviction.NOEVICT if entry.eviction == "noevict" else Eviction.CLOCK,
        entry.strict_ttl,
        limits=entry.limits,
        eviction_policy=entry.eviction if entry.eviction in POLICIES else "",
        home=1,  # the incarnation makes it unique across clusters
        leases=entry.leases,
        device_rules=DeviceRules(is_adopted=entry.eviction == "noevict"),
    )
    return space.expiring() if entry.eviction == "expiring" and level >= SAFE_DEFAULTS_LEVEL else space


def bootstrap(config: Config, level: int = 0) -> Bootstrap:
    """Builds the first command of the placement group."""
    shards = tuple(
        StoredShard(
            shard.group,
            shard.namespace,
            shard.range.start,
            shard.range.end,
            tuple(replica.node for replica in shard.replicas),
            shard.epoch,
            kept=bool(shard.range.start),
        )
        for shard in first_map(config).shards
    )
    return Bootstrap(
        nodes=tuple(Node(entry.id, entry.address, entry.http, entry.zone) for entry in config.nodes),
        namespaces=tuple(_namespace(entry, level) for entry in config.namespaces),
        shards=shards,
        replicas=placement_nodes(config),
        level=level,
    )
