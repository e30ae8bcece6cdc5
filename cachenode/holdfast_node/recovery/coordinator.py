"""Plans a recovery, and takes all survivors through its steps. It runs on the node that was asked.

    close     survivors refuse the lost nodes, and stop the placement group and the shards that are not kept
    switch    they serve clients under a new incarnation
    rebuild   each range that is not kept gets a new group, on the node with its best replica
    start     the new placement group is created here, with the new map: the step that decides
    finish    survivors take the map, and remove the closed groups

Invariant: the coordinator keeps no state. An interrupted attempt leaves closed groups, and running groups
with higher ids. The next attempt, on any survivor, decides again from what the nodes hold.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Container, Iterable, Mapping
from typing import NamedTuple

from holdfast._shared.documents.groups import Groups
from holdfast._shared.floor import LEVEL_MIN
from holdfast._shared.protocol.shard_messages import shard_message
from holdfast._shared.text import group_text
from holdfast.errors import HoldfastError, MethodNotSupportedError, Reason, error
from holdfast.types import Outcome as CallOutcome
from holdfast_raft.platform.disk_errors import explain

from holdfast_node.gather_all import gather_all
from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.node.node import NodeCore
from holdfast_node.placement import node_messages
from holdfast_node.placement.cluster import ids
from holdfast_node.placement.controller import metadata_of
from holdfast_node.placement.nodes import NODE_ID_MAX
from holdfast_node.recovery.new_cluster import new_cluster, newest_permissions
from holdfast_node.recovery.outcome import Outcome, Surveys, decide, given_up, known_by
from holdfast_node.recovery.survivor import Survivor
from holdfast_node.v1 import recovery_pb2 as pb

log = logging.getLogger(__name__)

Step = pb.RecoveryStep
Send = Callable[[str, Step, float], Awaitable[pb.RecoverySurvey]]
"""Sends a step to the node at an address, with a timeout in seconds. Raises HoldfastError."""

UNLINKED_S, LINKED_S = 3.0, 10.0
"""How long a node may take to answer the first request, without and with a link to this node."""
STEP_S = 600.0


class Surveyed(NamedTuple):
    """The outcome of a survey of the nodes.

    Attributes:
        requested_ms: The wall clock time just before the surveys were requested. Subtracting a replica's
            age gives the time up to which its data is complete.
    """

    outcome: Outcome
    requested_ms: int
    addresses: Mapping[int, str]


class Coordinator:
    """Plans a recovery and drives all surviving nodes through it."""

    def __init__(
        self,
        core: NodeCore,
        survivor: Survivor,
        directory: DataDirectory,
        send: Send,
        is_alive: Callable[[str], Awaitable[bool]],
    ) -> None:
        """Creates the coordinator.

        `is_alive` returns whether an address answers at all, even with a refusal.
        """
        self._core = core
        self._survivor = survivor
        self._directory = directory
        self._send = send
        self._is_alive = is_alive
        self._wall_ms = core.driver.clock.wall_ms
        self._lock = asyncio.Lock()

    async def plan(self) -> Surveyed:
        """Plans a recovery by surveying every node that any responding node knows.

        This changes nothing. Raises HoldfastError.
        """
        me = self._core.node
        answers, queried = {me: self._survivor.survey()}, {me}
        addresses = _named_nodes(answers) | self._core.addresses.peers_of(me)
        while pending := sorted(addresses.keys() - queried):
            surveys = await gather_all(self._first_answer(node, addresses[node]) for node in pending)
            answers |= {
                node: survey for node, survey in zip(pending, surveys, strict=True) if survey is not None
            }
            queried.update(pending)
            addresses = _named_nodes(answers) | addresses
        # The survey is repeated because unresponsive nodes have taken seconds, which would count as lost
        # time.
        surveyed = await self._survey(Step(), answers.keys(), addresses)
        _check(surveyed.outcome, me)
        self._check_programs(surveyed.outcome)
        return surveyed

    def _check_programs(self, outcome: Outcome) -> None:
        """Raises HoldfastError if a survivor runs a program that this node would not admit as a peer."""
        for node, survey in outcome.surveys.items():
            # A program that names no level knows at most that of the floor.
            if (survey.program_level or LEVEL_MIN) < self._directory.program_level_min:
                raise _refusal(f"node {node} runs an older version: upgrade it, or stop it")

    async def _first_answer(self, node: int, address: str) -> pb.RecoverySurvey | None:
        """Fetches a node's recovery survey, or returns None if no node or a different one answers."""
        timeout_s = LINKED_S if self._core.driver.is_connected(node) else UNLINKED_S
        try:
            survey = await self._send(address, Step(), timeout_s)
        except HoldfastError as exc:
            if node in self._survivor.latest().lost or not await self._is_alive(address):
                return None
            is_old = isinstance(exc, MethodNotSupportedError)
            advice = "Upgrade it" if is_old else "Use it as the endpoint, repair it"
            raise _refusal(
                f"node {node} at {address} cannot take part: {exc.message}. {advice}, or stop it"
            ) from None
        directory = self._directory
        if met := directory.incarnation_of(node):
            is_ours = survey.node.incarnation == met
        else:
            incarnations = {survey.cluster_incarnation, survey.attempt.incarnation} - {0}
            is_ours = bool(
                incarnations & {directory.cluster_incarnation, self._survivor.latest().incarnation}
            )
        is_same = (survey.cluster_id, survey.node.id) == (directory.identity.cluster_id, node)
        return survey if is_same and is_ours else None

    async def apply(self, plan: str, off: Iterable[int]) -> Surveyed | None:
        """Runs the recovery plan, or returns None if it was already applied. Raises HoldfastError."""
        async with self._lock:
            first = await self.plan()
            outcome = first.outcome
            if not outcome.unfinished and plan and self._survivor.latest().plan == plan:
                return None
            _check_plan(outcome, plan, set(off))
            peers = self._core.addresses.peer_addresses()
            attempt = pb.RecoveryAttempt(
                plan=plan,
                incarnation=self._next_incarnation(outcome),
                lost=sorted(outcome.lost | given_up(outcome.surveys)),
                lost_addresses=[peers[node] for node in sorted(outcome.lost) if node in peers],
            )
            log.warning("recovery.begun plan=%s lost=%s", plan, sorted(outcome.lost))
            try:
                return await self._carry_out(attempt, first)
            except HoldfastError as exc:
                message = (
                    f"the recovery has stopped halfway: {exc.message}. Nothing more is lost by that."
                    " Remove the cause, and run `holdfast recover plan` to continue"
                )
                raise error(Reason.STOPPED, message, outcome=CallOutcome.UNKNOWN) from None

    def _next_incarnation(self, outcome: Outcome) -> int:
        """Returns a new incarnation, based on the time in microseconds and above all earlier ones.

        Its low bits are this node's id.
        """
        seen = (max(each.cluster_incarnation, each.attempt.incarnation) for each in outcome.surveys.values())
        return (max(1000 * self._wall_ms(), *seen) | NODE_ID_MAX) + 1 + self._core.node

    async def _carry_out(self, attempt: pb.RecoveryAttempt, first: Surveyed) -> Surveyed:
        me, nodes, addresses = self._core.node, first.outcome.surveys.keys(), first.addresses
        final = await self._close(attempt, first)
        outcome = final.outcome
        _check(outcome, me)
        state, groups, revision = new_cluster(outcome, attempt, me, await self._groups(outcome, addresses))
        await gather_all(
            self._run_step(n, addresses, Step(kind=Step.KIND_SWITCH, attempt=attempt)) for n in nodes
        )

        async def rebuild(node: int) -> None:
            for group, (_, source, _) in zip(groups, outcome.rebuilt, strict=True):
                if state.shards[group].replicas == (node,):
                    step = Step(kind=Step.KIND_REBUILD, attempt=attempt, revision=revision)
                    step.shard.CopyFrom(shard_message(state.entry(state.shards[group])))
                    step.source = 0 if source is None else source.entry.group
                    await self._run_step(node, addresses, step)

        await gather_all(rebuild(node) for node in nodes)
        metadata = node_messages.encode(metadata_of(state, state.shard_map()))
        await _named(me, self._survivor.start_placement(attempt, state))
        finish = Step(kind=Step.KIND_FINISH, attempt=attempt, metadata=metadata)
        await gather_all(self._run_step(node, addresses, finish) for node in nodes)
        return final

    async def _groups(self, outcome: Outcome, addresses: Mapping[int, str]) -> dict[str, Groups]:
        """Fetches the newest groups of devices of each namespace."""
        return {
            name: Groups.of((await self._run_step(node, addresses, Step(groups_of=name))).groups)
            for name, node in outcome.holders_of_groups().items()
        }

    async def _close(self, attempt: pb.RecoveryAttempt, first: Surveyed) -> Surveyed:
        """Stops groups on the surviving nodes until a survey shows that all remaining ones can be kept.

        After the first round, nodes ignore the placement leader's orders, so the second round sees every Seal
        that can ever be committed.
        """
        nodes, step = first.outcome.surveys.keys(), Step(kind=Step.KIND_CLOSE, attempt=attempt)
        before = await self._survey(step, nodes, first.addresses)
        running = {each.entry.group for each in before.outcome.held if not each.status.closed}
        while True:
            surveyed = await self._survey(step, nodes, first.addresses, running)
            closing = surveyed.outcome.to_close()
            if all(each.status.closed for each in surveyed.outcome.held if each.entry.group in closing):
                return surveyed
            step.attempt.closed[:] = sorted(closing)

    async def _survey(
        self, step: Step, nodes: Iterable[int], addresses: Mapping[int, str], running: Container[int] = ()
    ) -> Surveyed:
        requested_ms, numbers = self._wall_ms(), list(nodes)
        surveys = await gather_all(self._run_step(node, addresses, step) for node in numbers)
        return Surveyed(decide(dict(zip(numbers, surveys, strict=True)), running), requested_ms, addresses)

    async def _run_step(self, node: int, addresses: Mapping[int, str], step: Step) -> pb.RecoverySurvey:
        if node == self._core.node:
            return await _named(node, self._survivor.run_step(step))
        return await _named(node, self._send(addresses[node], step, STEP_S if step.kind else LINKED_S))


def _named_nodes(answers: Surveys) -> dict[int, str]:
    """Returns the addresses of the members, and of nodes that may have joined since."""
    strangers = {node: address for each in answers.values() for node, address in each.strangers.items()}
    return strangers | known_by(answers).addresses()


def _check(outcome: Outcome, me: int) -> None:
    """Raises HoldfastError if the recovery is unsafe or impossible.

    For example, a supposedly lost node is alive, a source replica has stopped, or disk space is short.
    """
    if me not in outcome.surveys:
        raise _refusal(f"node {me} is no longer a member of the cluster: use another endpoint")
    missing = outcome.lost - given_up(outcome.surveys)
    for node, survey in outcome.surveys.items():
        if alive := sorted(missing.intersection(survey.connected)):
            raise _refusal(
                f"node {alive[0]} is alive: it does not answer node {me}, but is connected to node {node}."
                " If it is starting or stopping, try again. Otherwise repair the network, or stop it"
            )
    if not outcome.plan_id():
        return
    for source in filter(None, (each.source for each in outcome.rebuilt)):
        if source.status.stopped:
            raise _refusal(
                f"the only replica of {group_text(source.entry.group, source.entry.namespace)} has stopped:"
                f" {source.status.stopped}. Restart node {source.node}"
            )
    for node, survey in outcome.surveys.items():
        sources = {each.source.entry.group: each.source for each in outcome.rebuilt if each.source}
        needed = sum(source.status.snapshot_bytes for source in sources.values() if source.node == node)
        if needed > survey.free_bytes:
            raise _refusal(
                f"node {node} needs {needed >> 20} MiB of disk space for the new snapshots, and has"
                f" {survey.free_bytes >> 20} MiB: free some"
            )
    if newest_permissions(outcome) is None:
        raise _refusal("no survivor has the users and roles: save the keys, and restore a backup")


def _check_plan(outcome: Outcome, plan: str, off: set[int]) -> None:
    if not outcome.plan_id():
        raise _refusal("every shard has a majority now, so there is nothing to recover")
    if plan != outcome.plan_id():
        raise _refusal(f"plan {plan[:20]!r} is out of date: run `holdfast recover plan` again", "id")
    if unconfirmed := sorted(outcome.lost - off):
        raise _refusal(
            f"confirm that nodes {ids(unconfirmed)} are switched off: the plan gives them up", "off"
        )
    if answering := sorted(off & outcome.surveys.keys()):
        raise _refusal(f"nodes {ids(answering)} are not off: they answer", "off")


def _refusal(message: str, field: str = "") -> HoldfastError:
    return error(Reason.CONDITION_FAILED, message, field=field)


async def _named[T](node: int, work: Awaitable[T]) -> T:
    try:
        return await work
    except HoldfastError as exc:
        raise _refusal(f"node {node}: {exc.message}") from None
    except OSError as exc:
        raise _refusal(f"node {node}: {explain(exc)}") from None
