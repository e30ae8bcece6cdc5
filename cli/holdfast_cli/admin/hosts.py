"""Helpers for subcommands that take a host: they find its nodes and change them in turn.

A number is the id of a node, HOST:PORT means the nodes at that address, and HOST means all nodes of the host.
The cluster changes one node at a time, so a command can fail halfway. Rerunning it finishes the work.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

import click
from holdfast._shared.hosts import host_of, is_named
from holdfast._shared.status.overview import is_placed
from holdfast.errors import HoldfastError, Reason

from holdfast_cli.admin.overview import node_fields
from holdfast_cli.commands import EXIT_REFUSED, EXIT_UNKNOWN, CommandError, Options
from holdfast_cli.lazy import admin_failures, asyncio, polling, survey
from holdfast_cli.output import print_change, warn
from holdfast_cli.parameters import NodeOrHost

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.placement_pb2 import Node

ELECTION_S: Final = 3.0
"""How long a command waits for the placement group to elect a leader."""

node_argument = click.argument("node", type=NodeOrHost(), metavar="NODE|HOST")


def named(name: str, nodes: Sequence[Node]) -> list[Node]:
    """Returns the nodes of a host or at an address, or raises CommandError if there are none."""
    own = [node for node in nodes if is_named(name, node.address)]
    if not own:
        hosts = ", ".join(sorted(by_host(nodes)))
        raise CommandError(f"there is no node at {name}; the hosts are {hosts}", EXIT_REFUSED)
    return own


def by_host(nodes: Iterable[Node]) -> dict[str, list[int]]:
    """Groups the ids of the nodes by host."""
    ids_by_host: dict[str, list[int]] = {}
    for node in nodes:
        ids_by_host.setdefault(host_of(node.address), []).append(node.id)
    return ids_by_host


def ids_text(ids: Iterable[int]) -> str:
    """Formats node ids, such as `node 3` or `nodes 3, 6`."""
    texts = [str(number) for number in ids]
    return f"{'node' if len(texts) == 1 else 'nodes'} {', '.join(texts)}"


def check_placed(nodes: Iterable[Node]) -> None:
    """Raises HoldfastError unless the list of nodes includes the placement group's data.

    That data, such as drains and former nodes, is missing for all nodes if the placement leader does not
    respond. One node with the data is enough, because an initial node that has never started lacks it in any
    case.
    """
    if not any(map(is_placed, nodes)):
        raise admin_failures.UnansweredError(Reason.NO_QUORUM, "the placement group does not answer")


async def all_nodes(admin: Connection) -> list[Node]:
    """Returns all nodes with the placement group's data, waiting for an election if necessary.

    Raises HoldfastError if the placement group does not respond in time.
    """
    deadline = time.monotonic() + ELECTION_S
    while True:
        nodes, _ = await survey.nodes(admin)
        if any(map(is_placed, nodes)) or time.monotonic() > deadline:
            check_placed(nodes)
            return nodes
        await asyncio.sleep(polling.POLL_S)


async def change_each(
    nodes: Sequence[Node], change: Callable[[Node], Awaitable[Any]], done: str, *, dry_run: bool,
    has_begun: bool = False,
) -> list[Node]:  # fmt: skip
    """Applies `change` to each node in turn and returns the changed nodes.

    A failure after the first node is not a refusal, because something has already changed, so the exit code
    is 4. Set `has_begun` if the command changed something earlier, so that the same applies to the first
    node. `done` describes the changed nodes in the error message, such as `cordoned`.
    """
    changed: list[Node] = []
    for node in nodes:
        try:
            changed.append((await change(node)).node)
        except HoldfastError as error:
            if dry_run or not (changed or has_begun):
                raise
            so_far = ids_text(each.id for each in nodes[: len(changed)]) if changed else "none"
            message = (
                f"{done} so far: {so_far}. Node {node.id} failed: {error}. Run the command again to finish"
            )
            raise CommandError(message, EXIT_UNKNOWN, error) from None
    return changed


def print_changed(
    options: Options, name: str, nodes: Sequence[Node], what: str, *warnings: str, dry_run: bool
) -> None:
    """Prints the result of changing a host's nodes.

    `what` completes a sentence about the host, such as `is cordoned`.
    """
    nodes = sorted(nodes, key=lambda node: node.id)
    text = f"{name} ({ids_text(node.id for node in nodes)}) {what}"
    fields = {"host": name, "nodes": [node_fields(node) for node in nodes], "warnings": list(warnings)}
    warn(options, *warnings)
    print_change(options, fields, text, text, dry_run=dry_run)
