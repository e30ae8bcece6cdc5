"""The addresses of all nodes and the location of the placement group, as this node knows them.

The address book starts from the configuration, or from the metadata that the last run saved, and then follows
the placement group's metadata. The Seal of a local replica can also reveal where that group has moved. Node
ids are never reused, so an outdated address is at worst unreachable; it never belongs to another node.

When a node restarts at a new address, other nodes learn it from the node itself or from their configuration,
before the placement group does. Such an address holds until the placement group publishes a new one.

The location never goes back to an earlier placement group, however late a message about it arrives. Each move
gives the placement group a higher id.

The transport knows whether a node is up, and shard_routing.py knows which shards it has.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from holdfast.shardmap import Replica, ShardMap

from holdfast_node.config import Config, ConfigError, check_grpc_address, peer_address, split_address
from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.node.hints import CONFIGURED, METADATA
from holdfast_node.placement import node_messages
from holdfast_node.placement.node_messages import ClusterMetadata, NodeMetadata

log = logging.getLogger(__name__)


class Move(NamedTuple):
    """A change of a node's address that the placement group has not published yet.

    Attributes:
        before: The published address, or '' for whichever address the first metadata will contain.
        now: The real address.
    """

    before: str
    now: str


class AddressBook:
    """The published node addresses, corrected by moves that are not published yet."""

    def __init__(
        self, nodes: Iterable[NodeMetadata], placement: Iterable[int], placement_group: int = 0
    ) -> None:
        """Creates the address book.

        `placement` lists the nodes of the placement group, and `placement_group` is its id, or 0 if that is
        unknown.
        """
        self._nodes = {node.id: node for node in nodes}
        self._moves: dict[int, Move] = {}
        self._own = (0, "")
        self.peer_ports: dict[int, int] = {}
        """Each node's configured or self-reported peer port, which overrides the published one."""
        self.placement = tuple(placement)
        self.placement_group = placement_group

    def __repr__(self) -> str:
        group = self.placement_group
        return f"<AddressBook nodes {sorted(self._nodes)}, placement {group} on {self.placement}>"

    def nodes(self) -> list[NodeMetadata]:
        """Returns all nodes, sorted by id."""
        return [self._corrected(self._nodes[number]) for number in sorted(self._nodes)]

    def get(self, node: int) -> NodeMetadata | None:
        known = self._nodes.get(node)
        return known and self._corrected(known)

    def address(self, node: int) -> str:
        """Returns a node's gRPC address, or '' if it is unknown."""
        known = self.get(node)
        return known.address if known is not None else ""

    def _corrected(self, node: NodeMetadata) -> NodeMetadata:
        move = self._moves.get(node.id)
        return node if move is None else node._replace(address=move.now)

    def replicas_of(self, nodes: Sequence[int]) -> tuple[Replica, ...]:
        """Pairs node ids with their addresses, to form the replicas of a map entry."""
        return tuple(Replica(node, self.address(node)) for node in nodes)

    def peers_of(self, node: int) -> dict[int, str]:
        """Returns the addresses of all nodes except `node`."""
        return {other.id: other.address for other in self.nodes() if other.id != node}

    def peer_addresses(self) -> dict[int, str]:
        """Returns the address at which each node accepts connections from other nodes."""
        return {n.id: peer_address(n.address, self.peer_ports.get(n.id, n.peer_port)) for n in self.nodes()}

    def set_peer_address(self, node: int, address: str) -> None:
        """Sets the peer address that a node reported for itself. Only its port counts."""
        with contextlib.suppress(ConfigError):
            _, port = split_address("peer_address", address)
            if node in self._nodes:
                self.peer_ports[node] = 0 if address == peer_address(self.address(node)) else port

    def corrected(self, shard_map: ShardMap) -> ShardMap:
        """Returns the map updated with addresses that the placement group does not know yet."""
        if not self._moves:
            return shard_map
        return ShardMap(
            shard_map.epoch,
            (
                shard._replace(replicas=self.replicas_of([replica.node for replica in shard.replicas]))
                for shard in shard_map.shards
            ),
        )

    def has_moved(self, node: int) -> bool:
        """Returns whether the placement group publishes an outdated address for the node."""
        return node in self._moves and self._moves[node].before != ""

    def serve_at(self, node: int, address: str) -> None:
        """Sets this node's own address. It overrides any published one."""
        self._own = node, address
        self.move(node, address)

    def move(self, node: int, address: str) -> bool:
        """Sets the address that a node reported for itself. Returns whether it changed."""
        if node not in self._nodes:
            return False
        try:
            check_grpc_address("address", address)
        except ConfigError as error:
            log.warning("node.address_unreadable node=%d: %s", node, error)
            return False
        known, published = self.address(node), self._nodes[node].address
        if node in self._moves and not self._moves[node].before:
            published = ""
        self.correct({node: Move(published, address)})
        return address != known

    def correct(self, moves: Mapping[int, Move]) -> None:
        """Overrides published node addresses with changes from elsewhere, such as the configuration."""
        for node, move in moves.items():
            self._moves.pop(node, None)
            if move.before:
                self._nodes[node] = self._nodes[node]._replace(address=move.before)
            if move.now != move.before:
                self._moves[node] = move

    def apply_metadata(
        self, nodes: Iterable[NodeMetadata], placement: Iterable[int], placement_group: int = 0
    ) -> None:
        """Updates the node addresses and the placement group's location from published metadata."""
        self._nodes = {node.id: node for node in nodes}
        moves, self._moves = self._moves, {}
        for node, move in moves.items():
            if node in self._nodes and move.before in ("", self._nodes[node].address):
                self.correct({node: Move(self._nodes[node].address, move.now)})
        self.move(*self._own)
        self.update_placement(placement_group, placement)

    def update_placement(self, group: int, nodes: Iterable[int]) -> None:
        """Records the placement group's id and nodes, unless a newer placement group is already known."""
        if group >= self.placement_group:
            self.placement_group = group
            self.placement = tuple(nodes)


def load_metadata(directory: DataDirectory, config: Config) -> tuple[ClusterMetadata | None, dict[int, Move]]:
    """Loads the metadata that the last run saved, and applies newer configured addresses to it.

    Returns the metadata, or None if the file is missing or unreadable, together with the address changes.
    """
    data = directory.hints.read(METADATA)
    try:
        metadata = node_messages.decode(data) if data is not None else None
    except node_messages.UnreadableMessage as error:
        log.warning("node.news_unreadable: %s", error)
        metadata = None
    if not isinstance(metadata, ClusterMetadata):
        return None, {entry.id: Move("", entry.address) for entry in config.nodes}
    moves = configured_moves(metadata, config, directory.hints.read_by_node(CONFIGURED, str))
    book = AddressBook(metadata.nodes, ())
    book.correct(moves)
    return metadata._replace(nodes=tuple(book.nodes()), map=book.corrected(metadata.map)), moves


def configured_moves(
    metadata: ClusterMetadata, config: Config, published: Mapping[int, str]
) -> dict[int, Move]:
    """Returns the nodes whose configured address changed after `metadata` was saved, by id.

    `published` holds the configured addresses that the cluster already knew. They are older than the
    metadata, except for this node's own address, for which the configuration is always right.
    """
    configured = {
        entry.id: entry.address for entry in config.nodes if published.get(entry.id) != entry.address
    }
    configured[config.node] = config.advertise
    return {
        node.id: Move(node.address, configured[node.id])
        for node in metadata.nodes
        if configured.get(node.id, node.address) != node.address
    }
