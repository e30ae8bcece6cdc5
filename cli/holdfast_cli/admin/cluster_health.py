"""`holdfast cluster health`: what is wrong, and what to do.

The command checks nodes and leaders itself, as a node does for Cluster.GetStatus. So it sees both sides of a
broken network, and nodes of earlier releases. It takes all other findings from a node.
"""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING

import click
from holdfast._shared.status.advice import CRITICAL, advice_for, rank_of, severity_of
from holdfast._shared.status.overview import word
from holdfast._shared.status.problems import FOUND_KINDS, Problem, find_problems
from holdfast.errors import HoldfastError

from holdfast_cli.calls import ask
from holdfast_cli.commands import EXIT_ERROR, Options, cluster_options, note
from holdfast_cli.lazy import admin_failures, asyncio, cluster_pb2, survey
from holdfast_cli.output import Fields, count_text, print_json, warn

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.cluster_pb2 import Finding

EXAMPLES = """
# Print one line for each problem, and what to do; exit code 1 if there is any
$ holdfast cluster health

# In a script
$ holdfast cluster health -o json | jq .healthy
"""


@cluster_options
@click.pass_context
def health(ctx: click.Context, options: Options) -> None:
    """Checks that all nodes are up and all shards have a leader.

    The leader of each shard, and of the placement group, must also have a quorum. Further problems are a full
    disk, a wrong clock, a replica that has stopped, lags or differs, and a second cluster of this name. Exit
    code 1: there is a problem.

    Like the console, it also warns about memory, limits, queues, jobs, rollouts, certificates and backups.
    These warnings do not change the exit code.
    """
    overview, (further, why_not) = ask(
        options, lambda admin: asyncio.gather(survey.overview(admin), _further(admin))
    )
    if why_not:
        note(f"only nodes and shards were checked: {why_not}")
    warn(options, *overview.warnings)
    problems = [_problem_fields(problem) for problem in sorted(find_problems(overview), key=rank_of)]
    problems += [finding for finding in further if finding["severity"] == CRITICAL]
    warnings = [finding for finding in further if finding["severity"] != CRITICAL]
    if options.is_json:
        print_json(
            {
                "healthy": not problems,
                "complaints": [problem["text"] for problem in problems],
                "unanswered": list(overview.unanswered),
                "insecure_nodes": [node.id for node in overview.nodes if node.insecure],
                "findings": problems + warnings,
            }
        )
    else:
        if not problems:
            nodes, shards = count_text(len(overview.nodes), "node"), count_text(len(overview.shards), "shard")
            click.echo(f"healthy: {nodes} up, {shards} with a leader and a quorum")
        _print(problems, are_problems=True)
        # Every command that lists the nodes warns of insecure ones.
        _print([finding for finding in warnings if finding["kind"] != "insecure"], are_problems=False)
    if problems:
        ctx.exit(EXIT_ERROR)


async def _further(admin: Connection) -> tuple[list[Fields], str]:
    """The findings that the command does not make itself, or why they are not known."""
    try:
        findings = (await admin.get_status(cluster_pb2.GetStatusRequest())).findings
    except admin_failures.UnsupportedError:
        return [], "the node that was asked runs an earlier release"
    except HoldfastError as problem:
        return [], str(problem)
    return [_finding_fields(finding) for finding in findings if finding.kind not in FOUND_KINDS], ""


def _problem_fields(problem: Problem) -> Fields:
    return _fields(problem, severity_of(problem), advice_for(problem), more=0)


def _finding_fields(finding: Finding) -> Fields:
    return _fields(finding, word(finding, "severity"), finding.advice, finding.more)


def _fields(found: Problem | Finding, severity: str, advice: str, more: int) -> Fields:
    about = {name: getattr(found, name) or None for name in ("node", "group", "namespace", "job")}
    return {
        "severity": severity,
        "kind": found.kind,
        "text": found.text,
        "advice": advice,
        **about,
        "more": more,
    }


def _print(findings: list[Fields], *, are_problems: bool) -> None:
    """Stdout has only the problems, a line each. The advice is that for the first of a kind."""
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
