"""Gets a recovery plan, and checks that the nodes it declares lost do not answer this client.

The node that plans a recovery may be the one that is cut off. To it, the others look lost.
"""

from __future__ import annotations

import asyncio

from holdfast._admin.connection import Connection
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1.recovery_pb2 import GetRecoveryPlanRequest, RecoveryPlan
from holdfast.v1.types_pb2 import Replica


async def checked_plan(admin: Connection, timeout_s: float) -> RecoveryPlan:
    """Returns the recovery plan, or raises CONDITION_FAILED if a supposedly lost node answers.

    Even without a majority, such a node may have acknowledged writes that the survivors lack. A recovery that
    has already begun is not refused, because its groups are closed until it finishes.
    """
    plan = (await admin.get_recovery_plan(GetRecoveryPlanRequest(), timeout_s=timeout_s)).plan
    if not plan.id or plan.unfinished:
        return plan
    planner = admin.endpoints[0]
    answering = await asyncio.gather(*(_is_answering(admin, node) for node in plan.lost))
    for node, answers in zip(plan.lost, answering, strict=True):
        if answers:
            raise error(
                Reason.CONDITION_FAILED,
                f"node {node.node} at {node.address} is not lost: it answers this client, but the node at"
                f" {planner} cannot reach it. A recovery could lose its writes: repair the network instead."
                " To give it up all the same, stop it first",
            )
    return plan


async def _is_answering(admin: Connection, node: Replica) -> bool:
    """Returns whether this node, rather than another node or cluster, answers at its address.

    The incarnation is ignored, because it differs if the other side of a partition has already been
    recovered.
    """
    if not node.address:
        return False
    try:
        identity = await admin.identify(node.address, admin.silence_s)
    except HoldfastError as exc:  # a node that denies access is running, though unidentified
        return exc.reason in (Reason.UNAUTHENTICATED, Reason.PERMISSION_DENIED)
    if identity is None or identity.node not in (0, node.node):
        return False
    own = admin.pin.cluster
    return own is None or identity.origin.cluster_id == own.origin.cluster_id
