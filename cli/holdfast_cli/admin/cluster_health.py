"""`holdfast cluster health`: reports problems and what to do about them.

The command checks nodes and leaders itself, as a node does for Cluster.GetStatus. It therefore sees both
sides of a network partition. All other findings come from a node, and so does the text on what clients can
still do.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click
from holdfast._shared.status.advice import CRITICAL, WARNING, advice_for, rank_of, severity_of
from holdfast._shared.status.overview import Overview, word
from holdfast._shared.status.problems import (
    FOUND_KINDS,
    UNAVAILABLE,
    Problem,
    find_problems,
    placement_serves,
)
from holdfast.errors import HoldfastError

from holdfast_cli.calls import call_admin
from holdfast_cli.commands import EXIT_ERROR, Options, cluster_options, note
from holdfast_cli.lazy import asyncio, cluster_pb2, survey
from holdfast_cli.output import Fields, count_text, json_fields, print_json, warn

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.cluster_pb2 import Availability, Finding, GetStatusResponse

EXAMPLES = """
# Print each problem and what to do about it; exit code 1 if there is any
$ holdfast cluster health

# Check the health from a script
$ holdfast cluster health -o json | jq .healthy
"""
REDUNDANT_REPLICAS = 3
REFRESH_S_MAX = 5.0


@cluster_options
@click.pass_context
def health(ctx: click.Context, options: Options) -> None:
    """Checks that all nodes are up and all shards have a leader.

    In an outage, the first line says what clients can still do.

    \b
    The exit code is 1 if a node is down, or if:
      - a shard or the placement group has no leader with a quorum
      - a disk is full, hangs or is lost
      - an unfinished restore or stale permissions keep clients out
      - a clock is wrong
      - a replica has stopped, lags or differs from the others
      - a second cluster has the same name
      - a shard has lost so many replicas that it would not survive
        the loss of a node

    Like the console, the command also warns about memory, limits, queues, jobs, rollouts, certificates and
    backups, and about replicas that are still missing after the cluster has grown. Warnings do not change the
    exit code.
    """  # noqa: D301 click keeps the line breaks after \b
    overview, status = call_admin(options, _examine)
    further = list(further_findings(_findings_in(status), overview))
    availability = _availability_in(status)
    own = sorted(find_problems(overview), key=rank_of)
    has_placement = placement_serves(own)
    problems = [_problem_fields(problem, has_placement=has_placement) for problem in own]
    calls_fail = availability is not None and availability.calls_fail
    problems += [finding for finding in further if _is_problem(finding, calls_fail=calls_fail)]
    warnings = [finding for finding in further if not _is_problem(finding, calls_fail=calls_fail)]
    if availability and (problems or calls_fail) and not options.is_json:
        click.echo(" ".join([availability.summary, *availability.details]))
    warn(options, *overview.warnings)
    if options.is_json:
        print_json(
            {
                "healthy": not problems,
                "availability": json_fields(availability) if availability else None,
                "complaints": [problem["text"] for problem in problems],
                "unanswered": list(overview.unanswered),
                "insecure_nodes": [node.id for node in overview.nodes if node.insecure],
                "findings": problems + warnings,
            }
        )
    else:
        if not problems:
            verdict = "otherwise healthy" if calls_fail else "healthy"
            click.echo(f"{verdict}: {_summary(overview, warnings)}")
        _print(problems, are_problems=True)
        # Every command that lists the nodes warns of insecure ones.
        _print([finding for finding in warnings if finding["kind"] != "insecure"], are_problems=False)
    if problems:
        ctx.exit(EXIT_ERROR)


def _is_problem(finding: Fields, *, calls_fail: bool) -> bool:
    """Returns whether a node's finding makes the command fail. A restore is reported as `access`."""
    return bool(finding["severity"] == CRITICAL or (calls_fail and finding["kind"] == "access"))


async def _examine(admin: Connection) -> tuple[Overview, GetStatusResponse | HoldfastError]:
    """Returns the command's own view of the cluster, and a node's.

    A node shares its status among callers for a while, so it is asked again if it lacks an outage.
    """
    overview, status = await asyncio.gather(survey.overview(admin), _node_status(admin))
    if not isinstance(status, HoldfastError):
        outages = {problem.kind for problem in find_problems(overview)} & {"node-down", *UNAVAILABLE}
        if outages - {finding.kind for finding in status.findings}:
            await asyncio.sleep(min(status.refresh_ms / 1000, REFRESH_S_MAX))
            status = await _node_status(admin)
    return overview, status


def _summary(overview: Overview, warnings: list[Fields]) -> str:
    """Returns the summary line for a cluster that has no problems."""
    nodes = count_text(sum(not node.expected for node in overview.nodes), "node")
    parts = [f"{nodes} up, {count_text(len(overview.shards), 'shard')} with a leader and a quorum"]
    if fragile := sum(len(shard.replicas) < REDUNDANT_REPLICAS for shard in overview.shards):
        parts.append(f"{fragile} with too few replicas to survive the loss of a node")
    if count := sum(1 + each["more"] for each in warnings if each["severity"] == WARNING):
        parts.append(count_text(count, "warning"))
    if any(each["kind"] == "unchecked" for each in warnings):
        parts.append("not fully checked")
    return "; ".join(parts)


async def _node_status(admin: Connection) -> GetStatusResponse | HoldfastError:
    try:
        return await admin.get_status(cluster_pb2.GetStatusRequest())
    except HoldfastError as error:
        return error


async def node_findings(admin: Connection) -> list[Fields]:
    """Fetches the health findings from a node."""
    return _findings_in(await _node_status(admin))


def _findings_in(status: GetStatusResponse | HoldfastError) -> list[Fields]:
    """Returns a node's findings. A failure to fetch them is a problem, because it might hide one."""
    if isinstance(status, HoldfastError):
        problem = Problem("unchecked", f"only nodes and shards were checked: {status}")
        return [_fields(problem, CRITICAL, "", more=0)]
    return list(map(_finding_fields, status.findings))


def _availability_in(status: GetStatusResponse | HoldfastError) -> Availability | None:
    if isinstance(status, HoldfastError) or not status.HasField("availability"):
        return None
    return status.availability


def further_findings(findings: list[Fields], overview: Overview) -> Iterator[Fields]:
    """Yields the node's findings that the command's own checks do not cover."""
    for finding in findings:
        if finding["kind"] not in FOUND_KINDS:
            yield finding
        elif finding["kind"] == "node-silent" and finding["node"] not in overview.unanswered:
            text = f"the disk and the certificate of a node are not checked: {finding['text']}"
            yield _problem_fields(Problem("unchecked", text, finding["node"]))


def _problem_fields(problem: Problem, *, has_placement: bool = True) -> Fields:
    return _fields(problem, severity_of(problem), advice_for(problem, has_placement=has_placement), more=0)


def _finding_fields(finding: Finding) -> Fields:
    return _fields(finding, word(finding, "severity"), finding.advice, finding.more)


def _fields(finding: Problem | Finding, severity: str, advice: str, more: int) -> Fields:
    about = {name: getattr(finding, name) or None for name in ("node", "group", "namespace", "job")}
    return {
        "severity": severity,
        "kind": finding.kind,
        "text": finding.text,
        "advice": advice,
        **about,
        "more": more,
    }


def _print(findings: list[Fields], *, are_problems: bool) -> None:
    """Prints the findings, with the advice of the first finding of each kind.

    Problems go to stdout, one per line, and everything else goes to stderr.
    """
    for _, same in itertools.groupby(findings, key=lambda finding: finding["kind"]):
        listed = list(same)
        for finding in listed:
            text = finding["text"] + (f" (and {finding['more']} more like it)" if finding["more"] else "")
            if are_problems:
                click.echo(text)
            else:
                note(f"{finding['severity']}: {text}")
        if listed[0]["advice"]:
            note(f"  {listed[0]['advice']}")
