"""Checks cordons on the placement leader. The rules are in cordon_rules.py."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any, Final

from holdfast._shared.status.overview import NodeReplica, Overview
from holdfast.errors import HoldfastError
from holdfast.v1 import placement_pb2 as pb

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
from holdfast_node.status.cordon_rules import Layout, cordon_host, planned_groups, stop_warnings

SURVEY_TIMEOUT_S: Final = 2.0
_SURVEY: Final = pb.ListReplicasRequest(digests=pb.ListReplicasRequest.DIGESTS_OMITTED, for_status=True)


def cordon_methods(context: NodeContext, placement: PlacementService, forwarder: Forwarder) -> list[Method]:
    """Returns the method CordonHost, which needs the status of all replicas."""
    lock = asyncio.Lock()

    async def cordon(leading: Leading, request: pb.CordonHostRequest) -> pb.CordonHostResponse:
        if not 0 < request.cordon_ms <= CORDON_MS_MAX:
            raise messages.invalid("cordon_ms", f"must be 1..{CORDON_MS_MAX}, not {request.cordon_ms}")
        cluster = _LedCluster(context, placement, forwarder, leading)
        return await cordon_host(cluster, request, lock)

    return methods_of(pb, "Placement", {"CordonHost": placement.leader.handler(cordon)})


def cordon_guards(context: NodeContext, placement: PlacementService, forwarder: Forwarder) -> Guards:
    """Returns a guard that makes the check of CordonHost for a cordon by SetNode, where it only warns."""

    async def set_node(proceed: Handler, request: pb.SetNodeRequest, call: Call) -> Any:
        response = await proceed(request, call)
        if not request.cordon_ms:
            return response
        warnings = []
        try:
            async with asyncio.timeout((call.deadline - context.now()) / 2):
                if leading := await placement.leader.confirmed(call):  # else the leader has done this
                    cluster = _LedCluster(context, placement, forwarder, leading)
                    warnings = await stop_warnings(cluster, response.node.address)
        except (HoldfastError, TimeoutError):
            warnings = ["it is not known whether the node can stop safely: see `holdfast cluster health`"]
        response.explanation += "".join(f". Warning: {each}" for each in warnings)
        return response

    return {"Placement/SetNode": set_node}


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
