"""Cordons a host, even in a cluster that still runs release 0.5.0 or earlier."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from holdfast._admin import survey
from holdfast._admin.connection import Connection
from holdfast._shared import system
from holdfast._shared.protocol.shard_messages import shard_of
from holdfast._shared.status.cordons import Layout, cordon_host, planned_groups
from holdfast._shared.status.overview import PLANS_MAX, Overview, is_placed
from holdfast.errors import MethodNotSupportedError, Reason, error
from holdfast.v1 import placement_pb2 as pb


async def request_cordon(admin: Connection, request: pb.CordonHostRequest) -> pb.CordonHostResponse:
    """Makes one attempt to cordon a host. Raises HoldfastError if it fails."""
    try:
        return await admin.cordon_host(request)
    except MethodNotSupportedError:
        return await cordon_host(_OlderCluster(admin), request, asyncio.Lock())


@dataclass
class _OlderCluster:
    """Gives the cordon check access to an older cluster, using only methods that all releases have."""

    admin: Connection

    async def layout(self) -> Layout:
        nodes, _ = await survey.nodes(self.admin)
        if not any(map(is_placed, nodes)):  # in which case the list omits the cordons
            raise error(Reason.NO_QUORUM, "the placement group does not answer")
        listed = await self.admin.list_plans(pb.ListPlansRequest(limit=PLANS_MAX))
        mapped = await self.admin.get_map(pb.GetMapRequest())
        groups = [shard_of(group) for group in (*mapped.map.shards, mapped.placement) if group.replicas]
        return Layout(nodes, groups, planned_groups(listed.plans), int(1000 * system.wall()))

    async def survey(self) -> Overview:
        return await survey.overview(self.admin, with_disks=True)

    async def set_cordon(self, node: int, cordon_ms: int | None, *, dry_run: bool) -> pb.Node:
        request = pb.SetNodeRequest(node=node, cordon_ms=cordon_ms, dry_run=dry_run)
        return (await self.admin.set_node(request)).node
