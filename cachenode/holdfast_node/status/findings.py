"""Turns problems into the findings that one caller may see."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final

from holdfast._shared.status.advice import advice_for, severity_of
from holdfast._shared.status.problems import UNAVAILABLE, Problem
from holdfast.v1 import cluster_pb2 as pb

from holdfast_node.access.rights import Grants
from holdfast_node.jobs.listing import may_read_job, may_read_workers

OF_A_KIND_MAX: Final = 3
TEXT_CHARS_MAX: Final = 2000
_OF_FIGURES: Final = frozenset(
    ("queue-full", "queue-stuck", "set-aside", "at-limit", "near-limit", "shard-full", "mirror-behind")
)
_REFUSING: Final = UNAVAILABLE | {"source-fenced"}
"""Problems that make calls fail. Every user of the namespace may see them."""


def may_count(grants: Grants, namespace: str) -> bool:
    """Whether the caller may see the sizes and rates of a namespace."""
    return grants.may_monitor or b"" in grants.to_keys(namespace).read


def visible_problems(problems: list[Problem], grants: Grants) -> list[Problem]:
    """The problems that the caller may see, in the same order."""
    return problems if grants.may_monitor else [each for each in problems if _concerns(each, grants)]


def severity_number(problem: Problem) -> pb.Finding.Severity.ValueType:
    return pb.Finding.Severity.Value(f"SEVERITY_{severity_of(problem).upper()}")


def findings_of(visible: Iterable[Problem], grants: Grants) -> list[pb.Finding]:
    """Lists the first few problems of each kind, and counts the rest. The input must be grouped by kind."""
    found: list[pb.Finding] = []
    counts = Counter[str]()
    for problem in visible:
        counts[problem.kind] += 1
        if counts[problem.kind] <= OF_A_KIND_MAX:
            found.append(_message(problem, grants))
        else:
            found[-1].more += 1
    return found


def _concerns(problem: Problem, grants: Grants) -> bool:
    """Whether a caller without the role monitor may see the problem."""
    if problem.job:
        return may_read_job(grants, problem.namespace, problem.job)
    if problem.kind == "worker-lost":
        return may_read_workers(grants)
    if problem.kind in _OF_FIGURES:
        return may_count(grants, problem.namespace)
    return problem.kind in _REFUSING and bool(problem.namespace) and grants.sees(problem.namespace)


def _message(problem: Problem, grants: Grants) -> pb.Finding:
    text, advice = problem.text, advice_for(problem)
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
