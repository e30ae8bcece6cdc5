"""Implements `holdfast node list` and `node show`.

The subcommands that change nodes are in the node_*.py modules.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

import click
from holdfast._shared.hosts import host_of
from holdfast._shared.status.overview import (
    Overview,
    clock_offset_ms,
    has_report,
    has_settings,
    scheduling_state,
)

from holdfast_cli.admin import hosts, node_cordon, node_drain, node_replace, node_reset, node_settings
from holdfast_cli.admin.overview import (
    keys_text,
    memory_text,
    node_fields,
    offset_text,
    read_overview,
    replica_fields,
    restarts_text,
    state_text,
    unknown_replica_fields,
    uptime_text,
)
from holdfast_cli.calls import call_admin
from holdfast_cli.commands import CommandError, Options, cluster_options, command_group, subcommand
from holdfast_cli.lazy import shard_messages, survey
from holdfast_cli.output import (
    Columns,
    Fields,
    age_text,
    namespace_text,
    print_notes,
    print_rows,
    size_text,
    warn,
)
from holdfast_cli.parameters import NodeOrHost
from holdfast_cli.setup import install

if TYPE_CHECKING:
    from holdfast.shardmap import Shard
    from holdfast.v1.placement_pb2 import Node

EXAMPLES = """
# List all nodes
$ holdfast node list

# Run these before and after a restart of the host cache-3
$ holdfast node cordon cache-3
$ holdfast node uncordon cache-3

# Decommission node 3
$ holdfast node drain 3 --wait
$ holdfast node remove 3
"""

_LIST = """
# List all nodes
$ holdfast node list

# Print the process id of node 1
$ holdfast node list -o json | jq '.[] | select(.id == 1) | .pid'
"""

_SHOW = """
# Show node 2 and its replicas
$ holdfast node show 2

# List the nodes of a host
$ holdfast node show cache-3
"""

_COLUMNS: Columns[Node] = {
    "NODE": "id", "ADDRESS": "address", "HTTP": "http", "ZONE": "zone", "STATE": state_text,
    "SCHEDULING": "standing", "PID": "pid", "VERSION": "version", "REPLICAS": "replicas",
    "LEADERS": "leaders", "SIZE": ("bytes", size_text), "MEMORY": memory_text, "UPTIME": uptime_text,
    "RESTARTS": restarts_text,
}  # fmt: skip


def register(root: click.Group) -> None:
    group = command_group(root, "node", "Lists and changes the nodes of the cluster.", EXAMPLES)
    subcommand(group, "list", _LIST)(list_nodes)
    subcommand(group, "show", _SHOW)(show)
    node_settings.register(group)
    node_cordon.register(group)
    subcommand(group, "drain", node_drain.EXAMPLES)(node_drain.drain)
    subcommand(group, "install", install.EXAMPLES)(install.install)
    subcommand(group, "replace", node_replace.EXAMPLES)(node_replace.replace)
    subcommand(group, "reset", node_reset.EXAMPLES)(node_reset.reset)


@cluster_options
def list_nodes(options: Options) -> None:
    """Lists all nodes.

    STATE is up or down, followed by disk-low, disk-full or disk-fault if the disk has a problem (see
    `holdfast cluster health`).

    SCHEDULING shows whether the planner places replicas on the node. It does if the node is serving, and does
    not if the node is cordoned, draining or expected to join.

    MEMORY is the share of its memory limit that the node uses. If it reads full, shards that never evict
    refuse writes that would make them grow.

    To see when nodes restarted, run `holdfast cluster events`.
    """
    nodes, warnings = call_admin(options, lambda admin: survey.nodes(admin, with_disks=True))
    warn(options, *warnings)
    print_rows(options, nodes, _COLUMNS, _listed_fields)
    by_host = hosts.by_host(nodes)
    if 1 < len(by_host) < len(nodes):
        print_notes(
            options, *(f"host {host}: {hosts.ids_text(ids)}" for host, ids in sorted(by_host.items()))
        )


def _listed_fields(node: Node) -> Fields:
    return {**node_fields(node), "host": host_of(node.address)}


def _show_host(options: Options, name: str) -> None:
    nodes, warnings = call_admin(options, lambda admin: survey.nodes(admin, with_disks=True))
    own = hosts.named(name, nodes)
    warn(options, *warnings)
    document = {"host": name, "nodes": [node_fields(node) for node in own]}
    print_rows(options, own, _COLUMNS, node_fields, document=document)


def _scheduling_text(node: Node) -> str:
    """Describes the node's scheduling state, weight, load and labels."""
    if not has_settings(node):
        return "its scheduling, weight and labels are not known"
    now_ms = time.time() * 1000
    text = scheduling_state(node)
    if text == "cordoned":
        text += f" for {age_text((node.cordoned_until_ms - now_ms) / 1000)} more"
    text += f", weight {node.weight}"
    if has_report(node):
        text += f", busy {node.busy_percent} %"
    labels = ",".join(f"{name}={value}" for name, value in sorted(node.labels.items()))
    return text + (f", labels {labels}" if labels else "")


@click.argument("node", type=NodeOrHost(least=None), metavar="NODE|HOST")
@cluster_options
def show(options: Options, node: int | str) -> None:
    """Shows a node and its replicas, or lists the nodes of a host.

    If the node has a replica of the placement group, that replica is listed too.
    """
    if isinstance(node, str):
        _show_host(options, node)
        return
    overview = read_overview(options, with_disks=True)
    listed_node = next((entry for entry in overview.nodes if entry.id == node), None)
    if listed_node is None:
        raise CommandError(f"no node {node}; the nodes are {', '.join(str(n.id) for n in overview.nodes)}")
    pid, offset_ms = listed_node.pid or "unknown", clock_offset_ms(listed_node, overview.nodes)
    offset = f"clock offset {offset_text(offset_ms) or 'unknown'}"
    print_notes(
        options,
        f"node {node} at {listed_node.address}: {state_text(listed_node)}, pid {pid}, {offset}",
        _scheduling_text(listed_node),
        f"uptime {uptime_text(listed_node) or 'unknown'}, restarts {restarts_text(listed_node) or 'unknown'}",
        *(obstacle.text for obstacle in listed_node.obstacles),
    )
    states = _replicas_on(overview, node)

    def fields(shard: Shard) -> Fields:
        return {"shard": shard.group, "namespace": namespace_text(shard.namespace), **states[shard]}

    columns: Columns[Shard] = {
        "SHARD": "shard", "NAMESPACE": "namespace", "RANGE": keys_text, "ROLE": "role", "TERM": "term",
        "APPLIED": "applied_index", "QUORUM": "has_quorum",
        "KEYS": lambda shard: states[shard]["keys"] if shard.namespace else None,
    }  # fmt: skip
    unanswered = [node] if node in overview.unanswered else []
    own = {"clock_offset_ms": offset_ms, "unanswered": unanswered}
    # Here `replicas` is the list; in `node list` it is the number.
    document = {**node_fields(listed_node), **own, "replicas": list(map(fields, states))}
    print_rows(options, states, columns, fields, document=document)
    if node in overview.unanswered:
        print_notes(
            options, f"node {node} {overview.unanswered[node]}; its replicas are listed as in the shard map"
        )


def _replicas_on(overview: Overview, node: int) -> dict[Shard, Fields]:
    """Returns the JSON fields of each replica on a node, by shard.

    If the node does not respond, the replicas come from the shard map and have no state.
    """
    if node not in overview.unanswered:
        own = (entry for entry in overview.replicas if entry.node == node)
        return {shard_messages.shard_of(entry.status.shard): replica_fields(entry) for entry in own}
    mapped = (shard for shard in overview.groups if any(replica.node == node for replica in shard.replicas))
    return dict.fromkeys(mapped, unknown_replica_fields(node))
