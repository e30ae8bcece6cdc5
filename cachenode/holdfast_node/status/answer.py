"""Builds the GetStatus response from the part of the gathered status that the caller may see."""

from __future__ import annotations

import copy
import hashlib
import math
from collections import Counter
from collections.abc import Iterable
from typing import Final

from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.protocol.shard_messages import shard_message
from holdfast._shared.status import hot_keys
from holdfast._shared.status.advice import advice_for, severity_of
from holdfast._shared.status.problems import UNAVAILABLE, Problem, placement_serves
from holdfast._shared.status.rates import Sums, percentile_ms
from holdfast.keys import KeyRange
from holdfast.shardmap import Shard
from holdfast.v1 import cluster_pb2 as pb
from holdfast.v1.placement_pb2 import HotKey

from holdfast_node.access.permissions import Grants
from holdfast_node.jobs.listing import may_read_job, may_read_workers
from holdfast_node.monitoring.histogram import SECONDS
from holdfast_node.status.availability import availability_of
from holdfast_node.status.cluster_view import ClusterView
from holdfast_node.status.gathering import Gathered

_PER_SECOND = ("reads", "writes", "read_bytes", "write_bytes", "evictions", "expiries", "refusals")
OF_A_KIND_MAX: Final = 3
HOT_KEYS_MAX: Final = 10
TEXT_CHARS_MAX: Final = 2000
_OF_STATS: Final = frozenset(
    ("queue-full", "queue-stuck", "set-aside", "at-limit", "near-limit", "shard-full", "mirror-behind")
)
_REFUSING: Final = UNAVAILABLE | {"source-fenced"}
"""Problems that make calls fail. Every user of the namespace may see them."""


def status_message(
    gathered: Gathered, request: pb.GetStatusRequest, grants: Grants, node: int, incarnation: int
) -> pb.GetStatusResponse:
    """Builds a GetStatus response of `node`, except for `placement_age_ms`."""
    cluster_view, overview = gathered.view, gathered.view.overview
    problems = visible_problems(gathered.problems, grants)
    findings = findings_of(problems, grants, has_placement=placement_serves(gathered.problems))
    answer = pb.GetStatusResponse(
        cluster_id=overview.cluster_id, gathered_ms=gathered.wall_ms, refresh_ms=gathered.refresh_ms,
        node=node, findings=findings, placement_problem=gathered.placement_problem,
    )  # fmt: skip
    shards = _add_namespaces(answer, gathered, grants)
    if availability := availability_of(cluster_view, gathered.services, shards, node):
        answer.availability.CopyFrom(availability)
    gravest = {problem.namespace: problem for problem in reversed(problems)}
    for status in answer.namespaces:
        if status.namespace.name in gravest:
            status.severity = severity_number(gravest[status.namespace.name])
    if request.with_shards:
        view = incarnation, overview.epoch, [space.namespace.name for space in answer.namespaces]
        answer.map_version = hashlib.sha256(repr(view).encode()).hexdigest()[:16]
        _add_shards(answer, gathered, shards, grants)
        if answer.map_version != request.map_version:
            answer.map.epoch = overview.epoch
            answer.map.shards.extend(shard_message(shard._replace(leader=0)) for shard in shards)
    if grants.may_monitor:
        _add_nodes_and_plans(answer, gathered, request)
    elif gathered.placement_problem:  # it names nodes
        answer.placement_problem = "the placement leader has not answered"
    return answer


def _add_nodes_and_plans(
    answer: pb.GetStatusResponse, gathered: Gathered, request: pb.GetStatusRequest
) -> None:
    """Adds the fields that need the MONITOR permission."""
    cluster_view, overview = gathered.view, gathered.view.overview
    answer.nodes.extend(overview.nodes)
    answer.plans.extend(gathered.stored.plans if gathered.stored else ())
    if overview.placement is not None:
        answer.placement_status.CopyFrom(cluster_view.shards[overview.placement.group])
        answer.placement.CopyFrom(shard_message(overview.placement))
        answer.placement.leader = answer.placement_status.leader
    if request.group and (group := overview.group(request.group)):
        for node, replica in overview.replicas_of(group):
            answer.replicas[node].CopyFrom(replica)


def _add_namespaces(answer: pb.GetStatusResponse, gathered: Gathered, grants: Grants) -> list[Shard]:
    """Adds the namespaces that the caller may see to the response, and returns their shards."""
    view, total = gathered.view, Sums()
    visible: list[Shard] = []
    spaces = gathered.stored.namespaces if gathered.stored and not gathered.placement_problem else []
    counted_spaces = (space for space in spaces if not space.uncounted_shards)
    queues = {consumer.id: consumer.figures for space in counted_spaces for consumer in space.consumers}
    for space in gathered.namespaces:
        name = space.name
        if not grants.sees(name) or not (shards := gathered.map.overlapping(name, KeyRange(b"", b""))):
            continue
        visible += shards
        shard_statuses = [view.shards[shard.group] for shard in shards]
        states = Counter(shard_status.state for shard_status in shard_statuses)
        status = answer.namespaces.add(namespace=space, state=max(states))
        if not any(grants.to_keys(name)):  # a device, for example, learns nothing of a followed table
            status.namespace.ClearField("device_rules")
        status.unavailable_shards = states[pb.ShardStatus.STATE_UNAVAILABLE]
        status.degraded_shards = states[pb.ShardStatus.STATE_DEGRADED]
        if not grants.may_count(name):
            continue
        _add_content(status, shard_statuses, view)
        for consumer in status.namespace.consumers:
            if consumer.id in queues:
                consumer.figures.CopyFrom(queues[consumer.id])
        rates = view.rates.get(name, Sums())
        if name != JOBS_NAMESPACE:
            total.update(rates)
        nodes = {replica.node for replicas in {shard.replicas for shard in shards} for replica in replicas}
        status.rates.CopyFrom(rates_message(rates, is_partial=not nodes <= view.reports.keys()))
        status.hot_keys.extend(_visible_hot_keys(view.hot_keys.get(name, []), grants))
    if counted := [status.rates for status in answer.namespaces if status.HasField("rates")]:
        answer.rates.CopyFrom(rates_message(total, is_partial=any(each.is_partial for each in counted)))
    return visible


def _visible_hot_keys(keys: list[HotKey], grants: Grants) -> list[HotKey]:
    """Returns the busiest keys, after adding up those that the caller may not read."""
    visible = [copy.copy(hot) for hot in keys]
    for hot in visible:
        if not hot.key.startswith(grants.to_keys(hot.namespace).read):
            hot.ClearField("key")
    return hot_keys.summed(visible)[:HOT_KEYS_MAX]


def _add_content(status: pb.NamespaceStatus, shards: list[pb.ShardStatus], view: ClusterView) -> None:
    """Fills in a namespace's size, and its lag if it is a mirror."""
    own = status.namespace
    own.keys, own.bytes = sum(shard.keys for shard in shards), sum(shard.bytes for shard in shards)
    own.uncounted_shards = sum(not shard.HasField("keys") for shard in shards)
    age_s = view.mirror_ages_s.get(own.name, math.inf)
    if math.isfinite(age_s) and all(shard.leader in view.reports for shard in shards):
        status.mirror_age_s = round(age_s, 3)


def _add_shards(
    answer: pb.GetStatusResponse, gathered: Gathered, shards: list[Shard], grants: Grants
) -> None:
    answer.shards.extend(gathered.view.shards[shard.group] for shard in shards)
    for shard, status in () if grants.may_monitor else zip(shards, answer.shards, strict=True):
        if not grants.may_count(shard.namespace):
            for field in ("keys", "bytes", "lag", "changes_per_s"):
                status.ClearField(field)


def rates_message(rates: Sums, *, is_partial: bool) -> pb.Rates:
    gets = rates["hits"] + rates["misses"]
    return pb.Rates(
        **{f"{name}_per_s": round(rates[name], 2) for name in _PER_SECOND},
        hit_ratio=round(rates["hits"] / gets, 4) if gets else None,
        read_latency=_latency(rates, "reads"),
        write_latency=_latency(rates, "writes"),
        is_partial=is_partial,
    )


def _latency(rates: Sums, name: str) -> pb.Latency | None:
    p50, p90, p99 = (percentile_ms(rates, name, SECONDS, percent) or 0.0 for percent in (50, 90, 99))
    return pb.Latency(p50_ms=p50, p90_ms=p90, p99_ms=p99) if rates[name] else None


def visible_problems(problems: list[Problem], grants: Grants) -> list[Problem]:
    """Returns the problems that the caller may see, in the same order."""
    return problems if grants.may_monitor else [each for each in problems if concerns(each, grants)]


def severity_number(problem: Problem) -> pb.Finding.Severity.ValueType:
    return pb.Finding.Severity.Value(f"SEVERITY_{severity_of(problem).upper()}")


def findings_of(visible: Iterable[Problem], grants: Grants, *, has_placement: bool) -> list[pb.Finding]:
    """Lists the first few problems of each kind, and counts the rest. The input must be grouped by kind."""
    findings: list[pb.Finding] = []
    counts = Counter[str]()
    for problem in visible:
        counts[problem.kind] += 1
        if counts[problem.kind] <= OF_A_KIND_MAX:
            findings.append(_message(problem, grants, has_placement))
        else:
            findings[-1].more += 1
    return findings


def concerns(problem: Problem, grants: Grants) -> bool:
    """Returns whether a caller without the monitor role may see the problem."""
    if problem.job:
        return may_read_job(grants, problem.namespace, problem.job)
    if problem.kind == "worker-lost":
        return may_read_workers(grants)
    if problem.kind in _OF_STATS:
        return grants.may_count(problem.namespace)
    return problem.kind in _REFUSING and bool(problem.namespace) and grants.sees(problem.namespace)


def _message(problem: Problem, grants: Grants, has_placement: bool) -> pb.Finding:
    text, advice = problem.text, advice_for(problem, has_placement=has_placement)
    if problem.detail and may_read_job(grants, problem.namespace, problem.job):
        text += f": {problem.detail}"
    if problem.kind in _REFUSING and not grants.may_monitor:  # the usual commands would be denied
        advice = "Calls to its keys may fail. Tell an administrator of the cluster."
    return pb.Finding(
        severity=severity_number(problem),
        kind=problem.kind,
        text=text[:TEXT_CHARS_MAX],
        advice=advice,
        node=problem.node,
        group=problem.group,
        namespace=problem.namespace,
        job=problem.job,
    )
