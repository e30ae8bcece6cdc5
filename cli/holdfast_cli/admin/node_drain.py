"""`holdfast node drain`: moves all replicas off a node and optionally waits until it can be removed."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import click
from holdfast._shared.status.overview import PLANS_MAX, is_placed
from holdfast.errors import Reason

from holdfast_cli.admin.node_settings import NEXT_STEP
from holdfast_cli.admin.overview import node_fields
from holdfast_cli.admin.waiting import Step, wait_option, wait_until_done
from holdfast_cli.calls import ask
from holdfast_cli.commands import EXIT_REFUSED, CommandError, Options, cluster_options, dry_run_option
from holdfast_cli.lazy import admin_failures, survey
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.output import count_text, print_change, remark, warn
from holdfast_cli.parameters import ID

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.placement_pb2 import Node

EXAMPLES = """
# Move all replicas off node 3 and wait until it has none
$ holdfast node drain 3 --wait

# Show what that would move
$ holdfast node drain 3 --dry-run

# Cancel the drain
$ holdfast node uncordon 3
"""


class DrainState(NamedTuple):
    """How many replicas a node still has, and whether it is still draining.

    Attributes:
        plans: the open plans that use it. They keep its old replicas after the map has changed.
    """

    replicas: int
    plans: tuple[int, ...]
    is_draining: bool
    node: Node | None
    warnings: tuple[str, ...]


async def read_state(admin: Connection, node: int) -> DrainState:
    """Counts replicas in the map and in the placement group's own count, and takes the larger number.

    Either of the two may be out of date. The placement group's replica is in neither, so it is added.
    Raises HoldfastError when the placement group does not answer: only it knows whether the node is draining.
    """
    groups = await admin.get_map(pb.GetMapRequest())
    known, warnings = await survey.nodes(admin)
    # The list has the placement group's data of all nodes, or of none if its leader does not answer. A single
    # node may lack it: `is_placed` is false for an initial node that has never started.
    if not any(is_placed(entry) for entry in known):
        raise admin_failures.UnansweredError(Reason.NO_QUORUM, "the placement group does not answer")
    found = next((entry for entry in known if entry.id == node), None)
    mapped = sum(any(replica.node == node for replica in shard.replicas) for shard in groups.map.shards)
    counted = found.replicas if found is not None and is_placed(found) else 0
    own = any(replica.node == node for replica in groups.placement.replicas)
    plans = await _plans_using(admin, node)  # last, so that it has the plans that have changed the map
    is_draining = found is not None and found.draining
    return DrainState(max(mapped, counted) + own, plans, is_draining, found, warnings)


async def _plans_using(admin: Connection, node: int) -> tuple[int, ...]:
    listed = await admin.list_plans(pb.ListPlansRequest(limit=PLANS_MAX))
    return tuple(
        plan.id
        for plan in listed.plans
        if any(replica.node == node for shard in (*plan.sources, *plan.targets) for replica in shard.replicas)
    )


def wait_until_drained(options: Options, node: int) -> DrainState:
    """Returns when the node can be removed. Raises CommandError when another command ended the drain."""
    most = 0

    def step_of(state: DrainState) -> Step:
        nonlocal most
        most = max(most, state.replicas)
        text = f"{state.replicas} of {most} replicas left" if most else "no replicas left"
        if state.plans and not state.replicas:
            text = f"waiting for plan {state.plans[0]} to end"
        is_drained = not (state.replicas or state.plans)
        return Step(most - state.replicas, most, text, is_drained or not state.is_draining)

    state = ask(
        options,
        lambda admin: wait_until_done(lambda: read_state(admin, node), step_of, f"draining node {node}"),
        continues=f"node {node} continues to drain; `holdfast node drain {node} --wait` follows it,"
        f" `holdfast node uncordon {node}` cancels it",
    )
    warn(options, *state.warnings)
    if state.replicas:
        left = f"it still has {count_text(state.replicas, 'replica')}"
    elif state.plans:
        left = f"plan {state.plans[0]} still uses it"
    else:
        return state
    raise CommandError(f"another command cancelled the drain of node {node}; {left}", EXIT_REFUSED)


@click.argument("node", type=ID)
@wait_option(default=False)
@dry_run_option
@cluster_options
def drain(options: Options, node: int, wait: bool, dry_run: bool) -> None:
    """Moves all replicas off a node.

    The node gets no new replicas either. `holdfast node uncordon` cancels the drain.
    """
    changed = ask(
        options, lambda admin: admin.set_node(pb.SetNodeRequest(node=node, draining=True, dry_run=dry_run)),
        writes=not dry_run, next_step=NEXT_STEP,
    )  # fmt: skip
    if dry_run or not wait:
        text = f"node {node} is draining; `holdfast node drain {node} --wait` waits until it has no replicas"
        print_change(options, node_fields(changed.node), changed.explanation, text, dry_run=dry_run)
        return
    remark(options, changed.explanation or f"node {node} is draining")
    state = wait_until_drained(options, node)
    text = f"node {node} has no replicas"
    print_change(options, node_fields(state.node or changed.node), text, text, dry_run=False)
    remark(options, f"to remove it from the cluster: holdfast node remove {node}")
