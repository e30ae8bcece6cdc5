"""`holdfast cluster slow`: the latest slow operations, and where their time went."""

from __future__ import annotations

import time

import click

from holdfast_cli.calls import call_admin
from holdfast_cli.commands import Options, cluster_options
from holdfast_cli.lazy import tracing_pb2
from holdfast_cli.output import Columns, Fields, age_text, json_fields, one_line, print_notes, print_rows

EXAMPLES = """
# List the latest slow operations on all nodes
$ holdfast cluster slow

# List only one namespace's slow operations, with all fields
$ holdfast cluster slow --namespace fleet -o json
"""


def _longest(operation: Fields) -> str:
    parts = sorted(operation["parts"], key=lambda part: -part["duration_us"])
    shown = [part for part in parts if 20 * part["duration_us"] >= operation["duration_us"]]
    return ", ".join(f"{part['name']} {_took(part['duration_us'])}" for part in shown)


def _took(microseconds: int) -> str:
    return f"{microseconds / 1000:.0f} ms"


_COLUMNS: Columns[Fields] = {
    "AGE": ("began_ms", lambda ms: age_text(time.time() - ms / 1000)), "NODE": "node",
    "NAMESPACE": ("namespace", one_line), "SHARD": lambda row: row["group"] or None, "KIND": "kind",
    "COUNT": "count", "TOOK": ("duration_us", _took), "ERROR": "error", "SPENT IN": _longest,
}  # fmt: skip


@click.option("-n", "--namespace", help="Only this namespace.")
@click.option(
    "--limit", type=click.IntRange(1, 1000), default=20, show_default=True, help="Maximum number of rows."
)
@cluster_options
def slow(options: Options, namespace: str | None, limit: int) -> None:
    """Lists the latest slow operations, and where their time went."""
    request = tracing_pb2.ListSlowOperationsRequest(namespace=one_line(namespace or ""), limit=limit)
    answer = call_admin(options, lambda admin: admin.list_slow_operations(request))
    fields, empty_text = (
        json_fields(answer),
        ("the node does not record slow operations, because its setting slow_ms is 0"),
    )
    if answer.threshold_ms:
        empty_text = f"no operation has taken {answer.threshold_ms} ms or more"
        if answer.silent_nodes:
            empty_text += " on the nodes that have answered"
    print_rows(options, fields["operations"], _COLUMNS, document=fields, empty=empty_text)
    if answer.omitted:
        listed = len(answer.operations)
        print_notes(options, f"the latest {listed} of {listed + answer.omitted}; --limit shows more")
    if answer.HasField("slowest"):
        slowest = answer.slowest
        print_notes(options, f"the slowest took {_took(slowest.duration_us)}: {slowest.advice}")
    print_notes(
        options, *(f"node {silent.node} is missing: {silent.problem}" for silent in answer.silent_nodes)
    )
