"""Asks every node for its replicas, and joins the responses with the shard map.

A node that does not answer leaves a gap: it is named with the reason, and the others' answers count. If only
this client cannot reach it, the node that was asked first reports on its replicas.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from holdfast._admin.connection import NEEDS_DIRECT, Connection
from holdfast._admin.failures import why_unanswered
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.shard_messages import shard_of
from holdfast._shared.status.overview import NodeReplica, Overview
from holdfast.errors import HoldfastError
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1.cluster_pb2 import GetStatusRequest

MAP_READS_MAX: Final = 3
"""The most attempts at an overview, which is reread if a split, merge or move ends meanwhile."""
GROUPS_AT_ONCE: Final = 32


class Replicas(NamedTuple):
    """The replicas that some nodes reported, in node order. `Overview` describes the fields."""

    replicas: list[NodeReplica]
    unanswered: dict[int, str]
    reported: tuple[tuple[int, str], ...]


async def overview(admin: Connection, *, with_disks: bool = False, directly: bool = False) -> Overview:
    """Builds an overview by asking one node for the map and node list, and each for its replicas.

    It also asks nodes that another node reports as down, because only the connection between the two may be
    broken.

    Set `directly` if the caller needs its own connection to each node. What one node reports about another is
    then ignored.
    """
    for _ in range(MAP_READS_MAX):
        mapped, (known, warnings) = await asyncio.gather(
            admin.get_map(pb.GetMapRequest()), nodes(admin, with_disks=with_disks)
        )
        own = await replicas(admin, (node for node in known if not node.expected), is_prompt=not directly)
        shards = wire.shard_map(mapped.map)
        group = shard_of(mapped.placement) if mapped.placement.replicas else None
        result = Overview(
            mapped.cluster_id, shards.epoch, list(shards.shards), known, own.replicas, group, own.unanswered,
            own.reported, warnings,
        )  # fmt: skip
        with contextlib.suppress(HoldfastError):  # keep the incomplete overview
            result = await _fill_gaps(admin, result, directly=directly)
        if not result.lacks_replicas():
            break
    return result


async def _fill_gaps(admin: Connection, incomplete: Overview, *, directly: bool) -> Overview:
    """Adds the replicas of nodes that this client cannot reach, as another node reports them.

    If `directly` is set, it only explains why those nodes did not answer.
    """
    silent = {
        node.id
        for node in incomplete.nodes
        if node.id in incomplete.unanswered and node.state == node.STATE_UP
    }
    if not silent:
        return incomplete
    status = await admin.get_status(GetStatusRequest())
    distant = silent & {node.id for node in status.nodes if node.state == node.STATE_UP and not node.problem}
    if directly:
        explained = dict.fromkeys(distant, f"is up. {NEEDS_DIRECT}")
        return dataclasses.replace(incomplete, unanswered=incomplete.unanswered | explained)
    groups = [
        shard.group for shard in incomplete.groups if distant.intersection(incomplete.unanswered_of(shard))
    ]
    reported: list[NodeReplica] = []
    for at in range(0, len(groups), GROUPS_AT_ONCE):
        requests = (GetStatusRequest(group=group) for group in groups[at : at + GROUPS_AT_ONCE])
        for answer in await asyncio.gather(*map(admin.get_status, requests)):
            own = (node for node in sorted(answer.replicas) if node in distant)
            reported += (NodeReplica(node, answer.replicas[node]) for node in own)
    return dataclasses.replace(
        incomplete,
        replicas=sorted([*incomplete.replicas, *reported], key=lambda replica: replica.node),
        unanswered={node: why for node, why in incomplete.unanswered.items() if node not in distant},
        warnings=(*incomplete.warnings, *_distant_nodes(incomplete.nodes, distant, status.node)),
    )


def _distant_nodes(known: Sequence[pb.Node], distant: set[int], witness: int) -> Iterator[str]:
    if names := ", ".join(f"{node.id} ({node.address})" for node in known if node.id in distant):
        yield f"these nodes cannot be reached from here, and are shown as node {witness} sees them: {names}"


async def nodes(admin: Connection, *, with_disks: bool = False) -> tuple[list[pb.Node], tuple[str, ...]]:
    """Returns all nodes, ordered by id, and the warnings about them.

    If `with_disks` is set, the nodes also include `disk` and `runs`.
    """
    listing = admin.list_nodes(pb.ListNodesRequest())
    own: dict[int, pb.Node] = {}
    if with_disks:
        answer, own = await asyncio.gather(listing, _own_states(admin))
    else:
        answer = await listing
    await admin.record_nodes({node.id: node.address for node in answer.nodes if node.address})
    for node in answer.nodes:
        node.MergeFrom(own.get(node.id, pb.Node()))
    return sorted(answer.nodes, key=lambda node: node.id), (*_open_nodes(answer.nodes), *answer.warnings)


async def _own_states(admin: Connection) -> dict[int, pb.Node]:
    """Returns the fields that only each node itself knows, by node id.

    Returns an empty dict if the call fails, because the node list is useful without these fields.
    """
    try:
        statuses = (await admin.get_status(GetStatusRequest())).nodes
    except HoldfastError:
        return {}
    return {n.id: pb.Node(disk=n.disk, runs=n.runs if n.HasField("runs") else None) for n in statuses}


def timeout_for(admin: Connection, node: pb.Node) -> float:
    """Returns the timeout for calling a node, which is short if the cluster reports it as down."""
    return admin.timeout_s if node.state == node.STATE_UP else admin.silence_s


async def replicas(
    admin: Connection, targets: Iterable[pb.Node] | None = None, groups: Iterable[int] = (), *,
    is_prompt: bool = False,
) -> Replicas:  # fmt: skip
    """Lists the replicas of the given groups on the given nodes.

    The defaults are all groups, and all nodes that have joined. Set `is_prompt` if the caller can do without
    a silent node. Even a node that is up then gets only a short timeout.
    """
    if targets is None:
        targets = (node for node in (await nodes(admin))[0] if not node.expected)
    request = pb.ListReplicasRequest(digests=pb.ListReplicasRequest.DIGESTS_OMITTED, groups=groups)

    async def ask(node: pb.Node) -> pb.ListReplicasResponse | str:
        if not node.address:
            return "has no known address"
        timeout_s = admin.silence_s if is_prompt else timeout_for(admin, node)
        try:
            answer = await admin.at(node.address).list_replicas(request, timeout_s=timeout_s)
        except HoldfastError as error:
            return why_unanswered(error)
        if node.address in admin.routes and answer.node != node.id:  # a proxy has chosen another node
            return f"did not answer. {NEEDS_DIRECT}"
        return answer

    ordered = sorted(targets, key=lambda node: node.id)
    collected: list[NodeReplica] = []
    unanswered: dict[int, str] = {}
    reported: list[tuple[int, str]] = []
    for node, answer in zip(ordered, await asyncio.gather(*map(ask, ordered)), strict=True):
        if isinstance(answer, str):
            unanswered[node.id] = answer
        else:
            collected += replicas_in(answer, node.id)
            reported += ((node.id, text) for text in sorted(answer.problems))
    return Replicas(collected, unanswered, tuple(reported))


def replicas_in(answer: pb.ListReplicasResponse, node: int) -> list[NodeReplica]:
    """Returns the shard and placement replicas in a response that came from `node`."""
    return [NodeReplica(answer.node or node, status) for status in (*answer.replicas, *answer.placement)]


def _open_nodes(known: Sequence[pb.Node]) -> Iterator[str]:
    """Yields warnings about nodes that give anyone full access."""
    if plain := ", ".join(str(node.id) for node in known if node.insecure and node.tls != "require"):
        yield f"INSECURE. These nodes accept plaintext from other machines: {plain}"
    if others := ", ".join(str(node.id) for node in known if node.insecure and node.tls == "require"):
        yield (
            "INSECURE. Access control is disabled, and these nodes do not require a client certificate:"
            f" {others}. Anyone who reaches them can read and change everything: run `holdfast auth enable`"
        )
