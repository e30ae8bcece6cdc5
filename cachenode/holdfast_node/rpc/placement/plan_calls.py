"""The methods of holdfast.v1.Placement that start, list and cancel plans, on the placement leader."""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable
from typing import Any

from holdfast._shared.protocol.shard_messages import shard_message
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import placement_pb2 as pb

from holdfast_node.placement.admin_merges import merge_command, split_warnings
from holdfast_node.placement.admin_plans import AdminPlanner
from holdfast_node.placement.cluster import Refusal
from holdfast_node.placement.commands import CancelPlan, Command, QueueMerge, StartPlan
from holdfast_node.placement.content import Answer
from holdfast_node.placement.obstacles import Obstacles
from holdfast_node.placement.plan import BY_ADMIN, Plan
from holdfast_node.placement.policies.planner import propose
from holdfast_node.placement.successors import Successors, current_id, successors_of, unknown_shard
from holdfast_node.requests import messages
from holdfast_node.rpc.placement import convert as placement_convert
from holdfast_node.rpc.placement.leader import LeaderCalls, Leading

PLANS_DEFAULT = 100
PLANS_MAX = 1000
ATTEMPTS_MAX = 10
"""How often a request is planned if other plans keep changing the map before its command is applied."""
_OF_THE_MAP = (Reason.BUSY, Reason.CONDITION_FAILED, Reason.INVALID)
"""The refusals that depend on the shards and their plans."""

Propose = Callable[[Leading, Command, bool], Awaitable[Answer]]
Request = pb.SplitShardRequest | pb.MergeShardsRequest | pb.MoveShardRequest


class PlanCalls:
    """The handlers that change plans. `propose_if_it_fits` proposes a command unless memory is lacking."""

    def __init__(self, leader: LeaderCalls, propose_if_it_fits: Propose) -> None:
        self._leader = leader
        self._propose_if_it_fits = propose_if_it_fits

    async def reshape(self, leading: Leading, request: Request) -> Any:
        """Serves a split, merge or move, and plans it again whenever another plan has overtaken it."""
        for _ in range(ATTEMPTS_MAX - 1):
            planned_at = leading.state.epoch, leading.state.next_plan
            try:
                return await self._reshape(leading, request)
            except HoldfastError as refused:
                was_overtaken = planned_at != (leading.state.epoch, leading.state.next_plan)
                if not was_overtaken or refused.reason not in _OF_THE_MAP:
                    raise
            if (later := await self._leader.confirmed(leading.call)) is None:
                raise self._leader.not_leading()
            leading = later
        return await self._reshape(leading, request)

    async def _reshape(self, leading: Leading, request: Request) -> Any:
        """Makes one attempt. A refusal names today's ids, so it first says what became of earlier ones."""
        explanations = _follow_ids(leading, request)
        try:
            if isinstance(request, pb.MergeShardsRequest):
                return await self._merge(leading, request)
            return await self._split_or_move(leading, request)
        except HoldfastError as refused:
            if not explanations or refused.reason not in _OF_THE_MAP:
                raise
            message = "; ".join([*explanations, refused.message])
            raise error(refused.reason, message, field=refused.field) from None

    async def _split_or_move(
        self, leading: Leading, request: pb.SplitShardRequest | pb.MoveShardRequest
    ) -> Any:
        group = current_id(leading.state, request.group, "group")
        assert not isinstance(group, Refusal), "its id was followed"
        planner = AdminPlanner(leading.state, leading.loads, leading.now_ms)
        followed = copy.deepcopy(request)
        followed.group = group
        shape = placement_convert.requested_shape(planner, followed)
        command = StartPlan(shape, BY_ADMIN, leading.now_ms, by_hand=True)
        plan = await self._start(leading, command, dry_run=request.dry_run)
        response = pb.MoveShardResponse if isinstance(request, pb.MoveShardRequest) else pb.SplitShardResponse
        return response(plan=placement_convert.plan_message(leading.state, plan))

    async def _merge(self, leading: Leading, request: pb.MergeShardsRequest) -> pb.MergeShardsResponse:
        state, loads, now_ms = leading.state, leading.loads, leading.now_ms
        command = merge_command(state, loads, now_ms, request.group, request.other)
        if isinstance(command, Refusal):
            raise placement_convert.refusal(command)
        if isinstance(command, Plan):
            doing = "is already merging" if command.is_open else "has already merged"
            warning = f"plan {command.id} {doing} these shards"
            return pb.MergeShardsResponse(plan=_message(leading, command), warnings=[warning])
        progress = _first_step(leading, command) if isinstance(command, QueueMerge) else ""
        plan = await self._start(leading, command, dry_run=request.dry_run)
        size_bytes = sum(map(leading.size_bytes, plan.source_groups))
        warnings = placement_convert.above_budget(
            state.namespaces[plan.namespace], "the new shard", size_bytes
        )
        warnings += split_warnings(state, loads, now_ms, plan)
        message = placement_convert.plan_message(state, plan, progress)
        return pb.MergeShardsResponse(plan=message, warnings=warnings)

    async def _start(self, leading: Leading, command: StartPlan | QueueMerge, *, dry_run: bool) -> Plan:
        plan = (await self._propose_if_it_fits(leading, command, dry_run)).plan
        assert plan is not None, "a plan that has started"
        if not dry_run:
            return plan
        return plan._replace(id=0, targets=tuple(target._replace(group=0) for target in plan.targets))

    async def cancel(self, leading: Leading, request: pb.CancelPlanRequest) -> pb.CancelPlanResponse:
        command = CancelPlan(request.id, "cancelled by an administrator", leading.now_ms)
        answer = await self._leader.propose(leading, command, dry_run=False)
        assert answer.plan is not None, "a plan that was named"
        return pb.CancelPlanResponse(plan=_message(leading, answer.plan))


def _follow_ids(leading: Leading, request: Request) -> list[str]:
    """Describes what became of each earlier id in a request. Raises INVALID if one cannot be followed."""
    groups = {"group": request.group}
    if isinstance(request, pb.MergeShardsRequest):
        groups["other"] = request.other
    explanations = []
    for field, group in groups.items():
        current = current_id(leading.state, group, field, follows_merges="other" in groups)
        if isinstance(current, Refusal):
            raise placement_convert.refusal(current)
        successors = successors_of(leading.state, group)
        if isinstance(successors, Successors) and successors.plans:
            explanations.append(successors.explanation())
    return explanations


def _first_step(leading: Leading, command: QueueMerge) -> str:
    """Returns what the merge will wait for first, once it is queued."""
    state = leading.state.after(command)
    planned = propose(state, leading.loads, leading.now_ms)
    obstacles = Obstacles(state, leading.loads, planned, leading.controller.progress)
    return obstacles.of_plan(state.queued_merges[leading.state.next_plan]).text


async def list_plans(leading: Leading, request: pb.ListPlansRequest) -> pb.ListPlansResponse:
    if request.limit > PLANS_MAX:
        raise messages.invalid("limit", f"may be {PLANS_MAX}, is {request.limit}")
    state = leading.state
    plans = sorted((state.plans | state.queued_merges).values(), key=lambda plan: -plan.id)
    if request.ended:
        plans += reversed(state.ended.values())
    listed = plans[: request.limit or PLANS_DEFAULT]
    return pb.ListPlansResponse(plans=[_message(leading, plan) for plan in listed])


async def get_plan(leading: Leading, request: pb.GetPlanRequest) -> pb.GetPlanResponse:
    plan = leading.state.plan(request.id)
    if plan is None:
        raise messages.invalid(
            "id", f"{request.id} is not the id of a plan; `holdfast plan list` shows all plans"
        )
    return pb.GetPlanResponse(plan=_message(leading, plan))


async def get_successors(leading: Leading, request: pb.GetSuccessorsRequest) -> pb.GetSuccessorsResponse:
    """Serves GetSuccessors. A shard that the caller may not see is refused like an unknown one."""
    state, grants = leading.state, leading.call.caller.grants("Placement/GetSuccessors")
    successors = successors_of(state, request.group)
    if isinstance(successors, Refusal):
        raise placement_convert.refusal(successors)
    # Without successors, the namespace may have been another one with the same name.
    if not (grants.may_monitor or (successors.shards and grants.sees(successors.namespace))):
        raise placement_convert.refusal(unknown_shard(state, request.group, "group"))
    return pb.GetSuccessorsResponse(
        shards=[shard_message(state.entry(shard)) for shard in successors.shards],
        explanation=successors.explanation(),
        plans=[_message(leading, plan) for plan in successors.plans] if grants.may_monitor else [],
    )


def _message(leading: Leading, plan: Plan) -> pb.Plan:
    return placement_convert.plan_message(leading.state, plan, leading.obstacles().of_plan(plan).text)
