"""The configuration of a node, read from a TOML file, HOLDFAST_* variables and flags, in this order.

An unknown key is an error that suggests the most similar key, so a typo never selects a default. A reading
reports all problems that it finds, each with its line.

- settings.py: all keys with their types, defaults and limits.
- sources.py: `load`, from file (toml_mistakes.py), environment and flags.
- node_config.py: `from_mapping`, the validation (names.py, values.py, addresses.py).
- first_map.py: the shards of a new cluster.
"""

from __future__ import annotations

from holdfast_node.config.addresses import check_grpc_address, local_address, peer_address, split_address
from holdfast_node.config.first_map import first_map, placement_nodes
from holdfast_node.config.node_config import (
    NODES_MAX,
    SHARDS_MAX,
    AuditConfig,
    Config,
    from_mapping,
)
from holdfast_node.config.problems import ConfigError
from holdfast_node.config.settings import SETTINGS, environment_name
from holdfast_node.config.sources import load

__all__ = [
    "NODES_MAX",
    "SETTINGS",
    "SHARDS_MAX",
    "AuditConfig",
    "Config",
    "ConfigError",
    "check_grpc_address",
    "environment_name",
    "first_map",
    "from_mapping",
    "load",
    "local_address",
    "peer_address",
    "placement_nodes",
    "split_address",
]
