"""`holdfast node replace`: waits for a host with a new disk, and removes its former nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click
from holdfast._shared.status.problems import spread_problems
from holdfast.errors import HoldfastError, Reason

from holdfast_cli.admin import hosts
from holdfast_cli.admin.waiting import Step, wait_until_done
from holdfast_cli.calls import call_admin
from holdfast_cli.commands import EXIT_REFUSED, CommandError, Options, cluster_options
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.lazy import shard_messages
from holdfast_cli.output import print_result

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection

EXAMPLES = """
# Run this after starting cache-3 with a new disk
$ holdfast node replace cache-3
"""


@click.argument("host", metavar="NODE|HOST")
@cluster_options
def replace(options: Options, host: str) -> None:
    """Completes the replacement of a lost disk.

    First start HOST with an empty data directory, so that its nodes join under new ids. This command waits
    until they are up, and until all shards have their full set of replicas on distinct hosts again. It then
    removes the old node ids, but never a node that could still return. If you give an id or HOST:PORT instead
    of a host, it applies only to the nodes at that address.
    """
    removed: list[int] = []
    if host.isdecimal():
        host = call_admin(options, lambda admin: _address_of(admin, int(host)))
    call_admin(
        options,
        lambda admin: wait_until_done(lambda: _advance(admin, host, removed), lambda step: step, host),
        writes=True,
        continues=f"the replacement continues in the cluster; `holdfast node replace {host}` finishes it",
    )
    former = f"former nodes are removed: {', '.join(map(str, removed))}" if removed else "none was replaced"
    print_result(options, {"host": host, "removed": removed}, f"all nodes of {host} are up; {former}")


async def _address_of(admin: Connection, number: int) -> str:
    addresses = {node.id: node.address for node in await hosts.all_nodes(admin)}
    if number not in addresses:
        raise CommandError(
            f"there is no node {number}; the cluster has {hosts.ids_text(addresses)}", EXIT_REFUSED
        )
    return addresses[number]


async def _advance(admin: Connection, host: str, removed: list[int]) -> Step:
    """Tries to remove the host's former nodes, and returns the replacement's progress.

    The cluster refuses to remove a node that still has replicas.
    """
    nodes = (await admin.list_nodes(pb.ListNodesRequest())).nodes
    hosts.check_placed(nodes)
    own = hosts.named(host, nodes)
    others = sorted(hosts.by_host(node for node in nodes if node.replaced and node not in own))
    if others and not removed and all(node.state == pb.Node.STATE_UP and not node.replaced for node in own):
        message = f"{host} has no former nodes, but these hosts have: {', '.join(others)}. Name one of them"
        raise CommandError(message, EXIT_REFUSED)
    waiting: list[str] = []
    held_up: list[pb.Node] = []
    for node in own:
        if node.replaced:
            try:
                await admin.remove_node(pb.RemoveNodeRequest(node=node.id))
                removed.append(node.id)
            except HoldfastError as error:
                if error.reason is not Reason.CONDITION_FAILED:
                    raise
                waiting.append(f"former node {node.id} cannot be removed yet")
                held_up.append(node)
        elif node.state != pb.Node.STATE_UP:
            waiting.append(f"node {node.id} at {node.address} is not up")
    if not waiting:
        waiting, held_up = await _first_spread_problem(
            admin, [each for each in nodes if not each.replaced], own
        )
    text = "; ".join(waiting) or "done"
    step = Step(len(removed), len(removed) + len(waiting), text, not waiting, _advice(host, own))
    return step.with_obstacles(held_up)


async def _first_spread_problem(
    admin: Connection, nodes: list[pb.Node], own: list[pb.Node]
) -> tuple[list[str], list[pb.Node]]:
    """Describes the first group that has no replica on this host and two on another, and returns its nodes.

    If the new node is not up in time, the planner puts the replica on another host and moves it later. With
    three or more hosts, it does so only if no host gets a majority. Raises CommandError if there is such a
    group and balancing is paused.
    """
    mapped = await admin.get_map(pb.GetMapRequest())
    here = {node.id for node in own if not node.replaced}
    problems = [
        (problem.text, {replica.node for replica in group.replicas})
        for group in (mapped.placement, *mapped.map.shards)
        if here.isdisjoint(replica.node for replica in group.replicas)
        for problem in spread_problems(shard_messages.shard_of(group), nodes)
    ]
    if not problems:
        return [], []
    text, holders = problems[0]
    planning = (await admin.get_planning(pb.GetPlanningRequest())).planning
    if planning.POLICY_BALANCE in planning.paused:
        advice = "run `holdfast plan resume balance`, and then this command again"
        raise CommandError(f"{text}, and balancing is paused: {advice}", EXIT_REFUSED)
    return [text], [node for node in nodes if node.id in holders]


def _advice(host: str, own: list[pb.Node]) -> list[str]:
    """Returns advice if some nodes are down and have no successor.

    The successors may still be starting, so the wait continues.
    """
    members = [node for node in own if not node.replaced]
    down = [node for node in members if node.state != pb.Node.STATE_UP]
    if not down or {node.address for node in down} <= {node.address for node in own if node.replaced}:
        return []
    name = host if down == members else "ID"
    advice = (
        "waiting for new nodes at the same addresses. If none will start there, for example because a host"
        " with another name has taken over, interrupt this command and run"
        f" `holdfast node drain {name} --wait` and `holdfast node remove {name}`"
    )
    return [advice]
