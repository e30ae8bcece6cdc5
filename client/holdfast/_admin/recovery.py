"""Gets the plan of a recovery, and checks what only the operator can know: whether its lost nodes serve.

The node that plans a recovery may be the one that is cut off. To it, the others look lost.
"""

from __future__ import annotations

import asyncio

from holdfast._admin import survey
from holdfast._admin.connection import Connection
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1.recovery_pb2 import GetRecoveryPlanRequest, RecoveryPlan
from holdfast.v1.types_pb2 import Replica


async def checked_plan(admin: Connection, timeout_s: float) -> RecoveryPlan:
    """Raises CONDITION_FAILED if a node that the plan gives up answers here, and has a majority in a group.

    A recovery that has begun is not refused: its groups are closed until it is finished.
    """
    plan = (await admin.get_recovery_plan(GetRecoveryPlanRequest(), timeout_s=timeout_s)).plan
    if not plan.id or plan.unfinished:
        return plan
    planner = admin.endpoints[0]
    serving = await asyncio.gather(*(_serves(admin, planner, node) for node in plan.lost))
    for node, is_serving in zip(plan.lost, serving, strict=True):
        if is_serving:
            raise error(
                Reason.CONDITION_FAILED,
                f"node {node.node} at {node.address} is not lost: it answers this client, and has a majority."
                f" The node at {planner} is cut off from it. A recovery would lose the majority's writes:"
                " repair the network instead",
            )
    return plan


async def _serves(admin: Connection, planner: str, node: Replica) -> bool:
    """Another node, or another cluster, may have taken its address."""
    if not node.address:
        return False
    request = pb.ListReplicasRequest(digests=pb.ListReplicasRequest.DIGESTS_OMITTED)
    try:
        answer = await admin.at(node.address).list_replicas(request)
    except HoldfastError:
        return False
    replicas = survey.replicas_in(answer, node.node)
    if answer.node != node.node or not any(replica.status.has_quorum for replica in replicas):
        return False
    maps = [await admin.at(address).get_map(pb.GetMapRequest()) for address in (planner, node.address)]
    return maps[0].cluster_id == maps[1].cluster_id
