"""Joining a cluster: on its first start, a node asks any member of the cluster for a node id.

Later starts read the id and the addresses of the other nodes from the data directory. If the addresses are
missing (the first start was interrupted, or they were lost in a power failure), the node asks again with its
present id. A node whose data directory has been emptied is a new node and gets a new id, so it can never act
for replicas that it has lost (docs/internals/replication.md#replicas-and-connections).

A node that fails after it has got an id stays in the cluster as a dead member. So a new node first checks all
that it can, and tells the cluster which ids its certificate permits.

A new node replaces the node at its address only after the placement leader has reached it there. So a machine
with the configuration of another host cannot take that host's place while it restarts.
"""

from __future__ import annotations

import asyncio
import dataclasses
import logging
import math
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from holdfast._shared import system
from holdfast._shared.any_node import call_any
from holdfast._shared.floor import CURE, LEVEL_MIN
from holdfast._shared.protocol.shard_messages import map_of
from holdfast._shared.retry import Policy, is_transient
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import placement_pb2 as pb

from holdfast_node.config import Config
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.node.data_directory import (
    DataDirectory,
    DirectoryRefusedError,
    check_new,
    new_incarnation,
)
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.placement import node_messages
from holdfast_node.placement.node_messages import ClusterMetadata, NodeMetadata

log = logging.getLogger(__name__)

JOIN_TIMEOUT_S = 10.0
"""How long a join waits for a node to start, or for the placement group to elect a leader."""
TIMEOUT_S = 5.0
CONFIRM_PAUSE_S: Final = 0.2
UNCONFIRMED: Final = "confirms_address"
"""The field of the refusal that a node gets until the placement leader has reached it at its address."""
_POLICY = Policy(no_quorum_timeout_ms=math.inf, pause_ms_max=500)


class JoinRefusedError(Exception):
    """The node cannot join. The message contains the reason and the remedy."""


class Joined(NamedTuple):
    """The result of joining a cluster: the node's incarnation and the cluster metadata."""

    incarnation: int
    metadata: ClusterMetadata


async def settle(
    config: Config,
    connect: Callable[[], Forwarder],
    check: Callable[[Config], Iterable[int]],
    new: int = 0,
    open_port: Callable[[], None] | None = None,
) -> tuple[Config, Joined | None]:
    """Joins the cluster if necessary, and fills the cluster id and node id into the configuration.

    Args:
        config: The configuration to complete.
        connect: Creates the channels, if they are needed.
        check: Raises if a new node could not start. Returns the ids that its certificate permits, or no ids
            if it permits any.
        new: The incarnation of a new node, for a caller that retries.
        open_port: Lets the cluster confirm that the address leads to this incarnation.

    Returns:
        The configuration, and the cluster's response or None if the cluster was not asked.

    Raises:
        JoinRefusedError: The node cannot join.
        DirectoryRefusedError: The data directory cannot be used.
    """
    if not config.join:
        return config, None
    known = DataDirectory.peek(config.data_dir)
    if known is not None and has_metadata(config.data_dir):
        return dataclasses.replace(config, cluster_id=known.cluster_id, node=known.node), None
    incarnation = known.incarnation if known is not None else new or new_incarnation()
    if known is None:
        check_new(config.data_dir)
    ids = () if known else check(config)
    answer = await _request_join(config, connect(), incarnation, ids, open_port, is_known=known is not None)
    if known is not None and (known.cluster_id, known.node) != (answer.cluster_id, answer.node):
        raise DirectoryRefusedError(
            f"data directory {config.data_dir} belongs to node {known.node} of cluster {known.cluster_id!r};"
            f" but {config.join} knows it as node {answer.node} of cluster {answer.cluster_id!r}"
        )
    nodes = tuple(NodeMetadata(n.id, n.address, n.http, n.zone, n.peer_port) for n in answer.nodes)
    placement = tuple(replica.node for replica in answer.placement)
    map_ = map_of(answer.map)
    metadata = ClusterMetadata(
        map_, nodes, placement, (), answer.placement_group, answer.feature_level, answer.incarnation
    )
    log.info("node.joined cluster=%s node=%d", answer.cluster_id, answer.node)
    return (
        dataclasses.replace(config, cluster_id=answer.cluster_id, node=answer.node),
        Joined(incarnation, metadata),
    )


def _check_cluster(config: Config, cluster_id: str) -> None:
    if cluster_id != config.cluster_id:
        raise JoinRefusedError(
            f"{config.join} is a node of cluster {cluster_id!r}, and the configuration names"
            f" {config.cluster_id!r}: correct {'`seeds`' if config.seeds else '--join'} or `cluster_id`"
        )


async def _check_floor(config: Config, ask: Callable[[Any], Awaitable[Any]]) -> None:
    """Raises JoinRefusedError if the cluster is below the floor, before it could make this node a member.

    A node that is not a member may not ask for the level. So it sends a join that every release refuses,
    because it has no incarnation. A cluster at the floor objects to its program level first.
    """
    try:
        await ask(pb.JoinClusterRequest(address=config.advertise, program_level=LEVEL_MIN - 1))
    except HoldfastError as refusal:
        if refusal.field == "program_level":
            return
        if refusal.field not in ("incarnation", "address"):
            raise
    raise JoinRefusedError(f"the cluster of {config.join} is too old for this node to join: {CURE}")


def _kept_address(config: Config, nodes: Iterable[pb.Node], incarnation: int) -> str:
    """Returns the address that the cluster has stored for this node.

    Raises JoinRefusedError if the node was removed, because it would get a new id and replace the node at its
    address.
    """
    kept = {node.incarnation: node.address for node in nodes if node.incarnation}
    if kept and incarnation not in kept:
        raise JoinRefusedError(
            f"the node in {config.data_dir} is not a member of the cluster of {config.join}. If it was"
            " removed, run `holdfast node reset` on that directory, and it can join as a new node"
        )
    return kept.get(incarnation, config.advertise)


def has_metadata(path: Path) -> bool:
    """Returns whether the data directory contains the addresses of the other nodes."""
    data = DataDirectory.peek_metadata(path)
    try:
        return data is not None and isinstance(node_messages.decode(data), ClusterMetadata)
    except node_messages.UnreadableMessage:
        return False


async def _request_join(
    config: Config,
    channels: Forwarder,
    incarnation: int,
    ids: Iterable[int],
    open_port: Callable[[], None] | None,
    *,
    is_known: bool,
) -> pb.JoinClusterResponse:
    """Sends JoinCluster, retrying for a limited time. Raises JoinRefusedError if it fails.

    With `is_known`, the node already has an id and needs only the other nodes' addresses. It then sends the
    address that the cluster has stored for it instead of its own, because its directory may be a copy of
    another node's that the peers have not refused yet. A new address is announced later (moved_nodes.py).
    """
    request = pb.JoinClusterRequest(
        address=config.advertise,
        http=config.advertised_http,
        zone=config.zone,
        weight=config.weight,
        incarnation=incarnation,
        program_level=LEVEL_MAX,
        peer_port=config.advertised_peer_port,
        ids=ids,
        keeps_majorities=bool(config.seeds),
        confirms_address=open_port is not None,
    )
    sends_token = config.join_token and config.tls_mode == "require"
    headers = (("authorization", f"Bearer {config.join_token}"),) if sends_token else ()
    ask = partial(channels.ask, config.join, timeout_s=TIMEOUT_S, metadata=headers)
    refusal = f"this node cannot join through {config.join}"

    async def send(*_: object) -> Any:
        try:
            if config.cluster_id:
                _check_cluster(config, (await ask(pb.GetMapRequest())).cluster_id)
            await _check_floor(config, ask)
            if is_known:
                request.address = _kept_address(config, (await ask(pb.ListNodesRequest())).nodes, incarnation)
            return await ask(request)
        except HoldfastError:
            if cause := await channels.diagnose(config.join):
                raise JoinRefusedError(f"{refusal}: {cause}") from None
            raise

    await channels.lookups.wait_for(config.join)
    try:
        answer = await _until_confirmed(
            partial(call_any, [config.join], send, _POLICY, JOIN_TIMEOUT_S), open_port
        )
    except HoldfastError as error:
        why = str(error)
        if error.reason in (Reason.UNAUTHENTICATED, Reason.PERMISSION_DENIED):
            why = (
                "the cluster has access control enabled: set HOLDFAST_JOIN_TOKEN to an administrator's API"
                " token"
            )
        elif is_transient(error.reason) and not config.seeds:
            why += ". If no node serves there, correct --join, or start that node first"
        raise JoinRefusedError(f"{refusal}: {why}") from None
    finally:
        await channels.close()
    return answer


async def _until_confirmed(
    join: Callable[[], Awaitable[pb.JoinClusterResponse]], open_port: Callable[[], None] | None
) -> pb.JoinClusterResponse:
    """Retries the join until the placement leader has confirmed this node's address.

    The port is opened only when nothing else blocks the join, because clients would prefer it to the members.
    """
    deadline = system.monotonic() + JOIN_TIMEOUT_S
    while True:
        try:
            return await join()
        except HoldfastError as refusal:
            if open_port is None or refusal.field != UNCONFIRMED or system.monotonic() > deadline:
                raise
            open_port()
        await asyncio.sleep(CONFIRM_PAUSE_S)
