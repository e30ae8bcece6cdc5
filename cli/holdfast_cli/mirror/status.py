"""Implements `holdfast mirror status`.

The lag in seconds comes from the nodes, so it keeps growing even without a worker.
"""

from __future__ import annotations

from typing import Any, Final

from holdfast.errors import HoldfastError
from holdfast.v1.cluster_pb2 import Finding, GetStatusRequest
from holdfast.v1.placement_pb2 import ListNamespacesRequest, Namespace
from holdfast_worker.mirror.access import NOT_COPIED, is_copied
from holdfast_worker.mirror.clusters import Clusters, for_all
from holdfast_worker.mirror.deletion import detached_advice
from holdfast_worker.mirror.side import Role, lag_s

from holdfast_cli.commands import CommandError, Options
from holdfast_cli.mirror.managing import complete_until, connected

_STATES: Final = {
    Role.ROLE_PROMOTING: "promoting",
    Role.ROLE_PROMOTED: "promoted",
    Role.ROLE_LEASED: "primary",
    Role.ROLE_SUPERSEDED: "superseded",
}


async def collect(options: Options, names: tuple[str, ...], max_lag_s: float) -> list[dict[str, Any]]:
    """Returns a status row for each named namespace, or for all that take part in a mirror."""
    async with connected(options) as clusters:
        listed = await clusters.here(options.namespace).admin.list_namespaces(ListNamespacesRequest())
        known = {each.name: each for each in listed.namespaces if each.mirror.role}
        if not known or any(name not in known for name in names):
            missing = ", ".join(name for name in names if name not in known)
            what = f"{missing} is not a mirror in this cluster" if missing else "this cluster has no mirror"
            advice = "Ask the cluster that has the copy, or run `holdfast mirror create NAMESPACE`"
            raise CommandError(f"{what}. {advice}")
        return await for_all(_row(clusters, known[name], max_lag_s) for name in names or sorted(known))


async def _critical_finding(clusters: Clusters, name: str) -> str:
    """Returns a namespace's critical finding, if any, such as that the source has fenced itself.

    A status lists only a few findings of each kind, so a generic message may be returned instead.
    """
    status, critical = (
        await clusters.here(name).admin.get_status(GetStatusRequest()),
        Finding.SEVERITY_CRITICAL,
    )
    if not any((each.namespace.name, each.severity) == (name, critical) for each in status.namespaces):
        return ""
    texts = (each.text for each in status.findings if (each.namespace, each.severity) == (name, critical))
    return next(texts, "it has a critical problem: see `holdfast cluster health`")


async def _row(clusters: Clusters, namespace: Namespace, max_lag_s: float) -> dict[str, Any]:
    name, mirror = namespace.name, namespace.mirror
    stored = await clusters.job(name)
    entry = stored.entry if stored else None
    details = entry.status.progress.details if entry and entry.status and entry.phase == "running" else {}
    problem = details.get("problem") or (await clusters.tracker.problem_of(entry) if entry else "")
    state, lag, complete_ms = _STATES.get(mirror.role, ""), None, None
    if mirror.role in {Role.ROLE_FOLLOWING, Role.ROLE_PROMOTED}:
        try:
            status = await clusters.here(name).status()
            lag, complete_ms = lag_s(status), min(each.complete_ms for each in status.ranges)
        except HoldfastError as failure:
            problem = problem or f"its lag is not known: {failure}"
    if mirror.role == Role.ROLE_FOLLOWING:
        state = entry.phase if entry else "detached"
        if state == "running" and entry and entry.status:
            state = "following" if entry.status.progress.doing == "following" else "copying"
        if entry is None:
            problem = f"it has no job, and falls behind. {detached_advice(name)}"
        elif lag is not None and lag > max_lag_s:
            problem = problem or f"it is more than {max_lag_s:g} s behind"
    elif mirror.role == Role.ROLE_PROMOTING:
        problem = f"it refuses writes until `holdfast mirror promote {name}` has ended"
    elif mirror.role != Role.ROLE_PROMOTED:  # any job dates from before this cluster became the source
        problem = await _critical_finding(clusters, name) if mirror.role == Role.ROLE_LEASED else ""
    is_following = mirror.role == Role.ROLE_FOLLOWING
    lacks_access = is_following and entry is not None and not is_copied(entry)
    return {
        "namespace": name,
        "state": state,
        "source": stored.settings.source if stored and is_following else None,
        "peer": mirror.peer,
        "lag_s": lag if is_following else None,
        "lag_keys": details.get("lag_keys") if is_following else None,
        **complete_until(complete_ms),
        "problem": problem or None,
        "warning": f"it {NOT_COPIED}" if lacks_access and lag is not None else None,
        "healthy": not problem and (not is_following or (state == "following" and lag is not None)),
    }
