"""How a node finds out that it was removed or replaced, although nobody sends it the metadata any more.

A node that refuses it names the epoch of its own list of members. Ids are never reused, so a later list that
lacks a former member proves its removal, whoever has that list. It takes no leader and no majority.

Invariant: a member is never told so. Its peer may have an older list, an outdated copy of a data directory,
or another cluster of the same name.
"""

from __future__ import annotations

from holdfast.token import FIRST_INCARNATION
from holdfast_raft.transport.handshake_codec import Hello

from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.placement.node_messages import ClusterMetadata


def epoch_without(hello: Hello, own: ClusterMetadata, directory: DataDirectory) -> int:
    """The epoch of this node's members, if they lack the sender of the hello. 0: it proves nothing."""
    identity = directory.identity
    if hello.cluster_id != identity.cluster_id or _names(own, hello.node):
        return 0
    if met := directory.incarnation_of(hello.node):
        return own.map.epoch if met == hello.incarnation else 0
    # All clusters that began at level 0 share the first incarnation. And an outdated copy, whose epochs may
    # have run ahead, never knew the nodes that joined after it was made.
    is_same_cluster = hello.cluster_incarnation == own.incarnation > FIRST_INCARNATION
    return own.map.epoch if is_same_cluster and hello.node < identity.node else 0


def is_proven(node: int, own: ClusterMetadata, epoch: int) -> bool:
    """Whether this node was removed, if the members of this epoch lack it."""
    return _names(own, node) and epoch > own.map.epoch


def _names(metadata: ClusterMetadata, node: int) -> bool:
    return any(each.id == node for each in metadata.nodes)
