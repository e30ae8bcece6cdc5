"""`holdfast node cordon|uncordon`: the commands to run around the restart of a node or host."""

from __future__ import annotations

import random
import time
from functools import partial
from typing import TYPE_CHECKING, Final

import click
from holdfast._shared.status.readiness import Readiness, first_few, is_unsafe
from holdfast.errors import HoldfastError
from holdfast.types import Outcome

from holdfast_cli.admin import hosts
from holdfast_cli.admin.node_settings import NEXT_STEP, change_node
from holdfast_cli.admin.waiting import Step, wait_until_done
from holdfast_cli.calls import call_admin, sendable
from holdfast_cli.commands import (
    EXIT_REFUSED,
    EXIT_UNKNOWN,
    CommandError,
    Options,
    cluster_options,
    dry_run_option,
    note,
    subcommand,
)
from holdfast_cli.lazy import asyncio, polling, survey
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.output import age_text
from holdfast_cli.parameters import MILLISECONDS

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast._shared.status.overview import Overview
    from holdfast.v1.placement_pb2 import CordonHostRequest, CordonHostResponse, Node, SetNodeRequest

_CORDON = """
# Before restarting cache-3: check that it is safe to stop, and keep its replicas from being replaced
$ holdfast node cordon cache-3

# In a playbook that runs on all hosts at once: wait for this host's turn
$ holdfast node cordon cache-3 --wait

# Cordon only node 3, and for longer
$ holdfast node cordon 3 --for 2h
"""

_UNCORDON = """
# After restarting cache-3: wait until its nodes have caught up, then end the cordon
$ holdfast node uncordon cache-3

# End the cordon or drain of node 3 immediately
$ holdfast node uncordon 3
"""

CORDON_MS: Final = 10 * 60_000
"""The default duration of a cordon. To take a node out of service for longer, drain it."""
DOWN_S_MAX: Final = CORDON_MS / 1000
"""How long `uncordon` waits for a node that is down, unless its cordon lasts longer."""
SETTLE_S: Final = 5.0
"""How long a refused cordon is retried, so that an election or brief lag does not fail it."""
RETRY_PAUSE_S: Final = 0.3
"""The longest pause between attempts, per host, because all hosts may be waiting at once."""


def register(group: click.Group) -> None:
    subcommand(group, "cordon", _CORDON)(cordon)
    subcommand(group, "uncordon", _UNCORDON)(uncordon)


@hosts.node_argument
@click.option(
    "--for", "for_ms", type=MILLISECONDS, default=CORDON_MS, metavar="DURATION",
    help="How long the cordon lasts, such as 30s, 10m or 2h. Default: 10m.",
)  # fmt: skip
@click.option("--force", is_flag=True, help="Cordon even if stopping it now would make a shard unavailable.")
@click.option(
    "--wait",
    is_flag=True,
    help="Wait until the host can safely stop, and is not already cordoned or draining.",
)
@dry_run_option
@cluster_options
def cordon(options: Options, node: int | str, for_ms: int, force: bool, wait: bool, dry_run: bool) -> None:
    """Cordons a node, or all nodes of a host, for maintenance such as a rolling restart.

    While a node is cordoned, the planner gives it no new replicas, and does not replace its replicas if it
    goes down. The node keeps the replicas it has and continues to serve them.

    The cluster grants the cordon only if it is safe to stop, even if several hosts ask at once. It refuses if
    stopping now would make a shard unavailable because other replicas are down, lagging or cordoned. A shard
    that always depends on this host, such as one with a single replica, only causes a warning.
    """
    if not for_ms:
        raise click.UsageError("--for must be more than 0; `holdfast node uncordon` ends a cordon")
    if isinstance(node, int):
        if wait:
            raise click.UsageError(f"--wait needs a host or HOST:PORT: see `holdfast node show {node}`")
        with sendable():
            by_id = pb.SetNodeRequest(node=node, cordon_ms=for_ms, force=force, dry_run=dry_run)
        change_node(options, by_id, f"node {node} {_cordoned_text(for_ms)}")
        return
    with sendable():
        request = pb.CordonHostRequest(
            host=node, cordon_ms=for_ms, force=force, dry_run=dry_run, exclusive=wait and not force
        )
    work = partial(_request_until_granted, request=request, wait=wait)
    granted = call_admin(options, work, writes=not dry_run, next_step=NEXT_STEP, if_unknown=_if_unknown(node))
    hosts.print_changed(
        options, node, granted.nodes, _cordoned_text(for_ms), *granted.warnings, dry_run=dry_run
    )


def _cordoned_text(for_ms: int) -> str:
    until = time.strftime("%H:%M:%S", time.localtime(time.time() + for_ms / 1000))
    return f"is cordoned for {age_text(for_ms / 1000)}, until {until}"


def _if_unknown(host: str) -> str:
    return f"Do not stop the host. If no one else has cordoned it, run `holdfast node uncordon {host}`"


class _Attempts:
    """Tracks the repeated attempts to cordon a host.

    It distinguishes the cordons that an interrupted attempt left behind from cordons that someone else set.

    Attributes:
        nodes: All nodes, as they were before this command could have changed any.
        may_be_stored: Whether an attempt with an unknown outcome may have cordoned some of the nodes.
    """

    def __init__(self, admin: Connection, request: CordonHostRequest) -> None:
        self._admin, self._request = admin, request
        self._is_exclusive = request.exclusive
        self.nodes: list[Node] = []
        self.may_be_stored = False

    async def attempt(self) -> CordonHostResponse:
        admin, request = self._admin, self._request
        if not self.may_be_stored:
            self.nodes = await hosts.all_nodes(admin)
        own = hosts.named(request.host, self.nodes)
        uncordoned = [each for each in own if not _is_cordoned(each)]
        was_free = len(uncordoned) == len(own) and not any(each.draining for each in own)
        request.exclusive = self._is_exclusive and not (self.may_be_stored and was_free)
        try:
            return await admin.cordon_host(request)
        except HoldfastError as failure:
            self.may_be_stored |= failure.outcome is Outcome.UNKNOWN and not request.dry_run
            if self.may_be_stored and is_unsafe(failure):
                # Two hosts whose attempts were both interrupted would otherwise wait for each other.
                for node in uncordoned:
                    await admin.set_node(pb.SetNodeRequest(node=node.id, cordon_ms=0))
                self.may_be_stored = False
            raise


async def _request_until_granted(
    admin: Connection, request: CordonHostRequest, wait: bool
) -> CordonHostResponse:
    """Requests a cordon until it is granted. Without `wait`, a refusal is final after SETTLE_S.

    The request is also retried after a node failure, because the restart of another host can interrupt any
    attempt.
    """
    if not wait:
        await hosts.all_nodes(admin)  # fails quickly if the cluster cannot be reached
    attempts = _Attempts(admin, request)
    deadline, last_reason = time.monotonic() + SETTLE_S, ""
    while True:
        try:
            return await polling.until_answered(attempts.attempt)
        except HoldfastError as failure:
            if not (is_unsafe(failure) and (wait or time.monotonic() < deadline)):
                raise _final_error(failure, request.host, may_be_stored=attempts.may_be_stored) from None
            if wait and failure.message != last_reason:
                last_reason = failure.message
                note(f"waiting: {last_reason}")
        pause_s = RETRY_PAUSE_S * (len(hosts.by_host(attempts.nodes)) if wait else 1)
        await asyncio.sleep(random.uniform(0, pause_s))  # so that competing hosts do not retry in step


def _final_error(failure: HoldfastError, host: str, *, may_be_stored: bool) -> Exception:
    if may_be_stored:
        message = f"{failure.message}. Some of its nodes may be cordoned. {_if_unknown(host)}"
        return CommandError(message, EXIT_UNKNOWN, failure)
    if is_unsafe(failure):
        advice = "Bring those nodes back and uncordon them first, or use --wait or --force"
        return CommandError(f"{failure.message}. {advice}; nothing was changed", EXIT_REFUSED)
    return failure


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
    caught up. In a rolling restart, you can then restart the next host. The command fails, and changes
    nothing, if a node stays down for 10 minutes and its cordon has expired.
    """
    if (isinstance(node, str) if wait is None else wait) and not dry_run:
        continues = f"nothing was changed; `holdfast node uncordon {node} --wait` waits again"
        call_admin(options, partial(_wait_until_back, node=node), continues=continues)
    request = pb.SetNodeRequest(cordon_ms=0, draining=False, dry_run=dry_run)
    if isinstance(node, int):
        change_node(options, _for_node(request, node), f"node {node} gets replicas again")
        return

    async def work(admin: Connection) -> tuple[list[Node], list[int]]:
        own = hosts.named(node, await hosts.all_nodes(admin))

        async def lift(each: Node) -> object:
            # The next host may get its cordon, and stop, before all nodes of this one are uncordoned.
            return await polling.until_answered(partial(admin.set_node, _for_node(request, each.id)))

        changed = await hosts.change_each(own, lift, "uncordoned", dry_run=dry_run)
        return changed, [each.id for each in own if each.draining]

    changed, drained = call_admin(options, work, writes=not dry_run, next_step=NEXT_STEP)
    ended = f"; the drain of {hosts.ids_text(drained)} has ended" if drained else ""
    hosts.print_changed(options, node, changed, f"gets replicas again{ended}", dry_run=dry_run)


def _is_cordoned(node: Node) -> bool:
    return node.cordoned_until_ms > 1000 * time.time()


async def _wait_until_back(admin: Connection, node: int | str) -> None:
    readiness = Readiness()
    advice = f"to let the planner replace nodes that will not return: holdfast node uncordon {node} --no-wait"
    last_up: dict[int, float] = {}

    def check_returning(overview: Overview, member: Node) -> None:
        now = time.monotonic()
        why = readiness.why_unready(overview, member.id, groups=())
        if not why or member.id not in last_up:
            last_up[member.id] = now
        elif now - last_up[member.id] >= DOWN_S_MAX and not _is_cordoned(member):
            raise CommandError(
                f"node {member.id} {why} after {age_text(now - last_up[member.id])}; nothing was changed."
                " Repair or replace it before you restart another host",
                EXIT_REFUSED,
            )

    async def read() -> Step:
        overview = await survey.overview(admin, with_disks=True)
        hosts.check_placed(overview.nodes)
        own = {node} if isinstance(node, int) else {each.id for each in hosts.named(node, overview.nodes)}
        for member in overview.nodes:
            if member.id in own and not (member.replaced or member.expected):
                check_returning(overview, member)
        missing = list(readiness.missing(overview, own))
        text = first_few(missing, "; ") or "ready"
        return Step(len(own) - len(missing), len(own), text, not missing, [advice] if missing else [])

    await wait_until_done(read, lambda step: step, f"node {node}" if isinstance(node, int) else node)


def _for_node(request: SetNodeRequest, node: int) -> SetNodeRequest:
    with sendable():
        addressed = pb.SetNodeRequest(node=node)
    addressed.MergeFrom(request)
    return addressed
