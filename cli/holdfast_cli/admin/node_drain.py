"""`holdfast node drain`: moves all replicas off a node or a host, and can wait until it has none."""

from __future__ import annotations

from collections.abc import Awaitable, Collection
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from holdfast._shared.hosts import HOSTS_MIN
from holdfast._shared.status.overview import PLANS_MAX, is_placed, scheduling_state
from holdfast.errors import HoldfastError

from holdfast_cli.admin import hosts
from holdfast_cli.admin.node_cordon import CORDON_MS
from holdfast_cli.admin.node_settings import NEXT_STEP
from holdfast_cli.admin.overview import node_fields
from holdfast_cli.admin.waiting import Step, wait_option, wait_until_done
from holdfast_cli.calls import call_admin
from holdfast_cli.commands import EXIT_REFUSED, CommandError, Options, cluster_options, dry_run_option
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.lazy import survey
from holdfast_cli.output import count_text, print_change, print_notes, warn

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.placement_pb2 import Node

EXAMPLES = """
# Move all replicas off the host cache-3 and wait until it has none
$ holdfast node drain cache-3 --wait

# Show what a drain of node 3 would move
$ holdfast node drain 3 --dry-run

# Cancel the drain
$ holdfast node uncordon 3
"""


class DrainState(NamedTuple):
    """The progress of draining a set of nodes.

    Attributes:
        plans: The running plans that use the nodes. A node keeps its old replicas even after such a plan has
            changed the map.
    """

    replicas: int
    plans: tuple[int, ...]
    is_draining: bool
    nodes: list[Node]
    warnings: tuple[str, ...]


async def read_state(admin: Connection, node_ids: Collection[int]) -> DrainState:
    """Reads how far the drain of the given nodes has progressed.

    The number of replicas is the larger of the map's count and the placement group's count, because either
    may be out of date. Replicas of the placement group are in neither, so they are added.

    Raises HoldfastError if the placement group does not respond, because only it knows whether a node is
    draining.
    """
    groups = await admin.get_map(pb.GetMapRequest())
    known, warnings = await survey.nodes(admin)
    hosts.check_placed(known)
    nodes = [entry for entry in known if entry.id in node_ids]
    mapped = sum(replica.node in node_ids for shard in groups.map.shards for replica in shard.replicas)
    counted = sum(entry.replicas for entry in nodes if is_placed(entry))
    of_placement = sum(replica.node in node_ids for replica in groups.placement.replicas)
    plans = await _plans_using(admin, node_ids)  # read last, to include the plans that changed the map
    is_draining = bool(nodes) and all(entry.draining for entry in nodes)
    return DrainState(max(mapped, counted) + of_placement, plans, is_draining, nodes, warnings)


async def _plans_using(admin: Connection, node_ids: Collection[int]) -> tuple[int, ...]:
    listed = await admin.list_plans(pb.ListPlansRequest(limit=PLANS_MAX))
    return tuple(
        plan.id
        for plan in listed.plans
        if any(
            replica.node in node_ids for shard in (*plan.sources, *plan.targets) for replica in shard.replicas
        )
    )


def wait_until_drained(options: Options, node: int | str, draining: Collection[Node]) -> DrainState:
    """Waits until the draining nodes can be removed.

    `node` is the id or host that the operator gave, and `draining` holds the nodes as they were when the
    drain began. Raises CommandError if another command cancelled the drain.
    """
    own, most = {each.id for each in draining}, sum(each.replicas for each in draining)
    name = f"node {node}" if isinstance(node, int) else node

    def step_of(state: DrainState) -> Step:
        nonlocal most
        most = max(most, state.replicas)
        text = f"{state.replicas} of {most} replicas left" if most else "no replicas left"
        if state.plans and not state.replicas and not any(each.obstacles for each in state.nodes):
            text = f"waiting for plan {state.plans[0]} to end"
        is_drained = not (state.replicas or state.plans)
        step = Step(most - state.replicas, most, text, is_drained or not state.is_draining)
        return step.with_obstacles(state.nodes)

    state = call_admin(
        options,
        lambda admin: wait_until_done(lambda: read_state(admin, own), step_of, f"draining {name}"),
        continues=f"{name} continues to drain; `holdfast node drain {node} --wait` follows it,"
        f" `holdfast node uncordon {node}` cancels it",
    )
    warn(options, *state.warnings)
    if state.replicas:
        left = f"it still has {count_text(state.replicas, 'replica')}"
    elif state.plans:
        left = f"plan {state.plans[0]} still uses it"
    else:
        return state
    raise CommandError(f"another command cancelled the drain of {name}; {left}", EXIT_REFUSED)


@hosts.node_argument
@wait_option(default=False)
@dry_run_option
@cluster_options
def drain(options: Options, node: int | str, wait: bool, dry_run: bool) -> None:
    """Moves all replicas off a node, or off all nodes of a host, to decommission it.

    A draining node gets no new replicas. `holdfast node uncordon` cancels the drain.

    With --wait, the command returns when the node can be removed: it has no replicas, and no plan uses it any
    more. The progress also counts its replica of the placement group, if it has one. It shows what the
    planner waits for, and what you can do about it.
    """
    if isinstance(node, str):
        _drain_host(options, node, wait=wait, dry_run=dry_run)
        return
    changed = call_admin(
        options, lambda admin: admin.set_node(pb.SetNodeRequest(node=node, draining=True, dry_run=dry_run)),
        writes=not dry_run, next_step=NEXT_STEP,
    )  # fmt: skip
    if dry_run or not wait:
        text = f"node {node} is draining; `holdfast node drain {node} --wait` waits until it has no replicas"
        print_change(options, node_fields(changed.node), changed.explanation, text, dry_run=dry_run)
        return
    print_notes(options, changed.explanation or f"node {node} is draining")
    state = wait_until_drained(options, node, [changed.node])
    text = f"node {node} has no replicas"
    print_change(options, node_fields(next(iter(state.nodes), changed.node)), text, text, dry_run=False)
    print_notes(options, f"to remove it from the cluster: holdfast node remove {node}")


def _drain_host(options: Options, name: str, *, wait: bool, dry_run: bool) -> None:
    work = partial(_start_draining, name=name, dry_run=dry_run)
    changed, warnings = call_admin(options, work, writes=not dry_run, next_step=NEXT_STEP)
    if dry_run or not wait:
        what = f"is draining; `holdfast node drain {name} --wait` waits until it has no replicas"
        hosts.print_changed(options, name, changed, what, *warnings, dry_run=dry_run)
        return
    warn(options, *warnings)  # warn while the drain can still be cancelled
    state = wait_until_drained(options, name, changed)
    for_json = warnings if options.is_json else []
    hosts.print_changed(options, name, state.nodes or changed, "has no replicas", *for_json, dry_run=False)
    print_notes(options, f"to remove it from the cluster: holdfast node remove {name}")


async def _start_draining(admin: Connection, name: str, *, dry_run: bool) -> tuple[list[Node], list[str]]:
    """Starts draining all nodes of a host, and returns the changed nodes and any warnings.

    The nodes are cordoned first, because the planner would otherwise move the first node's replicas to the
    nodes that are not draining yet.
    """
    nodes = await hosts.all_nodes(admin)
    own = hosts.named(name, nodes)
    serving = [node for node in own if scheduling_state(node) == "serving"]

    def cordon(node: Node) -> Awaitable[Any]:
        # This cordon only keeps the planner away. The node is not about to stop.
        request = pb.SetNodeRequest(node=node.id, cordon_ms=CORDON_MS, force=True, dry_run=dry_run)
        return admin.set_node(request)

    def start(node: Node) -> Awaitable[Any]:
        cordon_ms = 0 if node in serving else None  # the operator's own cordon stays
        request = pb.SetNodeRequest(node=node.id, draining=True, cordon_ms=cordon_ms, dry_run=dry_run)
        return admin.set_node(request)

    cordoned = await hosts.change_each(serving, cordon, "cordoned", dry_run=dry_run)
    changed = await hosts.change_each(own, start, "draining", dry_run=dry_run, has_begun=bool(cordoned))
    return changed, _host_warnings(nodes, own) + await _planner_warnings(admin, own)


async def _planner_warnings(admin: Connection, own: list[Node]) -> list[str]:
    """Asks what holds up the drain of each node. Before all drain, the answer would name their cordons."""
    warnings: list[str] = []
    for node in own:
        try:
            answer = await admin.set_node(pb.SetNodeRequest(node=node.id, draining=True, dry_run=True))
        except HoldfastError as error:
            return [*warnings, f"it is not known whether anything holds up the drain: {error.message}"]
        warnings += [f"node {node.id}: {each}" for each in answer.explanation.split(". Warning: ")[1:]]
    return warnings


def _host_warnings(nodes: list[Node], own: list[Node]) -> list[str]:
    staying = [node for node in nodes if not (node.draining or node.replaced or node.expected)]
    left = hosts.by_host(node for node in staying if node not in own)
    if not left:
        return ["no other node remains that could take its replicas"]
    if len(left) < min(HOSTS_MIN, len(hosts.by_host(staying))):
        return [
            f"only {' and '.join(left)} will remain, so the loss of one host can stop shards and lose writes"
        ]
    return []
