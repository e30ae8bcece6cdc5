"""Collects the cluster status from all nodes and the placement leader, sharing it among callers.

Invariants:
- Nodes are queried only on demand. The event recorder has its own `Gatherer`, so clients never get its cached
  results.
- Each gatherer runs one query at a time, and it waits at most twice ANSWER_S. Unconnected nodes are not
  asked.
- The node asks in its own name. answer.py applies the permissions of each caller.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Awaitable, Callable, Iterable, Iterator
from itertools import chain
from typing import Any, Final, NamedTuple

from holdfast._shared.documents.store import Store
from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.status.advice import rank_of
from holdfast._shared.status.overview import NodeReplica, Overview
from holdfast._shared.status.problems import Problem, plan_problems
from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast.shardmap import ShardMap
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1.types_pb2 import OwningTable

from holdfast_node.access.authorizer import NODE
from holdfast_node.access.identity import Holder
from holdfast_node.jobs import listing as jobs
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.node import NodeCore
from holdfast_node.placement.cluster import REPLICAS_DEFAULT
from holdfast_node.recovery.survivor import Survivor
from holdfast_node.requests.call import Call
from holdfast_node.requests.caller import Credentials
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.other_nodes import NodeReply, ask_nodes
from holdfast_node.rollouts.old_jobs import frozen_problems
from holdfast_node.rpc.placement.convert import known_namespaces
from holdfast_node.rpc.placement.service import PlacementService
from holdfast_node.run_in_slices import collect_in_slices
from holdfast_node.status import checks, upkeep
from holdfast_node.status.availability import Service, shard_services
from holdfast_node.status.cluster_view import ClusterView, Report

log = logging.getLogger(__name__)

ANSWER_S: Final = 1.0
SETTLE_S: Final = 0.4
"""The delay after which a new outage is checked a second time.

Nodes answer at slightly different times, so a split or a leadership transfer can look like a shard without a
leader.
"""

# Callers are advised to ask less often as the answer grows, so that each costs a fixed share of a core.
REFRESH_MS_MIN: Final = 1000
SHARD_MS, NAMESPACE_MS, NODE_MS = 4, 25, 50
CALM_FACTOR: Final = 2.5
"""The factor by which queries slow down while every shard has a leader and no plan is open.

It applies to queries of the placement leader, and in a large cluster to those of the nodes too.
"""
JOBS_S_MIN, JOB_S = 2.0, 0.02
"""The pause after reading the jobs, and what each job adds to it."""
OVERDUE_S: Final = 10.0
"""How late a response about plans or jobs may be before the previous one is no longer used."""
SHARED_FOR: Final = 0.9
"""The share of the refresh interval for which a result is reused.

It is below 1, so that a caller that waits the whole interval gets a new result.
"""

_REQUEST: Final = pb.ListReplicasRequest(digests=pb.ListReplicasRequest.DIGESTS_OMITTED, for_status=True)


class Stored(NamedTuple):
    """The placement leader's latest responses about nodes, plans, planner settings and namespaces.

    Attributes:
        at: When they were requested, in monotonic seconds.
        namespaces: The namespaces with their consumers' stats, or empty if there are no consumers.
    """

    at: float
    nodes: dict[int, pb.Node]
    plans: list[pb.Plan]
    planning: pb.Planning
    namespaces: list[pb.Namespace]


class Gathered(NamedTuple):
    """The status of the cluster, as gathered from all nodes.

    Attributes:
        problems: The findings, most severe first and grouped by kind.
        namespaces: The namespaces according to this node's metadata, without sizes.
        services: What each shard does for clients, by its id.
    """

    view: ClusterView
    problems: list[Problem]
    map: ShardMap
    namespaces: list[pb.Namespace]
    stored: Stored | None
    placement_problem: str
    wall_ms: int
    refresh_ms: int
    services: dict[int, Service]


def why_silent(error: HoldfastError | None) -> str:
    """Explains the error of a `NodeReply`, as the end of a sentence about the node."""
    if error is None:
        return "is down or cut off"
    if error.reason is Reason.DEADLINE:
        return f"did not answer within {ANSWER_S:g} s"
    is_closed = error.reason is Reason.STOPPED
    return "does not answer on its main port" if is_closed else f"gave no status: {error.message}"


def _report_of(reply: NodeReply) -> Report | str:
    """Returns the node's report, or else the end of a sentence that says why there is none."""
    if reply.answer is None:
        return why_silent(reply.problem)
    if reply.answer.node != reply.node:
        return "has another node at its address"
    return Report(reply.answer, reply.at)


class Gatherer:
    """Keeps the latest status of the cluster, and gathers a new one when it is due."""

    def __init__(
        self,
        context: NodeContext,
        core: NodeCore,
        placement: PlacementService,
        forwarder: Forwarder,
        store: Callable[[str, Call], Store],
        survivor: Survivor,
    ) -> None:
        self._context, self._core, self._placement = context, core, placement
        self._forwarder, self._store, self._survivor = forwarder, store, survivor
        self._incarnation = context.incarnation
        self._caller = context.caller(Credentials(holder=Holder(NODE)))
        self._task: asyncio.Task[Gathered] | None = None
        self._last: ClusterView | None = None
        self._outages: set[tuple[int, int]] = set()
        self._fingerprint: object = None
        self._shared_until = self._calm_until = self._stored_until = -math.inf
        self._stored: Stored | None = None
        self._is_led = False
        self._job_problems: list[Problem] = []
        self._jobs_until = -math.inf
        self._access = upkeep.AccessCheck(context.authorizer)

    async def latest(self) -> Gathered:
        """Returns the cluster's status, sharing a query that is running or recent if there is one."""
        if self._task is None or (self._task.done() and self._is_due()):
            self._task = asyncio.create_task(self._gather())
        return await asyncio.shield(self._task)  # others wait for it, too

    async def once(self) -> Gathered:
        """Gathers a fresh status without caching it, for a single caller that asks rarely."""
        gathered, self._last = await self._gather(), None
        return gathered

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    def _is_due(self) -> bool:
        now = self._context.now()
        if self._incarnation != self._context.incarnation:
            return True
        return now >= self._shared_until and (
            now >= self._calm_until or self._local_fingerprint() != self._fingerprint
        )

    def _local_fingerprint(self) -> object:
        """Returns a value that changes with an election, a new map, or a node that comes or goes."""
        context = self._context
        terms = sum(group.term for group in self._core.driver.groups.values())
        peers = self._core.addresses.peers_of(context.node)
        return terms, context.routing.map.epoch, [*filter(context.is_connected, peers)]

    async def _gather(self) -> Gathered:
        context, fingerprint, began = self._context, self._local_fingerprint(), self._context.now()
        self._incarnation = context.incarnation
        asks_stored = began >= self._stored_until or fingerprint != self._fingerprint
        others = [self._ask_placement()] if asks_stored else []
        wall_ms, stored = context.wall_ms(), asyncio.gather(self._read_jobs(), *others)
        view, shards = await self._query_nodes(stored)
        if view.outages - self._outages and context.now() < began + ANSWER_S:  # if later, a node timed out
            await asyncio.sleep(began + SETTLE_S - context.now())
            wall_ms, fingerprint = context.wall_ms(), self._local_fingerprint()
            view, shards = await self._query_nodes(stored)
        self._last, self._outages, self._fingerprint = view, view.outages, fingerprint

        spaces = known_namespaces(self._core.namespaces, shards)
        for space in spaces:
            if table := self._core.namespaces[space.name].device_rules.table:
                shown = OwningTable(name=table.name, job=table.job, has_labels=table.has_labels)
                space.device_rules.table.MergeFrom(shown)
        nodes = view.overview.nodes
        work_ms = SHARD_MS * len(shards.shards) + NAMESPACE_MS * len(spaces) + NODE_MS * len(nodes)
        refresh_ms, now = max(REFRESH_MS_MIN, round(work_ms)), context.now()
        is_calm = self._is_led and view.is_served and not (self._stored and self._stored.plans)
        self._shared_until = now + SHARED_FOR * refresh_ms / 1000
        calm_factor = CALM_FACTOR if is_calm else 0
        self._calm_until = now + SHARED_FOR * calm_factor * work_ms / 1000
        view.next_at = self._calm_until + refresh_ms / 1000
        if asks_stored:
            self._stored_until = began + calm_factor * refresh_ms / 1000
        per_check = await collect_in_slices(map(list, self._checks(view, shards, spaces, wall_ms)))
        problems = sorted(chain.from_iterable(per_check), key=lambda each: (rank_of(each), each.kind))
        why = self._why_not_led(view)
        services = shard_services(view, spaces, lambda name: context.authorizer.closed(name) is not None)
        return Gathered(view, problems, shards, spaces, self._stored, why, wall_ms, refresh_ms, services)

    def _checks(
        self, view: ClusterView, shards: ShardMap, spaces: list[pb.Namespace], now_ms: int
    ) -> Iterator[Iterable[Problem]]:
        """Runs the cluster health checks in turn, and yields the findings of each."""
        yield view.problems
        yield checks.node_problems(view.overview.nodes, view.reports)
        yield checks.backup_problems(view.reports.values(), now_ms)
        yield checks.spread_problems(view.overview)
        yield checks.host_problems(view.overview)
        yield checks.drain_problems(view.overview)
        if (group := view.overview.placement) is not None:
            yield checks.replica_problems(group.namespace, REPLICAS_DEFAULT, [group], view)
        for space in spaces:
            own = shards.overlapping(space.name, KeyRange(b"", b""))
            yield checks.namespace_problems(space, own, view)
        yield checks.mirror_problems(view)
        yield upkeep.table_problems(view.overview, spaces)
        yield upkeep.membership_problems(view.overview.nodes)
        if self._core.epoch:  # until then, this node only guesses the feature level
            yield upkeep.upgrade_problems(view.overview.nodes, self._core.level)
        yield self._access.problems(now_ms)
        yield self._stored_problems(spaces, now_ms)

    def _stored_problems(self, spaces: list[pb.Namespace], now_ms: int) -> Iterable[Problem]:
        """Yields the findings about jobs, plans and queues, or a finding that they are unchecked.

        One late response must not end a finding, and a missing response must not look like good health.
        """
        oldest, unchecked = self._context.now() - OVERDUE_S, []
        if self._jobs_until > oldest:
            yield from self._job_problems
        else:
            unchecked.append("jobs and workers")
        if self._stored is not None and (self._is_led or self._stored.at > oldest):
            yield from plan_problems(self._stored.plans, now_ms)
            yield from upkeep.planner_problems(self._stored.planning)
            for space in self._stored.namespaces:
                yield from checks.queue_problems(space)
        else:
            has_queues = any(space.consumers for space in spaces)
            unchecked.append(
                "plans, memory and the queues of consumers" if has_queues else "plans and memory"
            )
        for what in unchecked:
            yield Problem("unchecked", f"{what} are not checked: the cluster did not answer in time")

    # ---- the nodes -------------------------------------------------------------------------------------

    async def _query_nodes(self, stored: asyncio.Future[Any]) -> tuple[ClusterView, ShardMap]:
        """Queries every node once, and builds a view of the cluster.

        `stored` completes when the placement leader has answered or timed out.
        """
        context, shards, at = self._context, self._context.routing.map, self._context.now()
        peers = self._core.addresses.peers_of(context.node)
        peer_queries = ask_nodes(context, self._forwarder, peers, _REQUEST, ANSWER_S, caller=None)
        own, replies, _ = await asyncio.gather(self._own_report(), peer_queries, stored)
        answers: dict[int, Report | str] = {context.node: own}
        answers.update((reply.node, _report_of(reply)) for reply in replies)
        reports = {node: answer for node, answer in answers.items() if isinstance(answer, Report)}
        overview, was_recovered = self._overview(shards, answers), bool(self._survivor.latest().incarnation)
        due = checks.due_replicas(self._core.namespaces.values(), overview.nodes, was_recovered=was_recovered)
        view = ClusterView(overview, reports, at, due)
        await collect_in_slices(view.fill(self._last))
        return view, shards

    def _overview(self, shards: ShardMap, answers: dict[int, Report | str]) -> Overview:
        nodes = self._placement.nodes_with(self._stored.nodes if self._stored else {})
        # The stored nodes may be old, and include one that was removed since.
        nodes = [node for node in nodes if node.id in answers or node.expected]
        replicas: list[NodeReplica] = []
        reported: list[tuple[int, str]] = []
        unanswered = {}
        for node in nodes:
            if isinstance(report := answers.get(node.id), Report):
                answer, number = report.answer, node.id
                replicas += [NodeReplica(number, each) for each in (*answer.replicas, *answer.placement)]
                reported += [(number, text) for text in answer.problems]
            elif report and not node.expected:
                unanswered[node.id] = report
        group = self._core.placement_entry()
        return Overview(
            self._context.cluster_id, shards.epoch, list(shards.shards), nodes, replicas,
            group if group.replicas else None, unanswered, tuple(reported),
        )  # fmt: skip

    async def _own_report(self) -> Report:
        answer = await self._placement.list_replicas(_REQUEST, self._call())
        return Report(answer, self._context.now())

    def _call(self) -> Call:
        return Call(self._caller, self._context.now(), ANSWER_S)

    # ---- what the cluster stores -----------------------------------------------------------------------

    async def _ask_placement(self) -> None:
        """Queries the placement leader, keeping its earlier responses if it does not answer."""
        admin, call, self._is_led = self._placement.admin, self._call(), False
        handlers = admin.handlers()
        queries: list[Awaitable[Any]] = [
            admin.kept_nodes(pb.ListNodesRequest(), call),
            handlers["ListPlans"](pb.ListPlansRequest(), call),
            handlers["GetPlanning"](pb.GetPlanningRequest(), call),
        ]
        if any(space.consumers for space in self._core.namespaces.values()):
            queries.append(handlers["ListNamespaces"](pb.ListNamespacesRequest(), call))
        with contextlib.suppress(HoldfastError, TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                nodes, plans, planner, *listings = await asyncio.gather(*queries)
            if nodes and not any(listing.warning for listing in listings):
                spaces = [space for listing in listings for space in listing.namespaces]
                self._stored = Stored(call.began, nodes, list(plans.plans), planner.planning, spaces)
                self._is_led = True

    def _why_not_led(self, view: ClusterView) -> str:
        """Returns why the placement leader has not answered (`placement_problem`), or '' if it has."""
        if self._is_led:
            return ""
        group = view.overview.placement
        if group is not None and (leader := view.shards[group.group].leader):
            return f"the placement leader, node {leader}, has not answered within {ANSWER_S:g} s"
        return self._placement.leader.why_no_leader()

    async def _read_jobs(self) -> None:
        """Refreshes the findings about jobs when due, keeping the old ones if their shard is silent."""
        now = self._context.now()
        if JOBS_NAMESPACE not in self._core.namespaces:
            self._job_problems, self._jobs_until = [], now
        elif now >= self._jobs_until:
            try:
                async with asyncio.timeout(ANSWER_S):
                    stored = await jobs.read_jobs(self._store(JOBS_NAMESPACE, self._call()))
                self._job_problems = [
                    *jobs.job_problems(stored),
                    *frozen_problems(stored.entries, self._core),
                ]
            except HoldfastError, TimeoutError:
                pass
            except Exception:  # tenants write these records, so they must not end the node
                log.exception("status.jobs_unchecked")
            else:
                self._jobs_until = now + JOBS_S_MIN + JOB_S * len(stored.entries)
