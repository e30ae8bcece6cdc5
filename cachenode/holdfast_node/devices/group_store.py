"""Lets a call on any node read and edit the groups of its namespace, which the placement group stores.

The node calls the placement leader on its own behalf, because it has checked its caller's permissions.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from holdfast._shared.documents import gate
from holdfast._shared.documents.groups import BYTES_MAX, GroupRule, Groups
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import Reason, error
from holdfast.v1 import group_rules_pb2 as pb

from holdfast_node.cache.group_rules import Update
from holdfast_node.cache.policy import Role
from holdfast_node.node.node import NodeCore
from holdfast_node.placement import group_rules
from holdfast_node.placement.cluster import Namespace
from holdfast_node.placement.commands import EditGroups
from holdfast_node.requests.call import Call
from holdfast_node.requests.caller import OWN_CREDENTIALS, Caller
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Method, methods_of
from holdfast_node.rpc.placement import convert
from holdfast_node.rpc.placement.admin import check_not_restoring
from holdfast_node.rpc.placement.confirmation import confirm_groups
from holdfast_node.rpc.placement.leader import LeaderAction, LeaderCalls, Leading


class GroupKeeper:
    """The handlers of holdfast.v1.GroupStore, and this node's calls of them. They raise HoldfastError."""

    def __init__(self, context: NodeContext, core: NodeCore, leader: LeaderCalls) -> None:
        self._context = context
        self._core = core
        self._leader = leader

    def methods(self) -> list[Method]:
        handlers = {"Get": self._leader.handler(self._get), "Edit": self._leader.handler(self._edit)}
        return methods_of(pb, "GroupStore", handlers)

    async def latest(self, namespace: str, call: Call, *, confirms: bool = False) -> Groups:
        """Returns the groups with every edit that was stored before, and updates this node's copy."""
        known = self._core.groups.of(namespace)
        request = pb.GroupStoreGetRequest(namespace=namespace, known=known.revision, confirms=confirms)
        response = await self._ask(self._get, request, call)
        if not response.HasField("update"):
            return known
        update = Update.of(response.update)
        self._core.update_groups(namespace, update)
        latest = self._core.groups.of(namespace)
        if latest.revision >= update.changed.revision:
            return latest
        return update.applied_to(known)

    def home_of(self, namespace: str) -> int | None:
        space = self._core.namespaces.get(namespace)
        if not space:
            return None
        return space.home

    async def edit(self, request: pb.GroupStoreEditRequest, call: Call) -> bool:
        response: pb.GroupStoreEditResponse = await self._ask(self._edit, request, call)
        return response.is_current

    async def _ask(self, act: LeaderAction, request: Any, call: Call) -> Any:
        context = self._context
        now = self._context.now()
        if now >= call.deadline:
            raise error(Reason.DEADLINE, "the deadline passed before the call had finished")
        caller = Caller(context.authorizer, OWN_CREDENTIALS, context.is_node_proof)
        return await self._leader.at_leader(act, request, Call(caller, now, call.deadline - now))

    # ---- at the placement leader ----

    async def _get(self, leading: Leading, request: pb.GroupStoreGetRequest) -> pb.GroupStoreGetResponse:
        self._namespace(leading, request.namespace)
        groups = leading.state.groups_of(request.namespace)
        if request.confirms:
            await confirm_groups(leading, request.namespace, self._context.now)
        if groups.revision == request.known:
            return pb.GroupStoreGetResponse()
        return pb.GroupStoreGetResponse(update=Update.since(request.known, groups).message())

    async def _edit(self, leading: Leading, request: pb.GroupStoreEditRequest) -> pb.GroupStoreEditResponse:
        space = self._namespace(leading, request.namespace)
        if space.mirror.is_copy or space.mirror.role == Role.SUPERSEDED:
            raise error(Reason.READ_ONLY, space.mirror.refusal_text())
        if request.HasField("home") and request.home != space.home:
            message = f"namespace {space.name} was replaced during the call, so its groups are unchanged"
            raise error(Reason.CONDITION_FAILED, message, field="home")
        check_not_restoring(leading, space.name)
        groups = leading.state.groups_of(space.name)
        if not groups.is_adopted:
            raise gate.not_finalized(space.name)
        try:
            rules = tuple(map(GroupRule.of, request.rules))
        except ValueError:
            raise invalid("rules", "a change has an unknown state") from None
        refusal = group_rules.rules_refusal(rules)
        if refusal:
            raise convert.refusal(refusal)
        if not groups.is_current(rules):
            return pb.GroupStoreEditResponse(is_current=False)
        command = EditGroups(space.name, _fitted(groups, rules))
        answer = await self._leader.propose(leading, command, request.dry_run)
        return pb.GroupStoreEditResponse(is_current=answer.changed)

    def _namespace(self, leading: Leading, name: str) -> Namespace:
        space = leading.state.namespaces.get(name)
        if space is None:
            raise self._context.routing.unknown_namespace(name)
        return space


def _fitted(groups: Groups, rules: tuple[GroupRule, ...]) -> tuple[GroupRule, ...]:
    """Returns an edit that fits into a log entry, without the changes that storing it would forget anyway."""
    if sum(rule.size for rule in rules) <= BYTES_MAX:
        return rules
    stored = groups.edited(rules).by_name
    return tuple(
        replace(stored[it.name], number=it.number, revision=it.revision) for it in rules if it.name in stored
    )


class ClusterGroupStore:
    """Implements `holdfast._shared.documents.groups.GroupStore`, for a call that has been authorized."""

    def __init__(self, keeper: GroupKeeper, namespace: str, call: Call) -> None:
        self._keeper = keeper
        self._namespace = namespace
        self._call = call
        self._home = keeper.home_of(namespace)

    async def read(self) -> Groups:
        return await self._keeper.latest(self._namespace, self._call)

    async def write(self, edited: Sequence[GroupRule], *, dry_run: bool = False) -> bool:
        rules = [rule.message() for rule in edited]
        request = pb.GroupStoreEditRequest(
            namespace=self._namespace, rules=rules, dry_run=dry_run, home=self._home
        )
        return await self._keeper.edit(request, self._call)

    async def confirm(self) -> None:
        await self._keeper.latest(self._namespace, self._call, confirms=True)
