"""What the verbs that take a host share: finding its nodes, changing them in turn, and the result.

A number is the id of a node, HOST:PORT means the nodes at that address, and HOST all nodes of the host.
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
    """The nodes of a host, or at an address. Raises CommandError if there is none."""
    own = [node for node in nodes if is_named(name, node.address)]
    if not own:
        hosts = ", ".join(sorted(by_host(nodes)))
        raise CommandError(f"there is no node at {name}; the hosts are {hosts}", EXIT_REFUSED)
    return own


def by_host(nodes: Iterable[Node]) -> dict[str, list[int]]:
    """The ids of these nodes, by host."""
    found: dict[str, list[int]] = {}
    for node in nodes:
        found.setdefault(host_of(node.address), []).append(node.id)
    return found


def ids_text(ids: Iterable[int]) -> str:
    """Such as `node 3` or `nodes 3, 6`."""
    texts = [str(number) for number in ids]
    return f"{'node' if len(texts) == 1 else 'nodes'} {', '.join(texts)}"


def check_placed(nodes: Iterable[Node]) -> None:
    """Raises HoldfastError if the list lacks the placement group's data, such as drains and former nodes.

    The list has that of all nodes, or of none if its leader does not answer. A single node may lack it:
    `is_placed` is false for an initial node that has never started.
    """
    if not any(map(is_placed, nodes)):
        raise admin_failures.UnansweredError(Reason.NO_QUORUM, "the placement group does not answer")


async def all_nodes(admin: Connection) -> list[Node]:
    """With the data of the placement group. Raises HoldfastError."""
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
    """Returns the changed nodes. done: what they then are, such as `cordoned`.

    A failure at a later node is not a refusal, because something was changed: the exit code is 4.
    has_begun: the command has changed something before, so that also holds for the first node.
    """
    changed: list[Node] = []
    for node in nodes:
        try:
            changed.append((await change(node)).node)
        except HoldfastError as problem:
            if dry_run or not (changed or has_begun):
                raise
            so_far = ids_text(each.id for each in nodes[: len(changed)]) if changed else "none"
            message = (
                f"{done} so far: {so_far}. Node {node.id} failed: {problem}. Run the command again to finish"
            )
            raise CommandError(message, EXIT_UNKNOWN, problem) from None
    return changed


def print_changed(
    options: Options, name: str, nodes: Sequence[Node], what: str, *warnings: str, dry_run: bool
) -> None:
    """what: continues a sentence about the host, such as `is cordoned`."""
    nodes = sorted(nodes, key=lambda node: node.id)
    text = f"{name} ({ids_text(node.id for node in nodes)}) {what}"
    fields = {"host": name, "nodes": [node_fields(node) for node in nodes], "warnings": list(warnings)}
    warn(options, *warnings)
    print_change(options, fields, text, text, dry_run=dry_run)
