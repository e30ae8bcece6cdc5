"""Checks cordons on the placement leader. The rules are in cordon_rules.py."""

from __future__ import annotations

import asyncio
import copy
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from holdfast._shared.status.overview import NodeReplica, Overview
from holdfast._shared.status.readiness import is_unsafe
from holdfast.errors import HoldfastError, error
from holdfast.v1 import placement_pb2 as pb

from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.placement.commands import SetNode
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler, Method, methods_of
from holdfast_node.requests.other_nodes import ask_nodes
from holdfast_node.rpc.guards import Guards
from holdfast_node.rpc.placement.admin import node_message
from holdfast_node.rpc.placement.convert import CORDON_MS_MAX, node_fields, plan_message
from holdfast_node.rpc.placement.leader import Leading
from holdfast_node.rpc.placement.service import PlacementService
from holdfast_node.status.cluster_view import Report
from holdfast_node.status.cordon_rules import Layout, cordon_host, planned_groups

SURVEY_TIMEOUT_S: Final = 2.0
_SURVEY: Final = pb.ListReplicasRequest(digests=pb.ListReplicasRequest.DIGESTS_OMITTED, for_status=True)


class Cordons:
    """Serves both calls that cordon nodes. They need the status of all replicas."""

    def __init__(self, context: NodeContext, placement: PlacementService, forwarder: Forwarder) -> None:
        self._leader = placement.leader
        self._cluster = partial(_LedCluster, context, placement, forwarder)
        self._lock = asyncio.Lock()

    def methods(self) -> list[Method]:
        return methods_of(pb, "Placement", {"CordonHost": self._leader.handler(self._cordon_host)})

    def guards(self) -> Guards:
        return {"Placement/SetNode": self._set_node}

    async def _cordon_host(self, leading: Leading, request: pb.CordonHostRequest) -> pb.CordonHostResponse:
        if not 0 < request.cordon_ms <= CORDON_MS_MAX:
            raise messages.invalid("cordon_ms", f"must be 1..{CORDON_MS_MAX}, not {request.cordon_ms}")
        return await cordon_host(self._cluster(leading), request, self._lock)

    async def _set_node(self, proceed: Handler, request: pb.SetNodeRequest, call: Call) -> Any:
        if not request.cordon_ms:
            return await proceed(request, call)
        return await self._leader.handler(partial(self._cordon_node, proceed))(request, call)

    async def _cordon_node(self, proceed: Handler, leading: Leading, request: pb.SetNodeRequest) -> Any:
        """Grants the cordon as CordonHost does, once the whole request has proved valid."""
        trial = copy.copy(request)
        trial.dry_run = True
        preview = await proceed(trial, leading.call)
        # A client of 0.7.0 cannot say that it means to force the cordon.
        force = request.force if request.HasField("force") else leading.state.level < SAFE_DEFAULTS_LEVEL
        cordon = pb.CordonHostRequest(
            host=preview.node.address, cordon_ms=request.cordon_ms, force=force, dry_run=request.dry_run
        )
        try:
            granted = await cordon_host(self._cluster(leading), cordon, self._lock, request.node)
        except HoldfastError as failure:
            if not is_unsafe(failure):
                raise
            message = f"{failure.message}. Bring those nodes back and uncordon them first, or use --force"
            raise error(failure.reason, message, field=failure.field) from None
        response = preview if request.dry_run else await proceed(request, leading.call)
        response.explanation = ". Warning: ".join([preview.explanation, *granted.warnings])
        return response


@dataclass
class _LedCluster:
    """The cluster as its placement leader sees it, for the duration of one request."""

    context: NodeContext
    placement: PlacementService
    forwarder: Forwarder
    leading: Leading

    async def layout(self) -> Layout:
        if (leading := await self.placement.leader.confirmed(self.leading.call)) is None:
            raise self.placement.leader.not_leading()
        self.leading, state = leading, leading.state
        return Layout(
            nodes=[pb.Node(**node_fields(node)) for node in state.nodes.values()],
            groups=[*state.shard_map().shards, state.entry(state.placement)],
            planned=planned_groups(plan_message(state, plan) for plan in state.plans.values()),
            now_ms=leading.now_ms,
        )

    async def survey(self) -> Overview:
        context, state = self.context, self.leading.state
        peers = sorted(state.members().keys() - {context.node})
        answers = [await self.placement.list_replicas(_SURVEY, self.leading.call)]
        replies = await ask_nodes(context, self.forwarder, peers, _SURVEY, SURVEY_TIMEOUT_S, caller=None)
        answers += [each.answer for each in replies if each.answer and each.answer.node == each.node]
        nodes = [
            pb.Node(id=each.node, state=pb.Node.STATE_UP, disk=Report(each, context.now()).disk)
            for each in answers
        ]
        replicas = [
            NodeReplica(each.node, replica)
            for each in answers
            for replica in (*each.replicas, *each.placement)
        ]
        shards, placement = list(state.shard_map().shards), state.entry(state.placement)
        return Overview(context.cluster_id, state.epoch, shards, nodes, replicas, placement, {})

    async def set_cordon(self, node: int, cordon_ms: int | None, *, dry_run: bool) -> pb.Node:
        until_ms = self.leading.now_ms + cordon_ms if cordon_ms else cordon_ms
        await self.placement.leader.propose(self.leading, SetNode(node, until_ms), dry_run)
        is_removed = node not in self.leading.state.nodes
        return pb.Node(id=node) if is_removed else node_message(self.leading, node)
