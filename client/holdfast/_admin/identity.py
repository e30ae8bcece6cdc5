"""Finds out which cluster a node belongs to."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final, NamedTuple

from grpc import StatusCode

from holdfast._admin.methods import Admin, Method, Request, Response
from holdfast._shared import floor, retry, system
from holdfast._shared.following import Origin
from holdfast._shared.network.api_token import Metadata
from holdfast._shared.network.channel_pool import Channel
from holdfast._shared.network.direct import EOF
from holdfast._shared.network.transport_error import TransportError
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError
from holdfast.token import FIRST_INCARNATION
from holdfast.v1.cache_pb2 import ShardMap

WELCOME_S: Final = 0.5
"""How long to wait for a node's welcome before also trying to identify it with queries."""


class Identity(NamedTuple):
    """What a node says about itself and its cluster.

    Attributes:
        origin: The cluster's name and incarnation.
        node: The id of the node, or 0 if it is not known.
        addresses: The node addresses in the cluster's shard map.
        directories: The random ids of the nodes' data directories. All clusters that release 0.1.0 created
            have the same incarnation, so only these ids tell them apart. The set is empty for other clusters.
        feature_level: The level in the node's welcome, or None if it has sent none.
    """

    origin: Origin
    node: int = 0
    addresses: frozenset[str] = frozenset()
    directories: frozenset[int] = frozenset()
    feature_level: int | None = None

    def floor_refusal(self, address: str) -> HoldfastError | None:
        """Returns an error if the node's cluster is known to be too old for this client, or else None."""
        if self.feature_level is None or self.feature_level >= floor.LEVEL_MIN:
            return None
        return floor.too_old(address, self.feature_level)

    def is_same_cluster(self, other: Identity) -> bool:
        are_comparable = self.directories and other.directories
        if are_comparable and self.directories.isdisjoint(other.directories):
            return False
        return self.origin == other.origin


@dataclass
class Pin:
    """Ties all connections of a command or an admin client to one cluster.

    Attributes:
        cluster: The first cluster that an endpoint reported.
        endpoints_agree: Whether the other endpoints have been checked for a second cluster.
    """

    cluster: Identity | None = None
    endpoints_agree: bool = False

    def accepts(self, identity: Identity) -> bool:
        """Returns whether this is the pinned cluster. If none is pinned yet, it pins this one."""
        self.cluster = self.cluster or identity
        return self.cluster.is_same_cluster(identity)


async def identify(channel: Channel, metadata: Metadata) -> Identity:
    """Returns the identity of the node at the other end of a channel, or raises TransportError.

    A node welcomes nobody while it waits for its permissions or for a restore, but it answers some queries.
    """
    welcome = asyncio.create_task(_from_welcome(channel, metadata))
    attempts = [welcome]
    try:
        await asyncio.wait(attempts, timeout=WELCOME_S)
        if not welcome.done() or _is_temporary(welcome.exception()):
            attempts.append(asyncio.create_task(_from_queries(channel, metadata)))
        pending = set(attempts)
        while pending:
            _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            for task in attempts:
                if task.done() and task.exception() is None:
                    return task.result()
        return welcome.result()
    finally:
        for task in attempts:
            task.cancel()
        await asyncio.gather(*attempts, return_exceptions=True)


def _is_temporary(failure: BaseException | None) -> bool:
    refusal = failure.node_error if isinstance(failure, TransportError) else None
    return refusal is not None and retry.is_transient(refusal.reason)


async def _from_welcome(channel: Channel, metadata: Metadata) -> Identity:
    stream = channel.stream(wire.STREAM, metadata)
    try:
        await stream.write(wire.hello(system.random_bytes(16), "an administrator"))
        first = await stream.read()
    finally:
        stream.cancel()
    if first is EOF:
        raise TransportError(StatusCode.UNAVAILABLE, "closed before the welcome")
    welcome = wire.StreamResponse.FromString(first).welcome
    origin = Origin(welcome.cluster_id, welcome.incarnation)
    directories = frozenset() if welcome.restricted else await _directories(channel, metadata, origin)
    return Identity(origin, welcome.node, _addresses(welcome.map), directories, welcome.feature_level)


async def _from_queries(channel: Channel, metadata: Metadata) -> Identity:
    known = await _query(channel, metadata, Admin.get_map)
    incarnation = (await _query(channel, metadata, Admin.list_namespaces)).incarnation
    origin = Origin(known.cluster_id, incarnation)
    return Identity(origin, 0, _addresses(known.map), await _directories(channel, metadata, origin))


async def _directories(channel: Channel, metadata: Metadata, origin: Origin) -> frozenset[int]:
    if origin.incarnation != FIRST_INCARNATION:
        return frozenset()
    try:
        nodes = (await _query(channel, metadata, Admin.list_nodes)).nodes
    except TransportError as failure:
        if failure.node_error is None:
            raise
        return frozenset()  # the user may not list the nodes, so the origin has to suffice
    return frozenset(node.incarnation for node in nodes if node.incarnation)


async def _query(channel: Channel, metadata: Metadata, method: Method[Request, Response]) -> Response:
    """Sends a query with an empty request."""
    return method.response.FromString(await channel.call(method.path, b"", None, metadata))


def _addresses(shards: ShardMap) -> frozenset[str]:
    return frozenset(replica.address for shard in shards.shards for replica in shard.replicas)
