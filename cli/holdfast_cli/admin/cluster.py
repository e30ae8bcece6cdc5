"""Registers the `holdfast cluster` subcommands and implements `cluster status`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click
from holdfast._shared.status.overview import PLANS_MAX, Overview, clock_offset_ms, node_state
from holdfast.errors import HoldfastError

from holdfast_cli.admin import cluster_check, cluster_events, cluster_health, cluster_slow, cluster_upgrade
from holdfast_cli.admin.overview import (
    node_fields,
    offset_text,
    placement_fields,
    placement_text,
    print_unanswered,
    shard_row_fields,
    state_text,
)
from holdfast_cli.admin.plan_output import plan_fields
from holdfast_cli.calls import call_admin
from holdfast_cli.commands import Options, cluster_options, command_group, subcommand
from holdfast_cli.lazy import asyncio, survey
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.output import Columns, Fields, count_text, print_notes, print_rows, size_text, warn
from holdfast_cli.setup import bootstrap, prepare

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.placement_pb2 import Node, Plan

EXAMPLES = """
# Show nodes, shards and sizes
$ holdfast cluster status

# Check that every shard has a leader and a quorum; exit code 1 if not
$ holdfast cluster health

# Check everything, including that all replicas are identical; exit code 1 if not
$ holdfast cluster check
"""

_STATUS = """
# Show nodes, shards and sizes
$ holdfast cluster status

# Ask a specific node
$ holdfast cluster status --endpoints 127.0.0.1:7402
"""


def register(root: click.Group) -> None:
    group = command_group(root, "cluster", "Sets up, inspects and checks the cluster.", EXAMPLES)
    subcommand(group, "prepare", prepare.EXAMPLES)(prepare.prepare)
    subcommand(group, "init", bootstrap.EXAMPLES)(bootstrap.init)
    subcommand(group, "status", _STATUS)(status)
    subcommand(group, "health", cluster_health.EXAMPLES)(cluster_health.health)
    subcommand(group, "check", cluster_check.EXAMPLES)(cluster_check.check)
    subcommand(group, "events", cluster_events.EXAMPLES)(cluster_events.events)
    subcommand(group, "upgrade", cluster_upgrade.EXAMPLES)(cluster_upgrade.cluster_upgrade)
    subcommand(group, "slow", cluster_slow.EXAMPLES)(cluster_slow.slow)


@cluster_options
def status(options: Options) -> None:
    """Shows nodes, shards and running plans.

    It also shows which nodes hold the placement group, the Raft group that stores the shard map and plans all
    changes to it.
    """
    overview, (running, why) = call_admin(
        options, lambda admin: asyncio.gather(survey.overview(admin, with_disks=True), _running_plans(admin))
    )
    warn(options, *overview.warnings)
    rows = [shard_row_fields(overview, shard) for shard in overview.shards]
    document = {
        "cluster_id": overview.cluster_id,
        "epoch": overview.epoch,
        "nodes": [node_fields(node) for node in overview.nodes],
        "shards": rows,
        "placement": placement_fields(overview),
        "plans": None if running is None else [plan_fields(plan) for plan in running],
        "unanswered": list(overview.unanswered),
    }
    states = {node.id: _state_text(overview, node) for node in overview.nodes}
    up = f"{sum(state.startswith('up') for state in states.values())} of {count_text(len(states), 'node')} up"
    if unusable := sum(node.disk in ("full", "fault") for node in overview.nodes):
        up += f" ({unusable} with a full or faulty disk)"
    print_notes(options, f"cluster {overview.cluster_id}: {up}, {_shards_text(rows)}, {_content_text(rows)}")
    columns: Columns[Node] = {
        "NODE": "id", "ADDRESS": "address", "STATE": ("id", states.get), "SCHEDULING": "standing",
        "LEADERS": lambda node: _leaders(node, rows),
        "REPLICAS": lambda node: sum(node.id in row["replicas"] for row in rows),
        "CLOCK OFFSET": lambda node: offset_text(clock_offset_ms(node, overview.nodes)),
    }  # fmt: skip
    print_rows(options, overview.nodes, columns, node_fields, document=document)
    if overview.placement is not None:
        print_notes(options, placement_text(overview.placement, overview.replicas))
    for node in overview.nodes:
        if node.memory_full:
            print_notes(
                options,
                f"the memory of node {node.id} is full: shards on it that never evict refuse writes that"
                " would make them grow",
            )
    if running:
        print_notes(options, f"{count_text(len(running), 'plan')} running; `holdfast plan list` shows them")
    print_notes(options, why)
    print_unanswered(options, overview)


def _state_text(overview: Overview, node: Node) -> str:
    """Returns the node's state as its peers see it, or "no answer" if it is up but did not reply."""
    return "no answer" if node_state(node) == "up" and node.id in overview.unanswered else state_text(node)


def _leaders(node: Node, rows: list[Fields]) -> int | None:
    """Returns the number of shards that the node leads.

    Returns None if the node did not respond and may lead a shard whose leader is unknown.
    """
    if any(row["leader"] is None and node.id in row["unanswered"] for row in rows):
        return None
    return [row["leader"] for row in rows].count(node.id)


def _shards_text(rows: list[Fields]) -> str:
    unled = sum(row["leader"] is None for row in rows)
    return count_text(len(rows), "shard") + (f" ({unled} without a known leader)" if unled else "")


def _content_text(rows: list[Fields]) -> str:
    """Formats the total number of keys and their size, as far as they are known."""
    known = [row for row in rows if row["keys"] is not None]
    if rows and not known:
        return "keys and size not known"
    keys, size = sum(row["keys"] for row in known), sum(row["bytes"] for row in known)
    text = f"{count_text(keys, 'key')}, {size_text(size)}"
    unknown = len(rows) - len(known)
    return f"at least {text} ({count_text(unknown, 'shard')} not known)" if unknown else text


async def _running_plans(admin: Connection) -> tuple[list[Plan] | None, str]:
    """Returns the running plans, or None and a message that says why they are unknown."""
    try:
        return list((await admin.list_plans(pb.ListPlansRequest(limit=PLANS_MAX))).plans), ""
    except HoldfastError as error:
        return None, f"running plans are not known: {error}"
