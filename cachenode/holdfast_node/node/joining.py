"""Joining a cluster: on its first start, a node asks any member of the cluster for a node id.

Later starts read the id and the addresses of the other nodes from the data directory. If the addresses are
missing (the first start was interrupted, or they were lost in a power failure), the node asks again with its
present id. A node whose data directory has been emptied is a new node and gets a new id, so it can never act
for replicas that it has lost (docs/design/replication.md#replicas-and-connections).
"""

from __future__ import annotations

import asyncio
import dataclasses
import logging
from pathlib import Path
from typing import Any, NamedTuple

import grpc
from holdfast._shared.protocol.shard_messages import map_of
from holdfast.v1 import placement_pb2 as pb

from holdfast_node import node_messages
from holdfast_node.config import Config
from holdfast_node.data_directory import (
    DataDirectory,
    DirectoryRefusedError,
    new_incarnation,
    refuse_strangers,
)
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node_messages import ClusterMetadata, NodeMetadata
from holdfast_node.rpc import errors

log = logging.getLogger(__name__)

METHOD = "/holdfast.v1.Placement/JoinCluster"
LIST_METHOD = "/holdfast.v1.Placement/ListNodes"
MAP_METHOD = "/holdfast.v1.Placement/GetMap"
ATTEMPTS = 20
PAUSE_S = 0.5
TIMEOUT_S = 5.0
_FINAL = (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.UNIMPLEMENTED)


class JoinRefusedError(Exception):
    """The node cannot join. The message contains the reason and the remedy."""


class Joined(NamedTuple):
    """The answer of the cluster to a node that joins."""

    incarnation: int
    news: ClusterMetadata


async def settle(config: Config) -> tuple[Config, Joined | None]:
    """Returns the configuration with cluster and node id, and the cluster's answer if it had to be asked.

    Raises JoinRefusedError, DirectoryRefusedError.
    """
    if not config.join:
        return config, None
    known = DataDirectory.peek(config.data_dir)
    if known is not None and _has_news(config.data_dir):
        return dataclasses.replace(config, cluster_id=known.cluster_id, node=known.node), None
    if known is None:
        refuse_strangers(config.data_dir)
    incarnation = known.incarnation if known is not None else new_incarnation()
    answer = await _ask(config, incarnation, is_known=known is not None)
    if known is not None and (known.cluster_id, known.node) != (answer.cluster_id, answer.node):
        raise DirectoryRefusedError(
            f"data directory {config.data_dir} belongs to node {known.node} of cluster {known.cluster_id!r};"
            f" but {config.join} knows it as node {answer.node} of cluster {answer.cluster_id!r}"
        )
    nodes = tuple(NodeMetadata(n.id, n.address, n.http, n.zone, n.peer_port) for n in answer.nodes)
    placement = tuple(replica.node for replica in answer.placement)
    map_ = map_of(answer.map)
    news = ClusterMetadata(
        map_, nodes, placement, (), answer.placement_group, answer.feature_level, answer.incarnation
    )
    log.info("node.joined cluster=%s node=%d", answer.cluster_id, answer.node)
    return (
        dataclasses.replace(config, cluster_id=answer.cluster_id, node=answer.node),
        Joined(incarnation, news),
    )


def _check_cluster(config: Config, map_response: bytes) -> None:
    found = pb.GetMapResponse.FromString(map_response).cluster_id
    if found != config.cluster_id:
        raise JoinRefusedError(
            f"{config.join} is a node of cluster {found!r}, and the configuration names"
            f" {config.cluster_id!r}: correct --join or `cluster_id`"
        )


def _has_news(path: Path) -> bool:
    """Whether the data directory contains the addresses of the other nodes."""
    data = DataDirectory.peek_metadata(path)
    try:
        return data is not None and isinstance(node_messages.decode(data), ClusterMetadata)
    except node_messages.UnreadableMessage:
        return False


async def _kept_address(channel: grpc.aio.Channel, incarnation: int, metadata: Any) -> str:
    """The address that the cluster has stored for this node. Empty if unknown."""
    call = channel.unary_unary(
        LIST_METHOD,
        request_serializer=pb.ListNodesRequest.SerializeToString,
        response_deserializer=pb.ListNodesResponse.FromString,
    )
    try:
        nodes = (await call(pb.ListNodesRequest(), timeout=TIMEOUT_S, metadata=metadata)).nodes
    except grpc.aio.AioRpcError:
        return ""
    return next((node.address for node in nodes if node.incarnation == incarnation), "")


async def _ask(config: Config, incarnation: int, *, is_known: bool) -> pb.JoinClusterResponse:
    """Sends JoinCluster until it is answered. is_known: the node has an id and only needs the others'
    addresses.

    Such a node sends the address that the cluster has stored for it, not its own. Its directory may be a copy
    of another node's, which the peers have not refused yet. A new address is announced later
    (moved_nodes.py).
    """
    request = pb.JoinClusterRequest(
        address=config.advertise,
        http=config.advertised_http,
        zone=config.zone,
        weight=config.weight,
        incarnation=incarnation,
        program_level=LEVEL_MAX,
        peer_port=config.advertised_peer_port,
    )
    problem = ""
    sends_token = config.join_token and config.tls_mode == "require"
    metadata = [("authorization", f"Bearer {config.join_token}")] if sends_token else []
    channels = Forwarder(NodeCertificates(config) if config.tls is not None else None)
    try:
        for _ in range(ATTEMPTS):
            channel = channels.channel(config.join)
            call = channel.unary_unary(
                METHOD,
                request_serializer=pb.JoinClusterRequest.SerializeToString,
                response_deserializer=pb.JoinClusterResponse.FromString,
            )
            if is_known:
                request.address = await _kept_address(channel, incarnation, metadata) or config.advertise
            try:
                if config.cluster_id:
                    get_map = channel.unary_unary(MAP_METHOD)
                    _check_cluster(config, await get_map(b"", timeout=TIMEOUT_S, metadata=metadata))
                answer: pb.JoinClusterResponse = await call(request, timeout=TIMEOUT_S, metadata=metadata)
            except grpc.aio.AioRpcError as failure:
                problem = str(errors.from_peer(failure, is_write=False))
                cause = await channels.diagnose(config.join, failure.details() or "")
                if failure.code() in (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED):
                    cause = "the cluster has rights: set HOLDFAST_JOIN_TOKEN to the token of an administrator"
                if cause or failure.code() in _FINAL:
                    raise JoinRefusedError(
                        f"this node cannot join through {config.join}: {cause or problem}"
                    ) from None
                await asyncio.sleep(PAUSE_S)
            else:
                return answer
    finally:
        await channels.close()
    raise JoinRefusedError(
        f"this node cannot join through {config.join}: {problem}. If no node serves there, correct --join, or"
        " start that node first"
    )
