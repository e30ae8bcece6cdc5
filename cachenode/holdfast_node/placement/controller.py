"""Carries out plans, on the node that leads the placement group.

A control loop: `reconcile` compares the replicated state with the latest reports of all nodes. It proposes
entries to the placement group and sends orders to nodes until both agree. The next leader needs none of its
memory: reports arrive again, and orders are repeated.

Invariants:
- It acts only while its replica leads the placement group, has applied every entry of earlier terms, and is
  not sealed. Below the floor, all that it does is to raise the level.
- A replica is removed only when neither the map nor an open plan contains its group, and the group's id was
  assigned.
- A late order of an earlier leader is harmless. Ids are never reused, so a group that nothing needs is never
  needed again, also after the placement group has moved (docs/internals/decisions.md). Metadata is ordered
  by its epoch.
- A node counts as down only after this leader has waited for its reports itself. Reports that arrived before
  count.

The code uses callbacks on the node's loop thread instead of asyncio, so that the simulator can run it too.
policies/planner.py decides which plans are useful.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from operator import attrgetter
from types import MappingProxyType
from typing import NamedTuple

from holdfast._shared.floor import LEVEL_MIN
from holdfast.errors import Reason
from holdfast.keys import KeyRange
from holdfast.shardmap import ShardMap
from holdfast_raft.errors import RaftError
from holdfast_raft.platform.clock import Clock

from holdfast_node.cache.seal import Target
from holdfast_node.namespace_limits import NO_LIMITS
from holdfast_node.placement import node_messages, plan_steps
from holdfast_node.placement.cluster import PLACEMENT_NAMESPACE, Refusal, StoredShard
from holdfast_node.placement.commands import CancelPlan, Command, JoinNode, RaiseLevel, StartPlan
from holdfast_node.placement.content import Content
from holdfast_node.placement.group_spreading import GroupSpreading
from holdfast_node.placement.node_messages import (
    ClusterMetadata,
    NodeMetadata,
    Order,
    Report,
)
from holdfast_node.placement.plan import Kind, Phase, Plan, Source
from holdfast_node.placement.plan_steps import ReportedCopy, ReportedReplica, ReportedStatus
from holdfast_node.placement.policies.planner import NO_ROUND, PlanningRound, propose, propose_in_steps
from holdfast_node.placement.policies.reported_loads import DOWN_AFTER, Loads, NodeLoad, ShardLoad
from holdfast_node.placement.policies.shares import slices_for
from holdfast_node.placement.replica import PlacementReplica
from holdfast_node.run_in_slices import run_in_slices

logger = logging.getLogger(__name__)

TICK = 0.05
"""Seconds between reconciliations while a plan is open. A changed report triggers one immediately."""
IDLE_TICK = 0.5
REPEAT_ORDER = 0.2
"""Seconds after which an order without effect is sent again."""
MERGE_SEALED_MAX = 2.0
"""Seconds from a merge's first Seal until it is cancelled, since that source's clients are waiting."""
REPEAT_METADATA = 1.0
POLICIES_EVERY = 1.0
POLICIES_SHARE = 20
"""Pause after a run of the policies, in multiples of the time it took: they get 5 % of the loop at most."""
POLICIES_PAUSE_MAX = 60.0
"""The longest pause in seconds, since a run may have been slow only because the process was frozen."""
IDLE_POLICIES_SHARE = 1000
IDLE_POLICIES_PAUSE_MAX = 5.0
"""The longest pause between policy runs, in seconds, while an idle cluster stays unchanged.

In that state, `IDLE_POLICIES_SHARE` takes the place of `POLICIES_SHARE`.
"""
USAGE_VALID = 1.2
"""Seconds after which a silent node's share of the rate limits goes to others: two missed reports."""


class ReceivedReport(NamedTuple):
    """A node's latest report, and the monotonic time at which it arrived."""

    report: Report
    at: float


class PlacementController:
    """The control loop that brings the nodes in line with the placement state.

    Attributes:
        last_reports: The latest report of each node.
        led_since: When the current leadership began, or None if this replica does not lead.
        progress: What each open plan is waiting for, as text for the operator.
        last_round: The planner's last round during this leadership.
    """

    def __init__(
        self,
        replica: PlacementReplica,
        clock: Clock,
        *,
        call_later: Callable[[float, Callable[[], None]], None],
        send: Callable[[int, node_messages.NodeMessage], None],
        last_reports: Mapping[int, ReceivedReport] = MappingProxyType({}),
    ) -> None:
        """Creates the controller, which does nothing until `start` is called.

        Args:
            replica: The local replica of the placement group.
            clock: The source of monotonic and wall clock time.
            call_later: The driver's timer.
            send: Sends a message to any node, including this one.
            last_reports: The previous controller's reports, after a move of the placement group.
        """
        self.replica = replica
        self._clock = clock
        self._call_later = call_later
        self._send = send
        self.last_reports = dict(last_reports)
        self._has_stopped = False
        self._successor: PlacementController | None = None
        self.led_since: float | None = None
        self.progress: dict[int, str] = {}
        self.last_round = NO_ROUND
        self._ordered: dict[tuple[int, type[Order], Order], float] = {}
        self._metadata_sent: dict[int, tuple[int, float]] = {}
        self._group_spreading = GroupSpreading(send)
        self._advancing: set[int] = set()
        self._merge_sealed_since: dict[int, float] = {}
        self._recording: set[int] = set()
        self._known_since: dict[int, float] = {}
        self._policies_at = 0.0
        self._is_planning = False
        self._idle: object = None  # `_situation` at the last run of the policies, if that found no load
        self._idle_until = 0.0
        self._starting = 0
        self._is_migrating = False

    def start(self) -> None:
        """Starts the control loop."""
        self._reconcile_regularly()

    def stop(self, successor: PlacementController | None = None) -> None:
        """Stops the control loop: the replica was removed, or a newer placement group is here."""
        self._has_stopped, self._successor = True, successor

    # ---- when to reconcile -----------------------------------------------------------------------------

    def receive_report(self, node: int, report: Report) -> None:
        """Stores a node's report.

        The leader also reconciles if the report may make a step due, and replies to reported usage with the
        node's share of the rate limits.
        """
        before = self.last_reports.get(node)
        self.last_reports[node] = ReceivedReport(report, self._clock.monotonic())
        if self.leads and (before is None or _may_make_step_due(before.report, report)):
            self.reconcile()
        if report.usage and self.leads:
            self._send(node, self._rate_slices(node, report))

    def _rate_slices(self, node: int, report: Report) -> node_messages.RateSlices:
        since = self._clock.monotonic() - USAGE_VALID
        usages = {number: last.report.usage for number, last in self.last_reports.items() if last.at > since}
        spaces = self.replica.state.namespaces
        return slices_for(
            node,
            usages | {node: report.usage},
            lambda name: spaces[name].limits if name in spaces else NO_LIMITS,
        )

    @property
    def leads(self) -> bool:
        """Whether this controller is running and its replica leads the placement group."""
        return not self._has_stopped and self.replica.leads

    def _reconcile_regularly(self) -> None:
        if self._has_stopped:
            return
        plans_open = self.leads and bool(self.replica.state.plans)
        # The next round is scheduled first, so that an exception ends one round and not the loop.
        self._call_later(TICK if plans_open else IDLE_TICK, self._reconcile_regularly)
        if self.replica.must_migrate and not self._is_migrating:
            self._migrate()
        self.reconcile()

    def _migrate(self) -> None:
        """Proposes the floor as the cluster's level, which needs only a majority (node/migration.py).

        A member that is down has not stored that level. But it cannot connect unless its program knows it.
        """

        def done(_result: object) -> None:
            self._is_migrating = False
            if self.leads:
                self.reconcile()

        self._is_migrating = True
        self.replica.propose(RaiseLevel(LEVEL_MIN, tuple(self.replica.state.members())), done)

    # ---- the control loop ------------------------------------------------------------------------------

    def reconcile(self) -> None:
        """Takes all steps that are due: for plans, unneeded and missing replicas, metadata and policies."""
        now = self._clock.monotonic()
        if not self.leads:
            self.led_since = None
            self._ordered.clear()
            self._advancing.clear()
            self._recording.clear()
            self._merge_sealed_since.clear()
            self.progress.clear()
            self.last_round = NO_ROUND
            return
        if self.led_since is None:
            self.led_since = now
        state = self.replica.state
        self.last_reports = {node: last for node, last in self.last_reports.items() if node in state.nodes}
        if state.plans:
            status = self.reported_status(now)
            for plan in list(state.plans.values()):
                if plan.is_open:
                    self._carry_out(plan, status, now)
        for node, order in [*self._unneeded(), *self._missing()]:
            self._send_order(node, order, now)
        self._record_incarnations()
        self._spread_metadata(now)
        for node, report in self._recent_reports(now).items():
            self._group_spreading.catch_up(node, report.groups_revisions, state.groups, now)
        self._ordered = {key: at for key, at in self._ordered.items() if now - at < 10 * REPEAT_ORDER}
        if self._is_planning or now < self._policies_at:
            return
        if now >= self._idle_until or self._situation(now) != self._idle:
            self._idle = None
            pause = partial(self._pause_policies, now)
            run_in_slices(self._run_policies(), self._clock.monotonic, self._call_later, pause)

    def _carry_out(self, plan: Plan, status: ReportedStatus, now: float) -> None:
        due = plan_steps.advance(plan, status)
        self.progress[plan.id] = due.progress
        for step in due.steps:
            if isinstance(step, plan_steps.Advance):
                self._advance(plan, step.phase)
                return
            self._send_order(step.node, self._order_for(plan, step), now)
        self._limit_merge_wait(plan, status, now)

    def _advance(self, plan: Plan, phase: Phase, why: str = "") -> None:
        if plan.id in self._advancing:
            return
        self._advancing.add(plan.id)
        logger.info("plan %d: %s -> %s", plan.id, plan.phase.name, phase.name)

        def done(result: object) -> None:
            self._advancing.discard(plan.id)
            if isinstance(result, RaftError):  # the next round retries: `done` may run inside `advance`
                return
            if phase in (Phase.DONE, Phase.CANCELLED):
                self.progress.pop(plan.id, None)
                self._merge_sealed_since.pop(plan.id, None)
            if self.leads:
                self.reconcile()

        self.replica.advance(plan, phase, self._clock.wall_ms(), why, done)

    def _limit_merge_wait(self, plan: Plan, status: ReportedStatus, now: float) -> None:
        """Cancels a merge whose second source cannot be sealed, because clients of the first one wait."""
        if plan.kind is not Kind.MERGE or plan.phase is not Phase.SEAL:
            return
        first = plan.sources[0]
        if not any(
            known.sealed == plan.id for (group, _), known in status.replicas.items() if group == first.group
        ):
            return
        since = self._merge_sealed_since.setdefault(plan.id, now)
        if now - since > MERGE_SEALED_MAX:
            self._advance(plan, Phase.CANCELLING, "the second source could not be sealed in time")

    def _order_for(self, plan: Plan, step: plan_steps.Step) -> Order:
        if isinstance(step, plan_steps.AskSeal):
            targets = _led_from(plan, step.node)
            return node_messages.SealOrder(plan.id, step.group, step.decides, targets, step.others)
        if isinstance(step, plan_steps.AskAbort):
            return node_messages.AbortOrder(plan.id, step.group)
        if isinstance(step, plan_steps.AskUnseal):
            return node_messages.UnsealOrder(plan.id, step.group)
        if isinstance(step, plan_steps.AskCopy):
            state = self.replica.state
            return node_messages.CopyOrder(
                plan.id, plan.namespace, step.target, step.source, step.from_nodes,
                state.planning.copy_bytes_per_s, state.hashed_by(plan.namespace),
            )  # fmt: skip
        assert isinstance(step, plan_steps.AskSnapshot), f"{step} is no order"
        return node_messages.SnapshotOrder(step.group)

    def _send_order(self, node: int, order: Order, now: float) -> None:
        """Sends an order to a node, unless the same order was sent in the last `REPEAT_ORDER` seconds."""
        key = node, type(order), order  # with the type: orders of two kinds can be equal as tuples
        if now - self._ordered.get(key, float("-inf")) >= REPEAT_ORDER:
            self._ordered[key] = now
            self._send(node, order)

    def _record_incarnations(self) -> None:
        """Records the incarnations of the initial nodes, which only their first reports contain."""
        for number, last in self.last_reports.items():
            node = self.replica.state.nodes.get(number)
            if node is None or node.incarnation or number in self._recording:
                continue
            self._recording.add(number)
            command = JoinNode(node.address, last.report.incarnation, number, node.http, node.zone)
            self.replica.propose(command, partial(self._recorded, number))

    def _recorded(self, node: int, result: object) -> None:
        """Allows another attempt to record a node's incarnation if the proposal hit a Raft error.

        A refusal is final for this leader, because retries would fill the log.
        """
        if isinstance(result, RaftError):
            self._recording.discard(node)

    # ---- policies --------------------------------------------------------------------------------------

    def _pause_policies(self, began: float, took: float) -> None:
        self._policies_at = began + min(max(POLICIES_EVERY, POLICIES_SHARE * took), POLICIES_PAUSE_MAX)
        self._idle_until = began + min(IDLE_POLICIES_PAUSE_MAX, IDLE_POLICIES_SHARE * took)

    def _run_policies(self) -> Iterator[None]:
        """Carries out what the policies propose, unless commands of the last round are still pending.

        If the state changes while this generator is paused, the round is computed again without pauses.
        """
        if self._starting:
            return
        self._is_planning = True
        try:
            applied, situation = self.replica.group.applied_index, self._situation(self._clock.monotonic())
            when_ms, loads = self._clock.wall_ms(), self.loads()
            steps = propose_in_steps(self.replica.state, loads, when_ms, self.last_round.memory)
            while (planned := next(steps)) is None:
                yield
                if not self.leads:
                    return
                if self.replica.group.applied_index != applied:
                    when_ms, loads = self._clock.wall_ms(), self.loads()
                    planned = propose(self.replica.state, loads, when_ms, self.last_round.memory)
                    break
            self._follow_policies(planned, loads, when_ms, situation)
        finally:
            self._is_planning = False

    def _follow_policies(self, planned: PlanningRound, loads: Loads, when_ms: int, situation: object) -> None:
        """Carries out a planning round's proposals. `situation` dates from the start of the round."""
        now = self._clock.monotonic()
        self.last_round = planned
        has_work = planned.proposals or planned.cancels or planned.memory.trials or self.replica.state.plans
        if not (has_work or any(shard.ops_per_s for shard in loads.shards.values())):
            self._idle = situation
        commands: list[Command] = [CancelPlan(plan, why, when_ms) for plan, why in planned.cancels]
        for proposal in planned.proposals:
            if proposal.shape is not None:
                commands.append(StartPlan(proposal.shape, proposal.why, when_ms))
                continue
            leader = loads.shards[proposal.transfer_group].leader
            self._send_order(
                leader, node_messages.TransferOrder(proposal.transfer_group, proposal.transfer_to), now
            )
        for command in commands:
            self._starting += 1
            self.replica.propose(command, self._started)

    def _situation(self, now: float) -> object:
        """Returns the policies' inputs other than time and load, to detect changes in an idle cluster."""
        reports = {
            node: (last.report.replicas, last.report.disk_full, last.report.memory.keys_percent)
            for node, last in self.last_reports.items()
        }
        down_ms = [self._down_ms(node, now) for node in self.replica.state.members()]
        return self.led_since, self.replica.group.applied_index, down_ms, reports

    def _started(self, result: object) -> None:
        self._starting -= 1
        if isinstance(result, Refusal):
            # Only an invalid plan is explained by the keys at which shards begin and end.
            why = result.reason.name if result.reason is Reason.INVALID else result.message
            logger.info("a plan proposed by a policy was refused: %s", why)
        if self.leads and not isinstance(result, RaftError):
            self.reconcile()

    # ---- what the reports show -------------------------------------------------------------------------

    def reported_status(self, now: float) -> ReportedStatus:
        """Returns the status of each replica and copy for plan_steps.py, from the latest reports."""
        replicas: dict[tuple[int, int], ReportedReplica] = {}
        copies: dict[tuple[int, int], ReportedCopy] = {}
        for node, last in self.last_reports.items():
            ago = int((now - last.at) * 1000)
            for r in last.report.replicas:
                replicas[r.group, node] = ReportedReplica(
                    r.leads, r.applied, r.sealed, r.seal_index, r.seal_term, r.max_aborted_plan,
                    r.has_own_snapshot, r.staleness_ms, ago,
                )  # fmt: skip
            for c in last.report.copies:
                copies[c.target, node] = ReportedCopy(c.durable, c.behind_bytes, ago, c.problem, c.started)
        return ReportedStatus(replicas, copies, self.replica.state.superseded())

    def _unneeded(self) -> Iterator[tuple[int, Order]]:
        """Yields orders to remove the replicas and copies that neither the map nor an open plan needs."""
        state = self.replica.state
        needed = {shard.group for shard in state.shards.values()} | {state.placement.group}
        copied: set[int] = set()
        for plan in state.plans.values():
            needed.update(source.group for source in plan.sources)
            needed.update(target.group for target in plan.targets)
            copied.update(target.group for target in plan.targets)
        for node, last in self.last_reports.items():
            for replica in last.report.replicas:
                if replica.group not in needed and replica.group < state.next_group:
                    yield node, node_messages.RetireOrder(replica.group)
            for copy in last.report.copies:
                if copy.target not in copied and copy.target < state.next_group:
                    yield node, node_messages.DropCopyOrder(copy.target)

    def _missing(self) -> Iterator[tuple[int, Order]]:
        """Yields orders to create the missing replicas of shards that started empty.

        A node that lost its disk gets a new id (data_directory.py). So a node that reports without the
        replica never had it.
        """
        held = {node: {r.group for r in last.report.replicas} for node, last in self.last_reports.items()}
        for namespace, shard in self._started_empty(set().union(*held.values())):
            for node in shard.replicas:
                if node in held and shard.group not in held[node]:
                    target = Target(shard.group, shard.start, shard.end, shard.replicas)
                    units = self.replica.state.hashed_by(namespace)
                    yield node, node_messages.CreateOrder(namespace, target, units)

    def _started_empty(self, reported: set[int]) -> Iterator[tuple[str, StoredShard | Source]]:
        """Yields the shards that were created empty, even if a plan has since removed them from the map.

        A node needs the source to get its targets. A source that was made by a plan is missing on a node only
        while that plan is open, so any other missing one has started empty. It counts only if it is among
        the `reported` groups, because the new replica must get its log from somewhere.
        """
        state = self.replica.state
        for shard in state.shards.values():
            if not shard.plan:
                yield shard.namespace, shard
        sources = reported - {target.group for plan in state.plans.values() for target in plan.targets}
        for plan in state.plans.values():
            if plan.phase is Phase.RETIRE and plan.namespace != PLACEMENT_NAMESPACE:
                yield from ((plan.namespace, source) for source in plan.sources if source.group in sources)

    def loads(self) -> Loads:
        """Returns the load of each node and shard for the planner, from the nodes' latest reports."""
        now, state = self._clock.monotonic(), self.replica.state
        shards: dict[int, ShardLoad] = {}
        held: dict[int, int] = {}
        for node, last in self._by_age():
            for r in last.report.replicas:
                if r.leads and r.group == state.placement.group:
                    shards[r.group] = ShardLoad(node, has_quorum=r.has_quorum)
                elif r.leads and r.group in state.shards:
                    shard = state.shards[r.group]
                    units = state.namespaces[shard.namespace].units
                    keys = KeyRange(shard.start, shard.end)
                    shards[r.group] = ShardLoad(
                        node, r.keys, r.size_bytes, r.operations_per_s,
                        (r.middle and units.align(r.middle, keys)) or b"",
                        (r.middle_by_load and units.align(r.middle_by_load, keys)) or b"",
                        (r.hot_key and units.key_at(r.hot_key)) or None, r.has_quorum, r.queues,
                        r.memory_bytes,
                        r.permanent_bytes,
                    )  # fmt: skip
        for group, shard in state.shards.items():
            for node in shard.replicas:
                held[node] = held.get(node, 0) + (shards[group].bytes if group in shards else 0)
        nodes = {
            number: NodeLoad(
                int((now - last.at) * 1000),
                self._down_ms(number, now),
                last.report.busy_percent,
                held.get(number, 0),
                last.report.disk_full,
                last.report.spare_cpu_percent,
                last.report.memory,
                last.report.machine,
                last.report.reached_nodes,
            )
            for number, last in self.last_reports.items()
        }
        for number in state.members():
            if number not in nodes:
                nodes[number] = NodeLoad(0, self._down_ms(number, now), 0, held.get(number, 0))
        return Loads(nodes, shards)

    def _by_age(self) -> list[tuple[int, ReceivedReport]]:
        """Returns the latest reports from oldest to newest, so that newer leaders override older ones."""
        return sorted(self.last_reports.items(), key=lambda item: item[1].at)

    def _down_ms(self, node: int, now: float) -> int | None:
        """Returns how long a node has been down, 0 if it is up, or None if that is not known yet."""
        if self.led_since is None:
            return None
        last = self.last_reports.get(node)
        if last is not None and now - last.at <= DOWN_AFTER:
            return 0
        known_since = self._known_since.setdefault(node, now)
        missing = now - max(self.led_since, last.at if last is not None else known_since)
        return int(missing * 1000) if missing > DOWN_AFTER else None

    # ---- metadata --------------------------------------------------------------------------------------

    def metadata(self) -> ClusterMetadata:
        """Returns the cluster metadata that every node should have."""
        return metadata_of(self.replica.state, self.map())

    def ask_for_policy(self, namespace: str, epoch: int) -> list[int]:
        """Orders a namespace's shards to confirm its policy of `epoch`, and returns those that have not.

        Call it repeatedly until they have.
        """
        if self._successor is not None and self._successor.replica.state.epoch >= epoch:
            return self._successor.ask_for_policy(namespace, epoch)  # it gets the reports now
        now = self._clock.monotonic()
        unconfirmed = []
        leaders = {
            replica.group: (node, replica)
            for node, last in self._by_age()
            for replica in last.report.replicas
            if replica.leads
        }
        for group in sorted(shard.group for shard in self.replica.state.shards_of(namespace)):
            if group not in leaders:
                unconfirmed.append(group)
                continue
            node, replica = leaders[group]
            if replica.confirmed_epoch < epoch:
                unconfirmed.append(group)
                self._send_order(node, node_messages.PolicyOrder(group, epoch), now)
        return unconfirmed

    def lacking_groups(self, namespace: str, revision: int) -> tuple[list[int], list[int]]:
        """Returns the shards, and the nodes that are up, which have not reported this revision of groups."""
        if self._successor is not None and self._successor.replica.state.groups_revision >= revision:
            return self._successor.lacking_groups(namespace, revision)  # it gets the reports now
        confirmed = {
            replica.group
            for last in self.last_reports.values()
            for replica in last.report.replicas
            if replica.groups_revision >= revision
        }
        shards = {shard.group for shard in self.replica.state.shards_of(namespace)}
        reports = self._recent_reports(self._clock.monotonic()) if shards else {}
        nodes = [node for node, it in reports.items() if it.groups_revisions.get(namespace, 0) < revision]
        return sorted(shards - confirmed), nodes

    def _recent_reports(self, now: float) -> dict[int, Report]:
        return {node: last.report for node, last in self.last_reports.items() if now - last.at <= DOWN_AFTER}

    def map(self) -> ShardMap:
        """Returns the map with the leaders from the latest reports."""
        leaders = {
            replica.group: node
            for node, last in self._by_age()
            for replica in last.report.replicas
            if replica.leads
        }
        shards = self.replica.state.shard_map()
        return ShardMap(
            shards.epoch, (shard._replace(leader=leaders.get(shard.group, 0)) for shard in shards.shards)
        )

    def _spread_metadata(self, now: float) -> None:
        """Sends the metadata to nodes with an older map, and repeats it until they report the new epoch.

        Nodes that send no reports get it too. They may use old metadata and send their reports to a former
        location of the placement group.
        """
        state, since = self.replica.state, self.led_since
        assert since is not None, "it leads"
        metadata: ClusterMetadata | None = None
        for node in state.members():
            last = self.last_reports.get(node)
            is_behind = last is not None and last.report.epoch < state.epoch
            if not (is_behind or now - max(since, last.at if last is not None else since) > REPEAT_METADATA):
                continue
            epoch, at = self._metadata_sent.get(node, (0, 0.0))
            if epoch == state.epoch and now - at < REPEAT_METADATA:
                continue
            self._metadata_sent[node] = (state.epoch, now)
            metadata = metadata or self.metadata()
            self._send(node, metadata)


def metadata_of(state: Content, shards: ShardMap) -> ClusterMetadata:
    """Builds the metadata that every node should have, from a state and its map."""
    nodes = tuple(
        NodeMetadata(node.id, node.address, node.http, node.zone, node.peer_port)
        for node in state.members().values()
    )
    spaces, placement = tuple(state.namespaces.values()), state.placement
    return ClusterMetadata(
        shards,
        nodes,
        placement.replicas,
        spaces,
        placement.group,
        state.level,
        state.incarnation,
        state.splits_by_size(),
        {name: groups.revision for name, groups in state.groups.items()},
    )


def _led_from(plan: Plan, leader: int) -> tuple[Target, ...]:
    """Returns the plan's target shards with `leader` as first replica, since it has applied everything."""
    return tuple(
        target._replace(replicas=(leader, *(n for n in target.replicas if n != leader)))
        if leader in target.replicas
        else target
        for target in plan.targets
    )


_REPLICA_CONDITIONS = attrgetter("group", "leads", "sealed", "max_aborted_plan", "has_own_snapshot")


def _may_make_step_due(before: Report, report: Report) -> bool:
    is_same = (before.epoch, before.replicas, before.copies) == (report.epoch, report.replicas, report.copies)
    return not is_same and _conditions(before) != _conditions(report)


def _conditions(report: Report) -> tuple[object, ...]:
    """Returns the fields of a node's report that can trigger a controller step, without the stats."""
    return (
        report.epoch,
        tuple(map(_REPLICA_CONDITIONS, report.replicas)),
        tuple((c.target, c.durable, c.problem, c.started) for c in report.copies),
    )
