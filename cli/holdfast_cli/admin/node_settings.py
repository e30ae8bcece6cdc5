"""`holdfast node add|set|remove`: the settings by which the planner places replicas.

These commands move no data themselves. The planner acts on the new settings; `holdfast plan explain` shows
how.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import click
from holdfast._shared import host_port
from holdfast._shared.hosts import is_named

from holdfast_cli.admin import hosts
from holdfast_cli.admin.overview import node_fields
from holdfast_cli.calls import call_admin, sendable
from holdfast_cli.commands import Options, cluster_options, dry_run_option, subcommand
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.output import print_change
from holdfast_cli.parameters import ID, LABEL

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.placement_pb2 import Node

_ADD = """
# Register a node before it joins, with its zone
$ holdfast node add 10.0.2.7:7400 --zone b

# Then install and start it on its machine
$ holdfast node install 10.0.2.7.tar

# Give a larger machine twice the usual share of data
$ holdfast node add 10.0.2.8:7400 --zone b --weight 200 --label disk=ssd
"""

_SET = """
# Give node 4 half the usual share of data and leaders
$ holdfast node set 4 --weight 50

# Record that node 4 has moved to another zone and rack
$ holdfast node set 4 --zone c --label rack=12
"""

_REMOVE = """
# Remove node 3 once it has been drained
$ holdfast node remove 3

# Check whether all nodes of a host can be removed
$ holdfast node remove cache-3 --dry-run
"""

NEXT_STEP = "`holdfast node list` shows the nodes"

LABELS = click.option(
    "--label", "labels", type=LABEL, multiple=True, help="A label, such as disk=ssd. May be repeated."
)


def register(group: click.Group) -> None:
    subcommand(group, "add", _ADD)(add)
    subcommand(group, "set", _SET)(set_node)
    subcommand(group, "remove", _REMOVE)(remove)


def change_node(options: Options, request: pb.SetNodeRequest, text: str) -> None:
    """Changes a node and prints the result, using `text` if the server gives no explanation."""
    done = call_admin(
        options, lambda admin: admin.set_node(request), writes=not request.dry_run, next_step=NEXT_STEP
    )
    print_change(options, node_fields(done.node), done.explanation, text, dry_run=request.dry_run)


@click.argument("address", metavar="HOST:PORT")
@click.option(
    "--zone", default="", help="The node's zone (failure domain). Default: the zone in its own configuration."
)
@LABELS
@click.option(
    "--weight",
    type=click.IntRange(0, 10_000),
    help="The node's relative share of data and leaders. Default: 100.",
)
@dry_run_option
@cluster_options
def add(
    options: Options,
    address: str,
    zone: str,
    labels: tuple[tuple[str, str], ...],
    weight: int | None,
    dry_run: bool,
) -> None:
    """Registers a node before it joins.

    You only need this if the node should have a zone, labels or a weight that its own configuration does not
    set. Register the node first, then install or start it. HOST:PORT is the address with which it will join.
    """
    host, port = host_port.split(address)
    if not host or not port.isdecimal():
        raise click.BadParameter(f"{address!r} is not HOST:PORT", param_hint="HOST:PORT")
    if weight == 0:
        raise click.UsageError("--weight 0: add the node first, then use `holdfast node set ID --weight 0`")
    text = f"{address} is registered; run `holdfast node install` there, or start it with `seeds`"
    with sendable():
        request = pb.AddNodeRequest(
            address=address, zone=zone, labels=dict(labels), weight=weight or 0, dry_run=dry_run
        )
    done = call_admin(options, lambda admin: admin.add_node(request), writes=not dry_run, next_step=NEXT_STEP)
    print_change(options, node_fields(done.node), done.explanation, text, dry_run=dry_run)


@click.argument("node", type=ID)
@click.option(
    "--weight", type=click.IntRange(0, 10_000),
    help="The node's share of data and leaders, relative to the other nodes. 0 gives it none.",
)  # fmt: skip
@click.option("--zone", help="The node's zone (failure domain).")
@LABELS
@click.option("--drop-label", "drop_labels", multiple=True, metavar="NAME", help="Remove a label.")
@dry_run_option
@cluster_options
def set_node(
    options: Options, node: int, weight: int | None, zone: str | None, labels: tuple[tuple[str, str], ...],
    drop_labels: tuple[str, ...], dry_run: bool,
) -> None:  # fmt: skip
    """Changes a node's weight, zone or labels.

    The planner then moves replicas and leaders as needed.
    """
    if weight is None and zone is None and not labels and not drop_labels:
        raise click.UsageError("nothing to change: give --weight, --zone, --label or --drop-label")
    with sendable():
        request = pb.SetNodeRequest(
            node=node, weight=weight, zone=zone, set_labels=dict(labels), drop_labels=drop_labels,
            dry_run=dry_run,
        )  # fmt: skip
    change_node(options, request, f"node {node} is changed")


@hosts.node_argument
@dry_run_option
@cluster_options
def remove(options: Options, node: int | str, dry_run: bool) -> None:
    """Permanently removes a node, or all nodes of a host, from the cluster.

    The command refuses while any of the nodes still has replicas, so drain them first. Stop their processes
    afterwards. A node id is never reused.
    """
    next_step = (
        f"`holdfast node show {node}` shows its replicas, `holdfast node drain {node} --wait` moves them to"
        " other nodes"
    )
    if isinstance(node, str):
        work = partial(_remove_host, name=node, dry_run=dry_run)
        removed = call_admin(options, work, writes=not dry_run, next_step=next_step)
        hosts.print_changed(options, node, removed, "is removed; stop its processes", dry_run=dry_run)
        return
    with sendable():
        request = pb.RemoveNodeRequest(node=node, dry_run=dry_run)
    done = call_admin(
        options, lambda admin: admin.remove_node(request), writes=not dry_run, next_step=next_step
    )
    text = f"node {node} is removed; stop its process"
    print_change(options, node_fields(done.node), done.explanation, text, dry_run=dry_run)


async def _remove_host(admin: Connection, name: str, *, dry_run: bool) -> list[Node]:
    """Removes all nodes of a host, after checking that every one of them can be removed."""
    own = hosts.named(name, await hosts.all_nodes(admin))
    for node in own:
        await admin.remove_node(pb.RemoveNodeRequest(node=node.id, dry_run=True))
    if dry_run:
        return own
    # A removed node closes its ports, so the nodes that this command may be connected to are removed last.
    own.sort(key=lambda node: any(is_named(endpoint, node.address) for endpoint in admin.endpoints))
    return await hosts.change_each(
        own, lambda node: admin.remove_node(pb.RemoveNodeRequest(node=node.id)), "removed", dry_run=False
    )
