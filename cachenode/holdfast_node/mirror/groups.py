"""Serves Mirrors.ReadGroups and Mirrors.CopyGroups on the placement leader."""

from __future__ import annotations

from holdfast.errors import Reason, error
from holdfast.v1 import mirrors_pb2 as pb

from holdfast_node.cache.policy import Role
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.mirror.roles import namespace_of, require_namespace, wrong_role
from holdfast_node.placement.cluster import Refusal
from holdfast_node.placement.commands import SetGroups
from holdfast_node.placement.content import Answer
from holdfast_node.requests.methods import Handler
from holdfast_node.rpc.placement import convert
from holdfast_node.rpc.placement.leader import LeaderCalls, Leading


class GroupCalls:
    def __init__(self, leader: LeaderCalls) -> None:
        self._leader = leader

    def handlers(self) -> dict[str, Handler]:
        """Returns the handlers by method name."""
        return {"ReadGroups": self._leader.handler(_read), "CopyGroups": self._leader.handler(self._copy)}

    async def _copy(
        self, leading: Leading, request: pb.MirrorsCopyGroupsRequest
    ) -> pb.MirrorsCopyGroupsResponse:
        """Stores the groups. No shard of a mirror applies them, so only a promotion waits for the shards."""
        space = require_namespace(leading, namespace_of(request))
        groups = convert.requested_groups(request.groups)
        if space.mirror.role != Role.FOLLOWING:
            raise wrong_role(space.name, space.mirror)
        if leading.state.level < SAFE_DEFAULTS_LEVEL:
            if groups.rules:
                message = "a mirror can store groups only after `holdfast cluster upgrade --finalize`"
                raise error(Reason.INVALID, message, field="method")
            return pb.MirrorsCopyGroupsResponse()
        command = SetGroups(space.name, groups)
        if _changes(leading, command):
            await self._leader.propose(
                leading, command._replace(if_revision=request.if_revision), dry_run=False
            )
        revision = leading.state.groups_of(space.name).revision
        if _changes(leading, command):
            message = f"the groups have revision {revision}, not {request.if_revision}: read both sides again"
            raise error(Reason.CONDITION_FAILED, message, field="if_revision")
        return pb.MirrorsCopyGroupsResponse(revision=revision)


def _changes(leading: Leading, command: SetGroups) -> bool:
    """Returns whether the command's groups differ from the stored ones, or raises their refusal."""
    result = leading.state.preview(command)
    if isinstance(result, Refusal):
        raise convert.refusal(result)
    return isinstance(result, Answer) and result.changed


async def _read(leading: Leading, request: pb.MirrorsReadGroupsRequest) -> pb.MirrorsReadGroupsResponse:
    groups = leading.state.groups_of(require_namespace(leading, namespace_of(request)).name)
    response = pb.MirrorsReadGroupsResponse(revision=groups.revision)
    if not request.without_groups:
        response.groups.CopyFrom(groups.message())
    return response
