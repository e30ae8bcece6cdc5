"""Asks every node what it has, and joins the answers with the shard map.

A node that does not answer leaves a gap: it is named with the reason, and the others' answers count.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from holdfast._admin.connection import Connection
from holdfast._admin.failures import why_unanswered
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.shard_messages import shard_of
from holdfast._shared.status.overview import NodeReplica, Overview
from holdfast.errors import HoldfastError
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1.cluster_pb2 import GetStatusRequest

MAP_READS_MAX: Final = 3
"""A split, merge or move may end between the answers that make an overview. Then they are read again."""


class Replicas(NamedTuple):
    """What some nodes have answered. The fields are those of `Overview`, in the order of the nodes."""

    found: list[NodeReplica]
    unanswered: dict[int, str]
    reported: tuple[tuple[int, str], ...]


async def overview(admin: Connection, *, with_disks: bool = False) -> Overview:
    """Asks one node for the map and the nodes, then every node for its replicas.

    It also asks nodes that another one reports as down: only the connection between the two may be broken.
    """
    for _ in range(MAP_READS_MAX):
        mapped, (known, warnings) = await asyncio.gather(
            admin.get_map(pb.GetMapRequest()), nodes(admin, with_disks=with_disks)
        )
        own = await replicas(admin, (node for node in known if not node.expected))
        shards = wire.shard_map(mapped.map)
        group = shard_of(mapped.placement) if mapped.placement.replicas else None
        found = Overview(
            mapped.cluster_id, shards.epoch, list(shards.shards), known, own.found, group, own.unanswered,
            own.reported, warnings,
        )  # fmt: skip
        if not found.lacks_replicas():
            break
    return found


async def nodes(admin: Connection, *, with_disks: bool = False) -> tuple[list[pb.Node], tuple[str, ...]]:
    """All nodes, ordered by id, and warnings about them. with_disks: also `disk` and `runs`."""
    listing = admin.list_nodes(pb.ListNodesRequest())
    answer, own = await asyncio.gather(listing, _own_states(admin)) if with_disks else (await listing, {})
    for node in answer.nodes:
        node.MergeFrom(own.get(node.id, pb.Node()))
    return sorted(answer.nodes, key=lambda node: node.id), (*_open_nodes(answer.nodes), *answer.warnings)


async def _own_states(admin: Connection) -> dict[int, pb.Node]:
    """What only each node knows of itself. The nodes are worth listing without it, so this does not fail."""
    try:
        found = (await admin.get_status(GetStatusRequest())).nodes
    except HoldfastError:
        return {}
    return {n.id: pb.Node(disk=n.disk, runs=n.runs if n.HasField("runs") else None) for n in found}


async def replicas(
    admin: Connection, asked: Iterable[pb.Node] | None = None, groups: Iterable[int] = ()
) -> Replicas:
    """The replicas of these groups on these nodes. Default: all groups, and all nodes that have joined."""
    if asked is None:
        asked = (node for node in (await nodes(admin))[0] if not node.expected)
    request = pb.ListReplicasRequest(digests=pb.ListReplicasRequest.DIGESTS_OMITTED, groups=groups)

    async def ask(node: pb.Node) -> pb.ListReplicasResponse | str:
        if not node.address:
            return "has no known address"
        try:
            return await admin.at(node.address).list_replicas(request)
        except HoldfastError as problem:
            return why_unanswered(problem)

    ordered = sorted(asked, key=lambda node: node.id)
    found: list[NodeReplica] = []
    unanswered: dict[int, str] = {}
    reported: list[tuple[int, str]] = []
    for node, answer in zip(ordered, await asyncio.gather(*map(ask, ordered)), strict=True):
        if isinstance(answer, str):
            unanswered[node.id] = answer
        else:
            found += replicas_in(answer, node.id)
            reported += ((node.id, text) for text in sorted(answer.problems))
    return Replicas(found, unanswered, tuple(reported))


def replicas_in(answer: pb.ListReplicasResponse, node: int) -> list[NodeReplica]:
    """Those of shards and of the placement group. node: the one that was asked."""
    return [NodeReplica(answer.node or node, status) for status in (*answer.replicas, *answer.placement)]


def _open_nodes(known: Sequence[pb.Node]) -> Iterator[str]:
    """Warnings about nodes at which strangers can do everything."""
    if plain := ", ".join(str(node.id) for node in known if node.insecure and node.tls != "require"):
        yield f"INSECURE. These nodes accept plaintext from other machines: {plain}"
    if others := ", ".join(str(node.id) for node in known if node.insecure and node.tls == "require"):
        yield (
            f"INSECURE. Rights are off, and these nodes ask for no client certificate: {others}. Anyone who"
            " reaches them can read and change everything: run `holdfast auth enable`"
        )
