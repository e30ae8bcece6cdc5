"""The settings of the namespace of jobs. They are fixed, because any namespace's administrator creates it."""

from __future__ import annotations

from typing import Final

from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast.errors import Reason, error
from holdfast.v1 import placement_pb2 as pb

from holdfast_node.feature_levels import JOBS_LEVEL
from holdfast_node.requests import messages

BUDGET_BYTES: Final = 64 << 20
_CHANGEABLE: Final = frozenset(("name", "budget_bytes", "replicas", "dry_run"))


def creation(asked: pb.CreateNamespaceRequest, level: int) -> pb.CreateNamespaceRequest:
    """The request that replaces the one that was sent. Raises HoldfastError."""
    if level < JOBS_LEVEL:  # an older node would let anybody write a job
        why = f"jobs need feature level {JOBS_LEVEL}, not {level}: see `holdfast cluster upgrade`"
        raise error(Reason.CONDITION_FAILED, why)
    settings = pb.Namespace(
        name=JOBS_NAMESPACE, budget_bytes=BUDGET_BYTES, eviction=pb.Namespace.EVICTION_NOEVICT, unit_parts=1
    )
    return pb.CreateNamespaceRequest(namespace=settings, dry_run=asked.dry_run)


def check_change(request: pb.SetNamespaceRequest) -> None:
    """Raises HoldfastError if it could evict a job, hold up a lease, or copy jobs elsewhere."""
    for field, _ in request.ListFields():
        if field.name not in _CHANGEABLE and not (field.name == "limits" and not request.limits.ListFields()):
            why = (
                f"cannot be set for {JOBS_NAMESPACE}, which stores the jobs: only its budget and replicas can"
            )
            raise messages.invalid(field.name, why)
