"""A node's part in migrating a cluster from below the floor (docs/internals/feature-levels.md#the-floor).

1. `PeerQuery.check_start` refuses the start if a peer still serves below the floor. It writes nothing.
2. `store_floor` makes releases below the floor refuse the data directory.

The node then opens its logs as always, and the placement leader raises the level (placement/controller.py).

Invariants:
- Safety does not depend on the answers of peers. Until the floor is active, the node admits only peers that
  migrate too (`DataDirectory.program_level_min`).
- Each step can be interrupted and repeated.
"""

from __future__ import annotations

import asyncio
from typing import Final

from holdfast._shared import system
from holdfast._shared.floor import CURE, LEVEL_MIN, RELEASE_MIN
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

ASK_EVERY_S: Final = 2.0


class PeerQuery:
    """Asks the other nodes whether the cluster has reached the floor."""

    def __init__(
        self, config: Config, directory: DataDirectory, hello: Hello, tls: PeerTls | None, resolve: Resolver
    ) -> None:
        """Prepares the query of the node that `hello` describes."""
        self._config = config
        self._directory = directory
        self._version = hello.version
        question = query_hello(hello, LEVEL_MIN)
        self._rules = HandshakeRules(question, {}, directory, system, tls, resolve=resolve)

    async def check_start(self) -> bool:
        """Returns whether a peer reports that the cluster has reached the floor without this node.

        Raises DirectoryRefusedError if none does, and a peer serves below the floor.
        """
        peers = _peer_addresses(self._config, self._directory)
        levels = await ask_levels(self._rules, peers.values())
        if levels.below and not levels.reached:
            raise self._refusal([node for node, address in peers.items() if address in levels.below])
        return bool(levels.reached)

    def _refusal(self, serving: list[int]) -> DirectoryRefusedError:
        path = self._directory.path
        if self._directory.stored_level < LEVEL_MIN:
            data = f"Nothing in {path} was changed, so the former version can start again"
        else:
            data = f"The data in {path} needs {RELEASE_MIN} or later"
        return DirectoryRefusedError(
            f"the cluster is too old for a rolling upgrade to version {self._version}, and its former version"
            f" still runs on the nodes {ids(sorted(serving))}. {data}. To upgrade the cluster, {CURE}"
        )

    async def ask_until_migrated(self) -> None:
        """Stores that the floor is active once a peer says so, unless the node hears it from the cluster.

        The peers may have been silent at the start, and run the floor's own release, which this node does not
        admit before.
        """
        while self._directory.active_level < LEVEL_MIN:
            await asyncio.sleep(ASK_EVERY_S)
            peers = _peer_addresses(self._config, self._directory)
            levels = await ask_levels(self._rules, peers.values())
            if levels.reached:
                await asyncio.to_thread(self._directory.store_level, LEVEL_MIN, is_active=True)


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
