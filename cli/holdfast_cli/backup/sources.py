"""Chooses where a backup reads its catalog and images, even when groups have no majority."""

from __future__ import annotations

import asyncio
import contextlib

from holdfast._admin import survey
from holdfast._admin.connection import Connection
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.shard_messages import map_message
from holdfast._shared.status.overview import is_placed
from holdfast.errors import HoldfastError, NoQuorumError
from holdfast.shardmap import Replica, Shard
from holdfast.v1 import backup_pb2 as pb
from holdfast.v1.placement_pb2 import ListReplicasRequest, Node


class Sources:
    """Selects the nodes that one backup reads from.

    Attributes:
        salvage: Whether to accept replicas that no majority confirms.
        warnings: Warnings about the most recently fetched catalog.
    """

    def __init__(self, admin: Connection, *, salvage: bool) -> None:
        self.salvage = salvage
        self.warnings: list[str] = []
        self._admin = admin
        self._no_leader: NoQuorumError | None = None
        self._failed: dict[str, int] = {}  # the sequence number of each address's latest failure
        self._applied: dict[tuple[int, int], int] = {}  # applied indexes, by group and node

    async def catalog(self) -> pb.GetCatalogResponse:
        """Fetches the placement leader's catalog, or else merges the nodes' own copies."""
        await self._find_socket()
        if self.salvage:
            replicas = (await survey.replicas(self._admin, await self._nodes())).replicas
            self._applied = {(each.group, each.node): each.status.applied_index for each in replicas}
        # Asking for the catalog would wait for an election each time; the list of nodes does not.
        if self._no_leader is None or any(map(is_placed, await self._nodes())):
            try:
                known = await self._admin.get_catalog(pb.GetCatalogRequest())
                self._no_leader, self.warnings = None, []
            except NoQuorumError as error:
                self._no_leader = error
            else:
                addresses = {each.node: each.address for shard in known.map.shards for each in shard.replicas}
                await self._admin.record_nodes(addresses)
                return known
        if not (copies := await self._copies()):
            raise self._no_leader
        known = _newest(copies)
        self.warnings = [
            f"the shard map and permissions are the nodes' own copies, because {self._no_leader.message}"
        ]
        if known.catalog.access_enabled and not known.catalog.access:
            self.warnings.append(
                "no node has a copy of the permissions: restoring this backup turns access control on"
                " without any user"
            )
        return known

    async def _find_socket(self) -> None:
        """Routes calls to the local node through admin.sock, if that is the only endpoint.

        The owner of the socket has no certificate with which to use the node's address.
        """
        admin, (endpoint, *others) = self._admin, self._admin.endpoints
        if endpoint.startswith("unix:") and not others and not admin.routes:
            own = await admin.list_replicas(ListReplicasRequest(digests=ListReplicasRequest.DIGESTS_OMITTED))
            nodes, _ = await survey.nodes(admin)
            admin.routes |= {node.address: endpoint for node in nodes if node.id == own.node and node.address}

    async def _nodes(self) -> list[Node]:
        """Returns only the nodes that are up, as a new cluster may answer at a lost node's address."""
        nodes, _ = await survey.nodes(self._admin)
        for node in nodes:
            if node.state != node.STATE_UP:
                self.record_failure(node.address)
        return [node for node in nodes if node.state == node.STATE_UP]

    async def _copies(self) -> list[pb.GetCatalogResponse]:
        """Fetches the copy of the catalog from every node that is up.

        One node is not enough, because it may have been down when a namespace was created.
        """
        request, copies = pb.GetCatalogRequest(own_copy=True), []

        async def fetch_copy(address: str) -> None:
            with contextlib.suppress(HoldfastError):
                copies.append(await self._admin.at(address).get_catalog(request))

        await asyncio.gather(*(fetch_copy(node.address) for node in await self._nodes()))
        return copies

    def replica_of(self, shard: Shard) -> Replica | None:
        """Chooses the replica from which to back up a shard.

        Returns None if a salvage found no replica that ever had data.
        """
        if self.salvage:
            best = max(shard.replicas, key=lambda each: self._applied.get((shard.group, each.node), 0))
            return best if self._applied.get((shard.group, best.node)) else None
        # Prefer the replica whose last failure is oldest, or that never failed, and then prefer followers.
        return min(shard.replicas, key=lambda r: (self._failed.get(r.address, 0), r.node == shard.leader))

    def record_failure(self, address: str) -> None:
        self._failed[address] = max(self._failed.values(), default=0) + 1


def _newest(copies: list[pb.GetCatalogResponse]) -> pb.GetCatalogResponse:
    """Merges the nodes' copies of the catalog into one.

    The result has the newest permissions and map, plus the splits, merges and moves that any node has seen
    since.
    """
    known = pb.GetCatalogResponse()
    known.CopyFrom(max(copies, key=lambda copy: (copy.map.epoch, copy.catalog.HasField("planning"))))
    shards = wire.shard_map(known.map)
    for copy in copies:
        if copy.map.epoch == shards.epoch:
            shards = shards.overlaid(wire.shard_map(copy.map).shards)
    known.map.CopyFrom(map_message(shards))
    known.first_groups[:] = [shard.group for shard in shards.shards]
    permissions = max(copies, key=lambda copy: (copy.access_version, not copy.catalog.access_enabled))
    known.catalog.access.clear()
    known.catalog.access.update(permissions.catalog.access)
    known.catalog.access_enabled = permissions.catalog.access_enabled
    known.restore.CopyFrom(permissions.restore)
    return known
