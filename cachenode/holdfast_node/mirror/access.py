"""Serves Mirrors.ReadAccess and Mirrors.CopyAccess on the placement leader. See access/mirrored.py."""

from __future__ import annotations

from typing import Final

from holdfast.errors import Reason, error
from holdfast.v1 import access_pb2
from holdfast.v1 import mirrors_pb2 as pb

from holdfast_node.access import changes, mirrored
from holdfast_node.access.table import NAMESPACE, AccessTable, Rows
from holdfast_node.cache.policy import Role
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.mirror.roles import namespace_of, require_namespace, wrong_role
from holdfast_node.node.access_sync import SPREAD_S
from holdfast_node.requests.methods import Handler
from holdfast_node.rpc.placement.access_service import AccessWriter
from holdfast_node.rpc.placement.leader import Leading

SHARE_MAX: Final = 0.95
"""How far a copy may fill the access table. The rest stays free for the cluster's administrators."""


class AccessCalls:
    def __init__(self, writer: AccessWriter) -> None:
        self._writer = writer

    def handlers(self) -> dict[str, Handler]:
        """Returns the handlers by method name."""
        at_leader = self._writer.leader.handler
        return {"ReadAccess": at_leader(_get), "CopyAccess": at_leader(self._copy)}

    async def _copy(
        self, leading: Leading, request: pb.MirrorsCopyAccessRequest
    ) -> pb.MirrorsCopyAccessResponse:
        request.DiscardUnknownFields()  # parts of it are stored
        can_store = leading.state.level >= SAFE_DEFAULTS_LEVEL
        async with self._writer.lock:
            version = await self._writer.commit(leading, _rows(leading, request, with_revocations=can_store))
        await self._writer.sync.spread(version, SPREAD_S)
        if request.revocations and not can_store:
            message = "a mirror can store revocations only after `holdfast cluster upgrade --finalize`"
            raise error(Reason.INVALID, message, field="method")
        return pb.MirrorsCopyAccessResponse()


async def _get(leading: Leading, request: pb.MirrorsReadAccessRequest) -> pb.MirrorsReadAccessResponse:
    name, table = require_namespace(leading, namespace_of(request)).name, leading.state.access
    if request.known_version == table.version:
        return pb.MirrorsReadAccessResponse(version=table.version)
    return pb.MirrorsReadAccessResponse(
        version=table.version,
        revocations=mirrored.revocations_for(table, name),
        settings=table.get(NAMESPACE, name),
    )


def _rows(leading: Leading, request: pb.MirrorsCopyAccessRequest, *, with_revocations: bool) -> Rows:
    """Returns the change of the access table that a copy makes, or raises HoldfastError."""
    space, table = require_namespace(leading, namespace_of(request)), leading.state.access
    if space.mirror.role != Role.FOLLOWING:
        raise wrong_role(space.name, space.mirror)
    change = changes.Change(table, [space.name], leading.now_ms)
    settings = mirrored.stricter_settings(table, space.name, request.settings)
    if settings.ByteSize():
        settings.name = space.name
        change.set_namespace(access_pb2.SetNamespaceAccessRequest(namespace=settings))
    if with_revocations:
        change.rows |= mirrored.revocation_rows(table, space.name, request.revocations)
    if change.rows and request.if_version != table.version:
        message = (
            f"the permissions have version {table.version}, not {request.if_version}: read both sides again"
        )
        raise error(Reason.CONDITION_FAILED, message, field="if_version")
    _check_room(table, table.changed(change.rows))
    return change.rows


def _check_room(before: AccessTable, after: AccessTable) -> None:
    if _share(after) > max(SHARE_MAX, _share(before)):
        message = (
            "the source's revocations do not fit among this cluster's users, tokens and revoked keys: delete"
            " some here, or lift those of expired certificates there"
        )
        raise error(Reason.CONDITION_FAILED, message, field="revocations")


def _share(table: AccessTable) -> float:
    return max(
        len(table.rows) / changes.ROWS_MAX, sum(map(len, table.rows.values())) / changes.TABLE_BYTES_MAX
    )
