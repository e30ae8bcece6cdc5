"""Calls the service Recovery of any endpoint that answers."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from holdfast.v1 import recovery_pb2 as pb
from holdfast.v1.recovery_pb2_grpc import RecoveryStub

from holdfast_cli.placement.connection import PlacementConnection

PLAN_S = 30.0
"""The node waits for the nodes that do not answer."""
APPLY_S = 3600.0


class _Connection(PlacementConnection):
    services = (RecoveryStub,)
    after_unknown = "Run this command again once the node is back, or `holdfast recover plan` on another one"

    @property
    def query_timeout_s(self) -> float:
        return max(self.timeout_s, PLAN_S)


async def plan(endpoints: str, timeout_s: float, credentials: dict[str, Any]) -> pb.RecoveryPlan:
    """Raises HoldfastError, CommandError."""
    async with _Connection(endpoints, timeout_s, **credentials) as connection:
        found: pb.RecoveryPlan = (await connection.query("GetRecoveryPlan", pb.GetRecoveryPlanRequest())).plan
        return found


async def apply(
    endpoints: str, timeout_s: float, credentials: dict[str, Any], plan_id: str, off: Iterable[int]
) -> pb.RecoveryPlan | None:
    """What was done. None: the plan had been applied before. Raises HoldfastError, CommandError."""
    request = pb.ApplyRecoveryRequest(id=plan_id.encode(errors="replace").decode(), off=off)
    async with _Connection(endpoints, timeout_s, **credentials) as connection:
        answer = await connection.change("ApplyRecovery", request, max(timeout_s, APPLY_S))
    return answer.plan if answer.HasField("plan") else None
