"""`holdfast node cordon|uncordon`: the commands before and after the restart of a node or a host."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Final

import click
from holdfast._shared.status.overview import Overview
from holdfast._shared.status.problems import group_name

from holdfast_cli.admin import hosts
from holdfast_cli.admin.node_settings import NEXT_STEP, change_node
from holdfast_cli.admin.readiness import Readiness, dependent_groups
from holdfast_cli.admin.waiting import Step, wait_until_done
from holdfast_cli.calls import ask, sendable
from holdfast_cli.commands import EXIT_REFUSED, CommandError, Options, cluster_options, dry_run_option, verb
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.lazy import polling, survey
from holdfast_cli.output import age_text
from holdfast_cli.parameters import MILLISECONDS

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.v1.placement_pb2 import Node, SetNodeRequest

_CORDON = """
# Before restarting cache-3: check that it is safe to stop, and keep its replicas from being replaced
$ holdfast node cordon cache-3

# Cordon only node 3, for longer, and without the safety check
$ holdfast node cordon 3 --for 2h
"""

_UNCORDON = """
# After restarting cache-3: wait until its nodes have caught up, then end the cordon
$ holdfast node uncordon cache-3

# End the cordon or drain of node 3 immediately
$ holdfast node uncordon 3
"""

CORDON_MS: Final = 10 * 60_000
"""A cordon is for maintenance. To take a node out of service for longer, drain it."""
SETTLE_S: Final = 5.0
"""An election or a replica that lags for less time does not keep a host from being cordoned."""
NAMED_MAX: Final = 3


def register(group: click.Group) -> None:
    """Registers the commands."""
    verb(group, "cordon", _CORDON)(cordon)
    verb(group, "uncordon", _UNCORDON)(uncordon)


@hosts.node_argument
@click.option(
    "--for", "for_ms", type=MILLISECONDS, default=CORDON_MS, metavar="DURATION",
    help="How long the cordon lasts, such as 30s, 10m or 2h. Default: 10m.",
)  # fmt: skip
@click.option(
    "--force", is_flag=True, help="Cordon a host even if stopping it now would make a shard unavailable."
)
@dry_run_option
@cluster_options
def cordon(options: Options, node: int | str, for_ms: int, force: bool, dry_run: bool) -> None:
    """Cordons a node, or all nodes of a host, for maintenance such as a rolling restart.

    While a node is cordoned, the planner gives it no new replicas, and does not replace its replicas if it
    goes down. The node keeps the replicas it has and continues to serve them.

    If NODE is a host or HOST:PORT, the command first checks that it is safe to stop. It refuses if stopping
    it now would make a shard unavailable because other replicas are down, lagging or cordoned. A shard that
    always depends on this host, such as one with a single replica, only causes a warning.
    """
    if not for_ms:
        raise click.UsageError("--for must be more than 0; `holdfast node uncordon` ends a cordon")
    with sendable():
        request = pb.SetNodeRequest(cordon_ms=for_ms, dry_run=dry_run)
    until = time.strftime("%H:%M:%S", time.localtime(time.time() + for_ms / 1000))
    what = f"is cordoned for {age_text(for_ms / 1000)}, until {until}"
    if isinstance(node, int):
        change_node(options, _for_node(request, node), f"node {node} {what}")
        return

    async def work(admin: Connection) -> tuple[list[Node], list[str]]:
        own = hosts.named(node, await hosts.all_nodes(admin))
        warnings = await _check_may_stop(admin, node, {each.id for each in own}, force=force)
        return await _set_each(admin, own, request, "cordoned"), warnings

    changed, warnings = ask(options, work, writes=not dry_run, next_step=NEXT_STEP)
    hosts.print_changed(options, node, changed, what, *warnings, dry_run=dry_run)


async def _check_may_stop(admin: Connection, name: str, own: set[int], *, force: bool) -> list[str]:
    """Returns warnings. Raises CommandError."""
    readiness, deadline = Readiness(), time.monotonic() + SETTLE_S

    def is_decided(overview: Overview) -> bool:
        return not any(readiness.obstacles(overview, own)) or time.monotonic() > deadline

    overview = await polling.poll(partial(survey.overview, admin, with_disks=True), is_decided)
    warnings = []
    if obstacles := list(readiness.obstacles(overview, own)):
        warnings.append(f"without {name}, {_some(obstacles, '; ')}")
        if not force:
            advice = "Bring those nodes back and uncordon them first, or use --force"
            raise CommandError(f"{warnings[0]}. {advice}; nothing was changed", EXIT_REFUSED)
    if dependent := [group_name(group) for group in dependent_groups(overview, own)]:
        warnings.append(
            f"these have no majority without {name}, and will be unavailable while it is down:"
            f" {_some(dependent, ', ')}"
        )
    return warnings


@hosts.node_argument
@click.option(
    "--wait/--no-wait", "wait", default=None,
    help="First wait until the nodes serve and have caught up. Default: wait, unless NODE is an id.",
)  # fmt: skip
@dry_run_option
@cluster_options
def uncordon(options: Options, node: int | str, wait: bool | None, dry_run: bool) -> None:
    """Ends a cordon or a drain, so that a node, or all nodes of a host, get replicas again.

    If NODE is a host or HOST:PORT, the command first waits until its nodes serve all their replicas and have
    caught up. In a rolling restart, you can then restart the next host.
    """
    if (isinstance(node, str) if wait is None else wait) and not dry_run:
        continues = f"nothing was changed; `holdfast node uncordon {node} --wait` waits again"
        ask(options, partial(_wait_until_back, node=node), continues=continues)
    request = pb.SetNodeRequest(cordon_ms=0, draining=False, dry_run=dry_run)
    if isinstance(node, int):
        change_node(options, _for_node(request, node), f"node {node} gets replicas again")
        return

    async def work(admin: Connection) -> tuple[list[Node], list[int]]:
        own = hosts.named(node, await hosts.all_nodes(admin))
        return await _set_each(admin, own, request, "uncordoned"), [each.id for each in own if each.draining]

    changed, drained = ask(options, work, writes=not dry_run, next_step=NEXT_STEP)
    ended = f"; the drain of {hosts.ids_text(drained)} has ended" if drained else ""
    hosts.print_changed(options, node, changed, f"gets replicas again{ended}", dry_run=dry_run)


async def _wait_until_back(admin: Connection, node: int | str) -> None:
    readiness = Readiness()
    advice = f"to let the planner replace nodes that will not return: holdfast node uncordon {node} --no-wait"

    async def read() -> Step:
        overview = await survey.overview(admin, with_disks=True)
        hosts.check_placed(overview.nodes)
        own = {node} if isinstance(node, int) else {each.id for each in hosts.named(node, overview.nodes)}
        missing = list(readiness.missing(overview, own))
        text = _some(missing, "; ") or "ready"
        return Step(len(own) - len(missing), len(own), text, not missing, advice if missing else "")

    await wait_until_done(read, lambda step: step, f"node {node}" if isinstance(node, int) else node)


async def _set_each(admin: Connection, own: list[Node], request: SetNodeRequest, done: str) -> list[Node]:
    return await hosts.change_each(
        own, lambda node: admin.set_node(_for_node(request, node.id)), done, dry_run=request.dry_run
    )


def _for_node(request: SetNodeRequest, node: int) -> SetNodeRequest:
    with sendable():
        addressed = pb.SetNodeRequest(node=node)
    addressed.MergeFrom(request)
    return addressed


def _some(texts: list[str], separator: str) -> str:
    more = len(texts) - NAMED_MAX
    return separator.join(texts[:NAMED_MAX]) + (f" (and {more} more)" if more > 0 else "")
