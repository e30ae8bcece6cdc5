"""The handlers of holdfast.v1.Recovery, which delegate to coordinator.py and survivor.py."""

from __future__ import annotations

import asyncio
from typing import Any

from holdfast._shared.floor import LEVEL_MIN
from holdfast._shared.protocol.shard_messages import replica_message, shard_message
from holdfast.errors import Reason, error
from holdfast.shardmap import Replica
from holdfast.v1 import recovery_pb2 as pb
from holdfast_raft.platform.disk_errors import explain

from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.node import NodeCore
from holdfast_node.recovery.coordinator import Coordinator, Surveyed
from holdfast_node.recovery.new_cluster import active_level, newest_permissions
from holdfast_node.recovery.survivor import Survivor
from holdfast_node.requests.call import Call
from holdfast_node.requests.methods import Handler, Method, methods_of
from holdfast_node.rpc import convert
from holdfast_node.v1 import recovery_pb2 as private


class RecoveryService:
    def __init__(
        self, core: NodeCore, survivor: Survivor, directory: DataDirectory, forwarder: Forwarder
    ) -> None:
        self._survivor = survivor
        self._forwarder = forwarder
        self._coordinator = Coordinator(core, survivor, directory, self._send, forwarder.is_alive)
        self._applying: set[asyncio.Task[Any]] = set()

    def methods(self) -> list[Method]:
        """Returns the gRPC methods of the Recovery service."""
        own: dict[str, Handler] = {
            "GetRecoveryPlan": self._plan,
            "ApplyRecovery": self._apply,
            "StepRecovery": self._step,
        }
        return methods_of(pb, "Recovery", own)

    async def close(self) -> None:
        """Cancels any recovery that this node is coordinating, and waits for it to stop."""
        for task in self._applying:
            task.cancel()
        await asyncio.gather(*self._applying, return_exceptions=True)

    async def _plan(self, _request: pb.GetRecoveryPlanRequest, _call: Call) -> pb.GetRecoveryPlanResponse:
        return pb.GetRecoveryPlanResponse(plan=_plan_message(await self._coordinator.plan()))

    async def _apply(self, request: pb.ApplyRecoveryRequest, _: Call) -> pb.ApplyRecoveryResponse:
        self._applying.add(task := asyncio.create_task(self._coordinator.apply(request.id, request.off)))
        task.add_done_callback(self._applying.discard)
        done = await asyncio.shield(task)  # the caller may go away; the cluster must not stay closed
        response = pb.ApplyRecoveryResponse(plan=done and _plan_message(done))
        if done is not None:
            response.plan.unfinished = False
        return response

    async def _step(self, request: pb.StepRecoveryRequest, _: Call) -> pb.StepRecoveryResponse:
        try:
            survey = await self._survivor.run_step(convert.parsed(private.RecoveryStep, request.step))
        except OSError as exc:
            raise error(Reason.DISK_FULL, explain(exc)) from None
        return pb.StepRecoveryResponse(survey=survey.SerializeToString())

    async def _send(
        self, address: str, step: private.RecoveryStep, timeout_s: float
    ) -> private.RecoverySurvey:
        request = pb.StepRecoveryRequest(step=step.SerializeToString())
        answer = await self._forwarder.ask(address, request, timeout_s)
        return private.RecoverySurvey.FromString(answer.survey)


def _plan_message(surveyed: Surveyed) -> pb.RecoveryPlan:
    outcome, requested_ms, addresses = surveyed
    survivors = {node: Replica(node, survey.node.address) for node, survey in sorted(outcome.surveys.items())}
    permissions = newest_permissions(outcome)
    plan = pb.RecoveryPlan(
        id=outcome.plan_id(),
        lost=[replica_message(Replica(node, addresses.get(node, ""))) for node in sorted(outcome.lost)],
        survivors=map(replica_message, survivors.values()),
    )
    if not plan.id:
        return plan
    plan.shards_kept, plan.placement_lost = len(outcome.kept), outcome.is_placement_lost
    if permissions is not None:
        plan.access_version, plan.access_enabled = permissions.version, permissions.enabled
    plan.finalizes_upgrade = active_level(outcome) < LEVEL_MIN
    plan.unfinished = bool(outcome.unfinished)
    for entry, source, has_majority in outcome.rebuilt:
        shard = entry._replace(group=0, epoch=0, replicas=(), leader=0)
        added = plan.ranges.add(has_majority=has_majority)
        if source is not None:
            shard = shard._replace(group=source.entry.group, replicas=(survivors[source.node],))
            if source.status.HasField("age_ms"):
                added.complete_until_ms = max(0, requested_ms - source.status.age_ms)
        added.source.CopyFrom(shard_message(shard))
    return plan
