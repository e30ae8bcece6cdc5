"""The permissions that each gRPC method needs, and the audit records of administrative calls.

Invariant: a method that is not listed here needs an administrator of the cluster.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any, Final

from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast.errors import HoldfastError
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.types import Outcome

from holdfast_node.access.audited_requests import audited_fields
from holdfast_node.access.permissions import Grants
from holdfast_node.access.table import ALL
from holdfast_node.requests.caller import Caller

_ON_KEYS: Final = (
    "Stream",
    "Get",
    "Put",
    "Delete",
    "CompareAndSet",
    "Increment",
    "Touch",
    "Scan",
    "Txn",
    "GetMany",
    "PutMany",
    "Load",
    "Fill",
)
_ON_DEVICES: Final = ("Update", "Get", "List", "Sync", "Watch", "Delete", "GetSchema", "SetSchema")
_ON_FLEETS: Final = ("Find", "Count", "WatchFleet", "History")
DATA: Final = frozenset(
    (
        "Watch/Watch",
        "Watch/WatchPrefix",
        "Changes/Take",
        "Changes/Confirm",
        "Changes/Wait",
        "Tables/Wait",
        *(f"Cache/{name}" for name in _ON_KEYS),
        *(f"Devices/{name}" for name in (*_ON_DEVICES, *_ON_FLEETS)),
    )
)
"""The data methods, whose handlers check the permissions of each operation."""
# The handlers of these methods return only what the caller may see.
_FOR_ANY_USER: Final = frozenset((
    "Access/WhoAmI", "Cache/History", "Placement/GetMap", "Placement/WatchMap", "Placement/ListNamespaces",
    "Cluster/GetStatus", "Cluster/ListJobs", "Cluster/ListEvents", "Cluster/ListSamples", "Cache/GetTime",
    "Placement/GetSuccessors",
))  # fmt: skip
_FOR_MONITORS: Final = frozenset((
    "Placement/ListNodes", "Placement/ListReplicas", "Placement/ListPlans", "Placement/GetPlan",
    "Placement/GetPlanning", "Placement/ExplainPlanning", "Placement/GetUpgrade", "Placement/ListHotKeys",
    "Recovery/GetRecoveryPlan", "Tracing/ListSlowOperations",
))  # fmt: skip
_FOR_BACKUPS: Final = frozenset(("Backup/GetCatalog", "Backup/ReadShard", "Backup/RecordBackup"))
_FOR_NAMESPACE_ADMINS: Final = frozenset(("Placement/SetNamespace", "Placement/DeleteNamespace"))
_OF_MIRROR_JOBS: Final = frozenset(
    f"Mirrors/{name}" for name in ("Apply", "Renew", "Status", "ReadAccess", "ReadGroups")
)
_FOR_NAMESPACE_READERS: Final = frozenset(("Placement/GetNamespaceFigures", "Placement/GetReadSample"))
_NOT_RECORDED: Final = _FOR_ANY_USER | _OF_MIRROR_JOBS | _FOR_MONITORS | _FOR_NAMESPACE_READERS | {
    "Access/GetAccess", "Access/ListUsers", "Access/ListRoles", "Access/ListTokens", "Access/ListRevocations",
    "Backup/WriteRecords", "Rollouts/Get", "Rollouts/List", "Rollouts/Survey", "Rollouts/Step",
    "Groups/List", "Groups/Get",
}  # fmt: skip


def authorize(caller: Caller, method: str, request: Any) -> None:
    """Raises HoldfastError unless the caller may call the method, which must not be one of `DATA`."""
    if lacking := _lacking(caller.grants(method), method, request):
        raise caller.denied(f"call {method}, which needs {lacking}", {"act": method})


def _lacking(grants: Grants, method: str, request: Any) -> str:
    is_filtered = method in _FOR_ANY_USER or (method == "Rollouts/List" and request.all_namespaces)
    if grants.is_admin or is_filtered:
        return ""
    if method in _FOR_MONITORS:
        named = request.namespace if method == "Tracing/ListSlowOperations" else ""
        may_read = named and b"" in grants.to_keys(named).read
        other_way = ", or permission to read all keys of the namespace" if named else ""
        return "" if grants.may_monitor or may_read else f"the role monitor{other_way}"
    if method in _FOR_NAMESPACE_READERS:
        # A guessed key can be checked against a sample, so monitors get only the statistics.
        is_open = grants.may_monitor and method == "Placement/GetNamespaceFigures"
        may_read = b"" in grants.to_keys(request.name).read
        return "" if is_open or may_read else "permission to read all keys of the namespace"
    if method == "Placement/CreateNamespace" and request.namespace.name == JOBS_NAMESPACE:
        return "" if grants.to_keys(JOBS_NAMESPACE).write else "the admin permission on a namespace"
    if method in _FOR_BACKUPS:
        return "" if grants.may_monitor and b"" in grants.to_keys(ALL).read else "the role backup"
    return "" if _administers(grants, method, request) else "the role admin"


def _administers(grants: Grants, method: str, request: Any) -> bool:
    """Returns whether the method concerns one namespace, which the caller administers."""
    if method.startswith(("Groups/", "Mirrors/", "Rollouts/", "Tables/")):
        return grants.administers(request.namespace or DEFAULT_NAMESPACE)
    if method == "Access/ListRevocations":
        return bool(request.namespace) and grants.administers(request.namespace)
    return method in _FOR_NAMESPACE_ADMINS and grants.administers(request.name)


@contextlib.contextmanager
def recorded(caller: Caller, method: str, request: Any) -> Iterator[None]:
    """Writes an administrative call and its result to the audit log of the node that was called."""
    if method in _NOT_RECORDED or caller.is_node or getattr(request, "dry_run", False):
        yield
        return
    record, result = caller.recorder("admin"), "UNKNOWN"
    fields = audited_fields(method, request)
    try:
        yield
        result = "OK"
    except HoldfastError as error:
        result = error.reason.name if error.outcome is Outcome.REFUSED else result
        raise
    finally:
        record({"act": method, "request": fields, "result": result})
