"""How a node finds out that it was removed or replaced, although it no longer receives the metadata.

1. A member refuses the node's connection, because its list of members lacks the node. It answers with the
   epoch of that list (`epoch_without`).
2. The node compares it with the epoch of its own list, which still has the node (`is_proven`). Ids are never
   reused, so a later list without the node proves its removal. That takes no leader and no majority.

Invariant: a member never concludes that it was removed. So a list proves nothing if it may be older, from an
outdated copy of a data directory, or of another cluster with the same name.
"""

from __future__ import annotations

from holdfast.token import FIRST_INCARNATION
from holdfast_raft.transport.handshake_codec import Hello

from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.placement.node_messages import ClusterMetadata


def epoch_without(hello: Hello, own: ClusterMetadata, directory: DataDirectory) -> int:
    """Returns the local metadata's epoch if it shows that the connecting peer was removed, or else 0."""
    if hello.cluster_id != directory.identity.cluster_id or _names(own, hello.node):
        return 0
    return own.map.epoch if _was_member(hello, own, directory) else 0


def _was_member(hello: Hello, own: ClusterMetadata, directory: DataDirectory) -> bool:
    """Returns whether the sender was certainly in an earlier member list of this cluster."""
    if met := directory.incarnation_of(hello.node):
        return met == hello.incarnation
    # All clusters that began without an incarnation share the first one, so it identifies none.
    is_same_cluster = hello.cluster_incarnation == own.incarnation > FIRST_INCARNATION
    # A node that joined later may only be unknown here, if this directory is an outdated copy.
    has_joined_earlier = hello.node < directory.identity.node
    return is_same_cluster and has_joined_earlier


def is_proven(node: int, own: ClusterMetadata, epoch: int) -> bool:
    """Returns whether being absent from the member list of `epoch` proves this node's removal."""
    return _names(own, node) and epoch > own.map.epoch


def _names(metadata: ClusterMetadata, node: int) -> bool:
    return any(each.id == node for each in metadata.nodes)
