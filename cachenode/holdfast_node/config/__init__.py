"""A node's configuration, read from a TOML file, HOLDFAST_* variables and flags, in that order.

An unknown key is an error that suggests the most similar key, so a typo never selects a default. All errors
are reported at once, each with its line number.

- settings.py lists all keys with their types, defaults and limits.
- sources.py has `load`, which reads the file, the environment and the flags.
- node_config.py has `from_mapping`, which validates them with names.py, values.py and addresses.py.
- first_map.py lays out the shards of a new cluster.
"""

from __future__ import annotations

from holdfast_node.config.addresses import check_grpc_address, local_address, peer_address, split_address
from holdfast_node.config.errors import ConfigError
from holdfast_node.config.first_map import first_map, placement_nodes
from holdfast_node.config.node_config import (
    NODES_MAX,
    SHARDS_MAX,
    AuditConfig,
    Config,
    from_mapping,
)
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
