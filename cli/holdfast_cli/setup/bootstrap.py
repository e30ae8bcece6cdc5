"""`holdfast cluster init`: asks the first host to bootstrap the cluster, and waits for the others to join.

The node checks that all hosts are empty (holdfast_node/process/waiting.py). It cannot know that they once had
data, so the context remembers how far this command has come.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import click
from holdfast._admin import failures as admin_failures
from holdfast._shared import retry
from holdfast._shared.hosts import HostRule, host_of, peer_address
from holdfast.errors import HoldfastError, Reason
from holdfast.types import Outcome

from holdfast_cli import context_file
from holdfast_cli.calls import call_admin
from holdfast_cli.commands import EXIT_REFUSED, EXIT_UNKNOWN, CommandError, Options, cluster_options, note
from holdfast_cli.lazy import asyncio, backup_pb2, polling
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.output import print_notes, print_result, warn
from holdfast_cli.parameters import SECONDS

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection

EXAMPLES = """
# Bootstrap the cluster of the current context
$ holdfast cluster init

# After losing all disks, bootstrap it again so that you can restore a backup
$ holdfast cluster init --restore
"""

REPLICAS: Final = 3

_UNFINISHED: Final = ("begun", "founded", "restoring")
"""The states that a context records for an unfinished bootstrap.

In "begun" the bootstrap request may have reached a node, and in "founded" replicas may still be missing.
"restoring" replaces both if --restore was given.
"""


class Result(NamedTuple):
    """The JSON output of `cluster init`. `founded` says whether this run bootstrapped the cluster."""

    cluster_id: str
    founded: bool
    rights: bool


@click.option(
    "--restore", is_flag=True, help="Do not serve until `holdfast backup restore` has run. Implies --again."
)
@click.option(
    "--again", is_flag=True, help="Bootstrap the cluster even though it existed before and has lost its data."
)
@click.option(
    "--wait", "wait_s", type=SECONDS, default="2m", help="Timeout for the whole command. Default: 2m."
)
@cluster_options
def init(options: Options, restore: bool, again: bool, wait_s: float) -> None:
    """Bootstraps the cluster, once all its hosts answer and are empty.

    The command waits until all hosts have joined and hold their replicas. With TLS, access control is on from
    the start. You need the certificate of the user admin, or the admin.sock of the host whose address sorts
    first.

    It is safe to run again: it finishes an interrupted bootstrap, and otherwise leaves an existing cluster
    unchanged.
    """
    bootstrap = _Bootstrap(options, wait_s, restore=restore, again=again or restore)
    result = call_admin(options, bootstrap.run, writes=True, continues=f"to finish, {bootstrap.remedy()}")
    what = "is bootstrapped" if result.founded else "already exists"
    text = f"cluster {result.cluster_id} {what}; access control is {'on' if result.rights else 'off'}"
    print_result(options, result._asdict(), text)
    if bootstrap.awaits_restore:
        print_notes(options, "It serves no keys yet. Next: holdfast backup restore")
        return
    if restore:
        warn(
            options,
            "the cluster is serving, and is not waiting for a restore: it has already been restored, or was"
            " bootstrapped without --restore",
        )
    if not result.rights and options.tls:
        warn(
            options,
            "every client with a certificate from the CA may do everything until you run"
            " `holdfast auth enable`",
        )


class _Bootstrap:
    """Runs the steps of `holdfast cluster init`.

    Each step returns what it is still waiting for, or an empty string when it is done.
    """

    def __init__(self, options: Options, wait_s: float, *, restore: bool, again: bool) -> None:
        context = options.context
        self._context = context.name if context and context.endpoints == options.endpoints else ""
        self._state = context_file.init_state(self._context) if self._context else ""
        self._deadline = time.monotonic() + wait_s
        self._restore, self._again = restore, again
        self._has_bootstrapped = self.awaits_restore = False
        self._seeds: Sequence[str] = ()

    def remedy(self) -> str:
        if self._restore:
            return "run `holdfast cluster init --restore` again"
        return "run `holdfast cluster init` again"

    async def run(self, admin: Connection) -> Result:
        self._seeds = [address for address in admin.endpoints if not address.startswith("unix:")]
        await self._repeat(partial(self._bootstrap, admin))
        if self._state == "begun":
            self._remember("founded")
        if self._state in _UNFINISHED:
            await self._repeat(partial(self._missing_replicas, admin))
        response = await admin.get_catalog(backup_pb2.GetCatalogRequest())
        self.awaits_restore = response.restore.whole_cluster
        self._remember("done")
        return Result(response.catalog.cluster_id, self._has_bootstrapped, response.catalog.access_enabled)

    async def _repeat(self, step: Callable[[], Awaitable[str]]) -> None:
        said, quiet_until = "", time.monotonic() + 5
        while True:
            try:
                missing = await step()
            except HoldfastError as error:
                if not _is_transient(error):
                    raise
                missing = error.message
            if not missing:
                return
            if time.monotonic() > self._deadline:
                code = EXIT_UNKNOWN if self._state in _UNFINISHED else EXIT_REFUSED
                advice = f"`journalctl -u holdfast` on a host shows why; {self.remedy()}"
                sentence = missing if missing.endswith("?") else f"{missing}."
                raise CommandError(f"{sentence} {advice}", code)
            if missing != said and time.monotonic() > quiet_until:
                note(f"waiting: {(said := missing)}")
            await asyncio.sleep(polling.POLL_S)

    def _remember(self, state: str) -> None:
        if self._context and state != self._state:
            with context_file.changing() as document:
                document["contexts"][self._context]["init"] = state
        self._state = state

    async def _bootstrap(self, admin: Connection) -> str:
        request = pb.InitClusterRequest(dry_run=True, restore=self._restore)
        calls = (admin.at(address).init_cluster(request) for address in admin.endpoints)
        answers = await asyncio.gather(*calls, return_exceptions=True)
        failures = [answer for answer in answers if isinstance(answer, BaseException)]
        if any(map(_has_data, failures)):
            return ""
        for failure in failures:
            if not _is_transient(failure):
                raise failure
        if failures:
            return _silent_hosts(dict(zip(admin.endpoints, answers, strict=True)))
        if self._state not in ("", "begun") and not self._again:
            raise CommandError(
                f"all hosts are empty, but the cluster of context {self._context} existed before: mount"
                " their disks, and restart them. If its data is lost, add --restore or --again",
                EXIT_REFUSED,
            )
        responses = [answer for answer in answers if not isinstance(answer, BaseException)]
        routes = {answer.address: address for answer, address in zip(responses, admin.endpoints, strict=True)}
        self._seeds, before = responses[0].seeds, self._state
        self._remember("restoring" if self._restore else "begun")
        try:
            first = admin.at(routes.get(self._seeds[0], self._seeds[0]))
            await first.init_cluster(pb.InitClusterRequest(restore=self._restore))
        except HoldfastError as error:
            if error.outcome is Outcome.REFUSED:
                self._remember(before)
            raise
        self._has_bootstrapped = True
        return ""

    async def _missing_replicas(self, admin: Connection) -> str:
        nodes = (await admin.list_nodes(pb.ListNodesRequest())).nodes
        if missing := _missing_nodes(self._seeds, nodes):
            return missing
        if len(self._seeds) < REPLICAS:
            return ""
        hosts = min(REPLICAS, len(set(map(host_of, self._seeds))))
        response = await admin.get_map(pb.GetMapRequest())
        for shard in (response.placement, *response.map.shards):
            addresses = {replica.node: replica.address for replica in shard.replicas}
            rule = HostRule(addresses, addresses)
            if len(addresses) < REPLICAS or len(rule.counts(addresses)) < hosts or rule.excess(addresses):
                return "the replicas are not on all hosts yet"
        return ""


def _silent_hosts(answers: Mapping[str, object]) -> str:
    """Describes the endpoints whose answer to InitCluster is an error."""
    reasons = [
        f"{address} {admin_failures.why_unanswered(answer)}"
        for address, answer in answers.items()
        if isinstance(answer, HoldfastError)
    ]
    ready = len(answers) - len(reasons)
    return f"{ready} of {len(answers)} hosts are ready, and all must be: {'; '.join(reasons)}"


def _missing_nodes(seeds: Sequence[str], nodes: Sequence[pb.Node]) -> str:
    """Describes the hosts that have not joined or are not up, or returns an empty string.

    A node joins through the main port, and is up once it is connected through the peer port.
    """
    members = {node.address: node for node in nodes if not (node.expected or node.replaced)}
    if missing := [seed for seed in seeds if seed not in members]:
        return f"{', '.join(missing)} {'has' if len(missing) == 1 else 'have'} not joined"
    for address, node in members.items():
        if node.state != pb.Node.STATE_UP:
            peer = peer_address(address, node.peer_port)
            return f"{address} has joined, but is not up: it must run, and the other hosts must reach {peer}"
    return ""


def _has_data(failure: BaseException) -> bool:
    """Returns whether a failure of InitCluster shows that the node already has data."""
    return isinstance(failure, HoldfastError) and failure.reason is Reason.CONDITION_FAILED


def _is_transient(failure: BaseException) -> bool:
    return isinstance(failure, HoldfastError) and (retry.is_transient(failure.reason) or _has_data(failure))
