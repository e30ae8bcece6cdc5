"""`holdfast cluster status`. The other commands of `cluster` have their own modules."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

import click
from holdfast._shared.status.overview import Overview, node_state, scheduling_state
from holdfast.errors import HoldfastError

from holdfast_cli.admin import cluster_check, cluster_health, cluster_upgrade
from holdfast_cli.admin.plan_output import plan_fields
from holdfast_cli.commands import CommandError, Options, cluster_options, note, noun, verb
from holdfast_cli.lazy import asyncio
from holdfast_cli.output import count_text, print_json, print_table, size_text
from holdfast_cli.placement import connection
from holdfast_cli.placement.calls import ask_placement
from holdfast_cli.placement.overview import (
    fetch_overview,
    node_fields,
    note_unanswered,
    placement_fields,
    placement_text,
    shard_row_fields,
)
from holdfast_cli.usage import slow

if TYPE_CHECKING:
    from holdfast.v1.placement_pb2 import Node, Plan

    from holdfast_cli.placement.client import PlacementClient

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

# Ask a certain node
$ holdfast cluster status --endpoints 127.0.0.1:7402
"""


def register(root: click.Group) -> None:
    """Registers the commands."""
    group = noun(root, "cluster", "Shows and checks the whole cluster.", EXAMPLES)
    verb(group, "status", _STATUS)(status)
    cluster_health.register(group)
    cluster_check.register(group)
    cluster_upgrade.register(group)
    slow.register(group)


@cluster_options
def status(options: Options) -> None:
    """Shows nodes, shards and running plans.

    Also shows where the placement group is. It stores the shard map and plans all changes to it.
    """
    overview, (running, why) = ask_placement(options, _overview_and_plans)
    rows = [shard_row_fields(overview, shard) for shard in overview.shards]
    if options.is_json:
        print_json(
            {
                "cluster_id": overview.cluster_id,
                "epoch": overview.epoch,
                "nodes": [node_fields(node) for node in overview.nodes],
                "shards": rows,
                "placement": placement_fields(overview),
                "plans": None if running is None else [plan_fields(plan) for plan in running],
                "unanswered": list(overview.unanswered),
            }
        )
        return
    leaders = [row["leader"] for row in rows]
    states = {node.id: _state_text(overview, node) for node in overview.nodes}
    note(
        f"cluster {overview.cluster_id}: {list(states.values()).count('up')} of"
        f" {count_text(len(overview.nodes), 'node')} up, {count_text(len(rows), 'shard')},"
        f" {_content_text(rows)}"
    )
    print_table(
        ("NODE", "ADDRESS", "STATE", "SCHEDULING", "LEADERS", "REPLICAS", "CLOCK OFFSET"),
        [
            (
                node.id, node.address, states[node.id], scheduling_state(node), leaders.count(node.id),
                sum(node.id in row["replicas"] for row in rows), f"{node.clock_offset_ms:+d} ms",
            )
            for node in overview.nodes
        ],
    )  # fmt: skip
    if overview.placement is not None:
        note(placement_text(overview.placement, overview.replicas))
    for node in overview.nodes:
        if node.memory_full:
            note(f"the memory of node {node.id} is full: its shards that never evict refuse to grow")
    if running:
        note(f"{count_text(len(running), 'plan')} running; `holdfast plan list` shows them")
    if why:
        note(why)
    note_unanswered(overview)


def _state_text(overview: Overview, node: Node) -> str:
    """The state of a node as other nodes see it, unless it did not answer this command."""
    state = node_state(node)
    return "no answer" if state == "up" and node.id in overview.unanswered else state


def _content_text(rows: list[dict[str, Any]]) -> str:
    """The number of keys and their size, as far as they are known."""
    known = [row for row in rows if row["keys"] is not None]
    if rows and not known:
        return "keys and size not known"
    keys, size = sum(row["keys"] for row in known), sum(row["bytes"] for row in known)
    text = f"{count_text(keys, 'key')}, {size_text(size)}"
    return (
        text
        if len(known) == len(rows)
        else f"at least {text} ({count_text(len(rows) - len(known), 'shard')} not known)"
    )


async def _overview_and_plans(placement: PlacementClient) -> tuple[Overview, RunningPlans]:
    return await asyncio.gather(fetch_overview(placement), _running_plans(placement))


class RunningPlans(NamedTuple):
    """The running plans. None: they are not known, and why. No reason: the server is too old for plans."""

    plans: list[Plan] | None
    why: str = ""


async def _running_plans(placement: PlacementClient) -> RunningPlans:
    try:
        return RunningPlans(list((await placement.ask("ListPlans")).plans))
    except connection.UnsupportedVerbError:
        return RunningPlans(None)
    except (CommandError, HoldfastError) as problem:
        return RunningPlans(None, f"running plans are not known: {problem}")
