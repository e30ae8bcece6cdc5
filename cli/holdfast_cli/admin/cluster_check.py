"""`holdfast cluster check`: checks nodes, shards and plans, and compares all replicas.

The comparison is in admin/comparison.py, and the other checks are in holdfast/_shared/status.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import TYPE_CHECKING

import click
from holdfast._shared.status.advice import CRITICAL
from holdfast._shared.status.overview import PLANS_MAX, Overview
from holdfast._shared.status.problems import (
    Problem,
    group_name,
    node_problems,
    plan_problems,
    shard_problems,
    skew_problems,
    spread_problems,
)
from holdfast.errors import HoldfastError

from holdfast_cli.admin import comparison as replicas
from holdfast_cli.admin.cluster_health import further_findings, node_findings
from holdfast_cli.calls import call_admin
from holdfast_cli.commands import EXIT_ERROR, Options, cluster_options, note
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.output import Columns, Fields, namespace_text, print_notes, print_rows, warn
from holdfast_cli.parameters import SECONDS

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast._shared.status.digests import Comparison
    from holdfast.shardmap import Shard

EXAMPLES = """
# Print one line for each shard, then one for each problem; exit code 1 if there is any
$ holdfast cluster check

# After a restart, wait up to 30 s for a node that does not answer yet
$ holdfast cluster check --wait 30s

# List the problems in a script
$ holdfast cluster check -o json | jq -r '.[].complaints[]'
"""

_COLUMNS: Columns[Fields] = {
    "SHARD": "shard", "NAMESPACE": "namespace", "REPLICAS": "replicas", "INDEX": "applied_index",
    "NODES": ("digests", list), "RESULT": lambda row: "problem" if row["complaints"] else "ok",
}  # fmt: skip


def comparison_problems(shard: Shard, comparison: Comparison) -> Iterable[str]:
    """Yields a message if the shard's replicas differ or could not be compared."""
    if comparison.state == "different":
        digests = ", ".join(f"node {node} {digest}" for node, digest in sorted(comparison.digests.items()))
        yield (
            f"the replicas of {group_name(shard)} differ at index {comparison.applied_index}: {digests}."
            ' Keep the data directories, and follow "A replica differs" in the maintenance guide'
        )
    elif comparison.state == "unknown":
        nodes = ",".join(map(str, sorted(comparison.digests))) or "none"
        yield (
            f"the replicas of {group_name(shard)} could not be compared: only these nodes gave a digest at"
            f" the same index: {nodes}. Start the others if they are down, or wait longer with --wait"
        )


def _texts(problems: Iterable[Problem]) -> list[str]:
    return [problem.text for problem in problems]


async def _planner_problems(admin: Connection, overview: Overview) -> list[str]:
    """Returns messages about overdue plans and imbalance that the planner should have removed.

    The checks are skipped if the placement group does not respond.
    """
    try:
        running = (await admin.list_plans(pb.ListPlansRequest(limit=PLANS_MAX))).plans
        settings = (await admin.get_planning(pb.GetPlanningRequest())).planning
    except HoldfastError as error:
        note(f"plans and balance were not checked: {error}")
        return []
    problems = _texts(plan_problems(running, time.time() * 1000))
    if settings.POLICY_BALANCE in settings.paused:
        note("balance was not checked: balancing is paused (`holdfast plan resume balance`)")
        return problems
    if any(overview.current(shard) is None for shard in overview.shards):
        note("balance was not checked: the size of some shards is not known")
        return problems
    skew_percent = settings.skew_percent or 10
    return problems + _texts(skew_problems(overview.shards, overview.nodes, overview.replicas, skew_percent))


async def _check(admin: Connection, wait_s: float) -> tuple[Overview, list[Fields], list[str]]:
    """Runs all checks and returns the overview, a row per group, and cluster-wide problems."""
    overview, comparisons = await replicas.compare_all(admin, wait_s)
    rows = [
        {
            "shard": shard.group,
            "namespace": namespace_text(shard.namespace),
            "replicas": comparison.state,
            "applied_index": comparison.applied_index,
            "digests": {str(node): digest for node, digest in sorted(comparison.digests.items())},
            "complaints": [
                *_texts(shard_problems(overview, shard)),
                *comparison_problems(shard, comparison),
                *_texts(spread_problems(shard, overview.nodes)),
            ],
        }
        for shard, comparison in zip(overview.groups, comparisons, strict=True)
    ]
    further = further_findings(await node_findings(admin), overview)
    critical = [finding["text"] for finding in further if finding["severity"] == CRITICAL]
    return (
        overview,
        rows,
        [*_texts(node_problems(overview)), *critical, *await _planner_problems(admin, overview)],
    )


@click.option(
    "--wait", "wait_s", type=SECONDS, default=10.0,
    help="How long to wait for replicas that do not answer or are not at the same log index. This does not"
    " limit the time that nodes take to read their data. Default: 10s.",
)  # fmt: skip
@cluster_options
@click.pass_context
def check(ctx: click.Context, options: Options, wait_s: float) -> None:
    """Checks nodes and shards, and verifies that all replicas are identical.

    \b
    For every shard, and for the placement group, it checks that:
      - there is a leader with a quorum
      - all replicas have the same state at the same log index
      - the replicas are spread over as many zones and hosts as possible
    For the cluster, it checks that:
      - no node is down
      - `cluster health` finds no other problem, such as a faulty disk or lost replicas
      - no plan is overdue
      - every node has its share of data and leaders

    Each node reads all its data, which takes a few seconds for a million keys. The cluster continues to serve
    reads and writes, and Ctrl-C stops the check.

    The exit code is 1 if there is a problem, or if replicas could not be compared because one of them does
    not answer.
    """  # noqa: D301 click keeps the line breaks after \b
    overview, rows, general = call_admin(options, lambda admin: _check(admin, wait_s))
    warn(options, *overview.warnings)
    # The row for the cluster as a whole has no shard.
    whole = dict.fromkeys(("shard", "namespace", "replicas", "applied_index"), None)
    document = [*rows, {**whole, "digests": {}, "complaints": general}] if general else rows
    print_rows(options, rows, _COLUMNS, document=document)
    problems = general + [problem for row in rows for problem in row["complaints"]]
    print_notes(options, *problems)
    if problems:
        ctx.exit(EXIT_ERROR)
