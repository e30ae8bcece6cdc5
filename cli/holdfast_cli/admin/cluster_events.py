"""`holdfast cluster events`: lists the cluster's recent events."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click
from holdfast._shared.hosts import host_of

from holdfast_cli.admin import hosts
from holdfast_cli.calls import call_admin
from holdfast_cli.commands import Options, cluster_options
from holdfast_cli.lazy import cluster_pb2, placement_pb2, survey
from holdfast_cli.output import (
    Columns,
    Fields,
    age_text,
    json_fields,
    one_line,
    print_notes,
    print_rows,
    time_text,
)
from holdfast_cli.parameters import MILLISECONDS, NodeOrHost

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.cluster_pb2 import ListEventsRequest, ListEventsResponse

EXAMPLES = """
# List recent events
$ holdfast cluster events

# List the events of the nodes on one host
$ holdfast cluster events --node cache-3

# List what became of shard 5
$ holdfast cluster events --shard 5

# List all crashes of the last day, with all fields
$ holdfast cluster events --kind node-crashed --since 1d -o json
"""
_FIELDS = "time_ms kind topic? severity text node? group? namespace? job? count state? last_ms seen_by"
_DOWN = ("node-stopped", "node-crashed")
_ID_MAX, _MS_MAX = 2**32 - 1, 2**63


def _when_ms(event: Fields) -> int:
    return int(event["last_ms" if event["count"] > 1 else "time_ms"])


def _lasted(event: Fields) -> str | None:
    span = age_text((event["last_ms"] - event["time_ms"]) / 1000)
    if event["count"] > 1:
        times = f"{event['count']} times"
        if span != "0 s":
            times += f" in {span}"
        if event["state"] == "ongoing":
            times += ", ongoing"
        return times
    ended = f"down {span}" if event["kind"] in _DOWN else span
    texts = {"ongoing": f"{span}, ongoing", "ended": ended, "end-unknown": f">= {span}"}
    return texts.get(event["state"])


async def _list_events(admin: Connection, request: ListEventsRequest) -> ListEventsResponse:
    """Lists the events, and refuses an unknown shard or host.

    A host that has been removed is known only from its events, so only a host without any can be unknown.
    """
    if request.group:  # a node that lacks this method would ignore `group`, and list all events
        await admin.get_successors(placement_pb2.GetSuccessorsRequest(group=request.group))
    answer = await admin.list_events(request)
    if request.host and not answer.events:
        nodes, _ = await survey.nodes(admin)
        hosts.named(request.host, nodes)  # refuses an unknown host
    return answer


@click.option(
    "--since",
    type=MILLISECONDS,
    help="Only events that happened or were still in progress within this period, such as 2h.",
)
@click.option(
    "--node", type=NodeOrHost(_ID_MAX), help="Only events about this node, or about the nodes of this host."
)
@click.option(
    "--shard",
    type=click.IntRange(1, 2**64 - 1),
    metavar="ID",
    help="Only events about this shard and its successors. Needs a quorum.",
)
@click.option("-n", "--namespace", help="Only events about this namespace.")
@click.option(
    "--kind", "kinds", multiple=True, help="Only events of this kind, such as node-crashed. May be repeated."
)
@click.option(
    "--limit", type=click.IntRange(1, 1000), default=50, show_default=True, help="Maximum number of rows."
)
@cluster_options
def events(
    options: Options,
    since: int | None,
    node: int | str | None,
    shard: int | None,
    namespace: str | None,
    kinds: tuple[str, ...],
    limit: int,
) -> None:
    """Lists the cluster's events, newest first.

    Events cover nodes that started, stopped, crashed or were cut off, as well as elections, plans, upgrades
    and health findings. A recurring event is shown as one row with a count and the time of its latest
    occurrence. `>=` means that no node has seen the event end.

    The command works without a quorum. It lists the nodes that do not answer, because events that only those
    nodes saw are missing.
    """
    request = cluster_pb2.ListEventsRequest(
        limit=limit, namespace=one_line(namespace or ""), kinds=map(one_line, kinds),
        within_ms=0 if since is None else min(max(1, since), _MS_MAX), group=shard or 0,
    )  # fmt: skip
    if isinstance(node, str):
        request.host = node
    else:
        request.node = node or 0
    answer = call_admin(options, lambda admin: _list_events(admin, request))
    rows = [json_fields(event, _FIELDS) | {"host": host_of(event.address) or None} for event in answer.events]
    columns: Columns[Fields] = {
        "TIME": lambda row: time_text(_when_ms(row)),
        "AGE": lambda row: age_text((answer.now_ms - _when_ms(row)) / 1000),
        "KIND": ("kind", one_line), "LASTED": _lasted, "HOST": ("host", one_line),
        "WHAT": ("text", one_line),
    }  # fmt: skip
    missing = [json_fields(each, "node? problem") for each in answer.missing_nodes]
    document = {"events": rows, "missing_nodes": missing, **json_fields(answer, "now_ms has_more")}
    none = "no such event is known"
    if missing:
        none += " to the nodes that have answered"
    print_rows(options, rows, columns, document=document, empty=none)
    if answer.has_more:
        print_notes(options, "there are earlier events: raise --limit, or filter with --kind or --node")
    for each in missing:
        name = f"node {each['node']}" if each["node"] else "a node"
        print_notes(options, f"events that only {name} has seen are missing: it {one_line(each['problem'])}")
