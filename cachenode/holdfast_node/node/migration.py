"""A node's part in migrating a cluster from below the floor (docs/internals/feature-levels.md#the-floor).

1. `check_peers` refuses the start if a peer still serves below the floor. It writes nothing.
2. `store_floor` makes releases below the floor refuse the data directory.

The node then opens its logs as always, and the placement leader raises the level (placement/controller.py).

Invariants:
- Safety does not depend on the answers of peers. Until the floor is active, the node admits only peers that
  migrate too (`DataDirectory.program_level_min`).
- Each step can be interrupted and repeated.
"""

from __future__ import annotations

from holdfast._shared import system
from holdfast._shared.floor import CURE, LEVEL_MIN
from holdfast_raft.transport.handshake_codec import Hello
from holdfast_raft.transport.handshake_rules import HandshakeRules
from holdfast_raft.transport.level_query import ask_levels, query_hello
from holdfast_raft.transport.stream import Resolver
from holdfast_raft.transport.tls import PeerTls

from holdfast_node.access.table import AccessTable
from holdfast_node.config import Config
from holdfast_node.feature_levels import ACCESS_LEVEL
from holdfast_node.node.access_sync import store_table
from holdfast_node.node.addresses import AddressBook, load_metadata
from holdfast_node.node.data_directory import NODE, DataDirectory, DirectoryRefusedError
from holdfast_node.placement.cluster import ids
from holdfast_node.placement.node_messages import NodeMetadata


async def check_peers(
    config: Config, directory: DataDirectory, hello: Hello, tls: PeerTls | None, resolve: Resolver
) -> bool:
    """Returns whether a peer reports that the cluster has reached the floor without this node.

    Raises DirectoryRefusedError if none does, and a peer serves below the floor.
    """
    peers = _peer_addresses(config, directory)
    rules = HandshakeRules(query_hello(hello, LEVEL_MIN), peers, directory, system, tls, resolve=resolve)
    levels = await ask_levels(rules, peers.values())
    if levels.below and not levels.reached:
        serving = ids(sorted(node for node, address in peers.items() if address in levels.below))
        raise DirectoryRefusedError(
            f"the cluster is too old for a rolling upgrade to version {hello.version}, and its former"
            f" version still runs on the nodes {serving}. Nothing in {directory.path} was changed, so that"
            f" version can start again. To upgrade the cluster, {CURE}"
        )
    return bool(levels.reached)


def _peer_addresses(config: Config, directory: DataDirectory) -> dict[int, str]:
    """Returns the addresses at which the other nodes listen for peers, by id."""
    metadata, _ = load_metadata(directory, config)
    if metadata is None:
        nodes = tuple(NodeMetadata(node.id, node.address, node.http, node.zone) for node in config.nodes)
    else:
        nodes = metadata.nodes
    book = AddressBook(nodes, ())
    book.peer_ports.update((node.id, node.peer_port) for node in config.nodes if node.peer_port)
    return {node: address for node, address in book.peer_addresses().items() if node != config.node}


def store_floor(directory: DataDirectory, *, is_active: bool = False) -> None:
    """Raises the format of a data directory to the floor, unless it is there already.

    `is_active` says that the cluster has reached the floor. Raises OSError or DirectoryRefusedError.
    """
    # In such a directory, a missing table means that there is no access control. At the floor it means
    # "unknown", which is the truth if the cluster has gone on without this node.
    predates_access_control = directory.stored_level < ACCESS_LEVEL
    if predates_access_control and not is_active and directory.saved_access() is None:
        store_table(directory, AccessTable())
    directory.store_level(LEVEL_MIN, is_active=is_active)
    if directory.stored_level < LEVEL_MIN:
        raise DirectoryRefusedError(
            f"{directory.path / NODE} cannot be written, so the data cannot be migrated: see the warning"
            " before this message. If the disk is full, free some space"
        )
