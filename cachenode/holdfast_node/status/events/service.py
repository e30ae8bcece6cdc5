"""The handlers of Cluster.ListEvents and ListSamples.

The node that receives a call queries the other nodes in its own name, and then applies the caller's
permissions to the result, as for GetStatus.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from holdfast._shared import system
from holdfast._shared.hosts import is_named
from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.protocol.arguments import checked_namespace
from holdfast._shared.status.problems import Problem
from holdfast.v1 import cluster_pb2 as pb
from holdfast.v1.placement_pb2 import GetSuccessorsRequest

from holdfast_node.access.permissions import Grants
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.node import NodeCore
from holdfast_node.placement.cluster import Namespace
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler
from holdfast_node.requests.other_nodes import ask_nodes
from holdfast_node.status.answer import concerns
from holdfast_node.status.events import samples
from holdfast_node.status.events.event_list import EVENTS_MAX, FINDING, KINDS, ONGOING, Event
from holdfast_node.status.events.event_store import EventStore
from holdfast_node.status.events.merging import merged, recency
from holdfast_node.status.events.plan_events import plan_event
from holdfast_node.status.gathering import ANSWER_S, why_silent

LIMIT_DEFAULT: Final = 100
NAMESPACES_MAX: Final = 1000
SHARED_S_MIN, SHARED_FACTOR = 1.0, 200
"""How long a merged list is reused at least, in seconds and as a multiple of its CPU time."""
TURN_FACTOR: Final = 10
"""The pause between calls for samples, as a multiple of their CPU time. Any user may make these calls."""
TURN_S: Final = 0.1
"""How long a ListSamples call may block the next one, so that a silent node does not delay all."""


class _Merged(NamedTuple):
    events: list[Event]
    missing: dict[int, str]


class EventsService:
    """Serves the cluster's event history and chart samples, combining the data of all nodes."""

    def __init__(
        self,
        context: NodeContext,
        core: NodeCore,
        forwarder: Forwarder,
        event_store: EventStore,
        get_successors: Handler,
    ) -> None:
        self._get_successors = get_successors
        self._context, self._core, self._forwarder, self._event_store = context, core, forwarder, event_store
        self._shared: asyncio.Task[_Merged] | None = None
        self._turn, self._next_turn_at = asyncio.Lock(), 0.0
        self._summing: dict[tuple[bytes, bool], asyncio.Task[pb.ListSamplesResponse]] = {}

    def handlers(self) -> dict[str, Handler]:
        return {"ListEvents": self._list_events, "ListSamples": self._list_samples}

    async def close(self) -> None:
        tasks: list[asyncio.Task[Any]] = [*self._summing.values()]
        if self._shared is not None:
            tasks.append(self._shared)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    # ---- events ----------------------------------------------------------------------------------------

    async def _list_events(self, request: pb.ListEventsRequest, call: Call) -> pb.ListEventsResponse:
        grants, limit = _authorize(call, "Cluster/ListEvents", request), request.limit or LIMIT_DEFAULT
        if limit > EVENTS_MAX:
            raise messages.invalid("limit", f"may be {EVENTS_MAX}, is {limit}")
        if unknown := [kind for kind in request.kinds if kind not in KINDS]:
            raise messages.invalid("kinds", f"has {unknown[0][:80]!r}, but the kinds are {', '.join(KINDS)}")
        namespace = request.namespace and checked_namespace(request.namespace)
        if request.local:
            return self._own_events()
        if self._shared is None:
            self._shared = asyncio.create_task(self._merged())
        cluster_events = await asyncio.shield(self._shared)  # others wait for it, too
        now_ms, wanted = self._event_store.now_ms(), set(request.kinds)
        answer = pb.ListEventsResponse(now_ms=now_ms, missing_nodes=_missing(cluster_events.missing, grants))
        addresses = (
            {event.address for event in cluster_events.events}
            if request.host and grants.may_monitor
            else set()
        )
        named = {address for address in addresses if is_named(request.host, address)}
        events = cluster_events.events
        if request.group:
            events = await self._of_shard(events, request.group, call)
        for event in events:
            last_ms = max(now_ms, event.time_ms) if event.state == ONGOING else event.last_ms
            if (
                request.node not in (0, event.node)
                or (request.host and event.address not in named)
                or namespace not in ("", event.namespace)
                or (wanted and event.kind not in wanted)
                or (request.within_ms and now_ms - last_ms > request.within_ms)
                or not (grants.may_monitor or _may_see(grants, event, self._core.namespaces))
            ):
                continue
            if len(answer.events) == limit:
                answer.has_more = True
                break
            answer.events.append(event)
            answer.events[-1].last_ms, answer.events[-1].home = last_ms, 0
            if not grants.may_monitor:
                answer.events[-1].ClearField("seen_by")
                answer.events[-1].ClearField("address")
        return answer

    async def _of_shard(self, events: list[Event], group: int, call: Call) -> list[Event]:
        """Returns the events about a shard and its successors, the latest first.

        Those of its plans are built anew, because recorded ones lose their ids when they are coalesced.
        """
        successors = await self._get_successors(GetSuccessorsRequest(group=group), call)
        groups = {group, *(shard.group for shard in successors.shards)}
        targets = {target.group for plan in successors.plans for target in plan.targets}
        groups |= targets & {source.group for plan in successors.plans for source in plan.sources}
        now_ms = self._event_store.now_ms()
        own = [event for event in events if event.group in groups]
        for plan in successors.plans:
            event, _ = plan_event(plan, now_ms)
            own.append(event)
        return sorted(own, key=recency, reverse=True)

    def _own_events(self) -> pb.ListEventsResponse:
        own, now_ms = self._event_store.events, self._event_store.now_ms()
        for event in own.ongoing.values():
            event.last_ms = max(now_ms, event.time_ms)
        return pb.ListEventsResponse(events=own.events, now_ms=now_ms)

    async def _merged(self) -> _Merged:
        shared_s = SHARED_S_MIN
        try:
            answers, missing = await self._ask_others(pb.ListEventsRequest(local=True))
            began = system.thread_cpu()
            answers[self._context.node] = self._own_events()
            events = merged({node: answer.events for node, answer in sorted(answers.items())})
            self._add_addresses(events)
            shared_s = max(shared_s, SHARED_FACTOR * (system.thread_cpu() - began))
            return _Merged(events, missing)
        finally:
            asyncio.get_running_loop().call_later(shared_s, self._forget)

    def _add_addresses(self, events: list[Event]) -> None:
        """Fills in the addresses of events that are very new, merged, or stored without one."""
        known = {event.node: event.address for event in events if event.address}
        known |= {node.id: node.address for node in self._core.addresses.nodes()}
        for event in events:
            event.address = event.address or known.get(event.node, "")

    def _forget(self) -> None:
        self._shared = None

    # ---- samples ---------------------------------------------------------------------------------------

    async def _list_samples(self, request: pb.ListSamplesRequest, call: Call) -> pb.ListSamplesResponse:
        grants, event_store = _authorize(call, "Cluster/ListSamples", request), self._event_store
        if len(request.namespaces) > NAMESPACES_MAX:
            raise messages.invalid("namespaces", f"may be {NAMESPACES_MAX}, are {len(request.namespaces)}")
        names = [*map(checked_namespace, request.namespaces)]
        if request.local:
            return event_store.ring.answer(names or [samples.ALL], event_store.now_ms(), request.homes)
        if denied := [name for name in names if not grants.may_count(name)]:
            what = f"see the statistics of namespace {denied[0]}, which needs permission to read all its keys"
            raise call.caller.denied(what, {"act": "Cluster/ListSamples", "namespace": denied[0]})
        if not (names or grants.may_monitor):
            known = sorted(self._core.namespaces.keys() - {JOBS_NAMESPACE})
            if not (names := [*filter(grants.may_count, known)][:NAMESPACES_MAX]):
                return pb.ListSamplesResponse(step_ms=samples.STEP_MS)
        spaces = self._core.namespaces
        homes = {name: spaces[name].home for name in names if name in spaces}
        local_request = pb.ListSamplesRequest(local=True, namespaces=names, homes=homes)
        key = local_request.SerializeToString(deterministic=True), grants.may_monitor
        async with self._turn:
            if (task := self._summing.get(key)) is None:
                await asyncio.sleep(max(0.0, self._next_turn_at - self._context.now()))
                task = self._summing[key] = asyncio.create_task(self._summed(local_request, grants))
                task.add_done_callback(lambda _: self._summing.pop(key))
                await asyncio.wait([task], timeout=TURN_S)
        return await asyncio.shield(task)  # others wait for it, too

    async def _summed(self, request: pb.ListSamplesRequest, grants: Grants) -> pb.ListSamplesResponse:
        answers, missing = await self._ask_others(request)
        began, now_ms = system.thread_cpu(), self._event_store.now_ms()
        own = self._event_store.ring.answer(request.namespaces or [samples.ALL], now_ms, request.homes)
        ahead_ms = self._context.wall_ms() - now_ms
        totals = samples.summed([own, *answers.values()], is_partial=bool(missing))
        for sample in totals:
            sample.time_ms = max(0, sample.time_ms + (ahead_ms if abs(ahead_ms) > 1000 else 0))
            if not grants.may_monitor:
                sample.ClearField("nodes")
        pause_s = TURN_FACTOR * (system.thread_cpu() - began)
        self._next_turn_at = max(self._next_turn_at, self._context.now()) + pause_s
        return pb.ListSamplesResponse(
            samples=totals, missing_nodes=_missing(missing, grants), step_ms=samples.STEP_MS
        )

    # ---- the other nodes -------------------------------------------------------------------------------

    async def _ask_others(self, request: Any) -> tuple[dict[int, Any], dict[int, str]]:
        """Queries the other nodes, and returns their responses and the reason for each missing one."""
        peers = self._core.addresses.peers_of(self._context.node)
        answers: dict[int, Any] = {}
        missing: dict[int, str] = {}
        for reply in await ask_nodes(self._context, self._forwarder, peers, request, ANSWER_S, caller=None):
            if reply.answer is not None:
                answers[reply.node] = reply.answer
            else:
                missing[reply.node] = why_silent(reply.problem)
        return answers, missing


def _authorize(call: Call, method: str, request: Any) -> Grants:
    grants = call.caller.grants(method)
    if request.local and not grants.may_monitor:
        raise call.caller.denied(f"call {method} with `local`, which needs the role monitor", {"act": method})
    return grants


def _may_see(grants: Grants, event: Event, spaces: Mapping[str, Namespace]) -> bool:
    """Returns whether a caller without the monitor role may see the event.

    Events of an earlier namespace with the same name are hidden, because it may have had another owner.
    """
    if event.namespace and (event.namespace not in spaces or spaces[event.namespace].home != event.home):
        return False
    problem = Problem(event.topic, "", namespace=event.namespace, job=event.job)
    return event.kind == FINDING and concerns(problem, grants)


def _missing(missing: dict[int, str], grants: Grants) -> Iterable[pb.MissingNode]:
    """Lists the nodes that did not answer, hiding their ids from a caller who may not monitor."""
    if not grants.may_monitor:
        return [pb.MissingNode(problem="has not answered")] if missing else []
    return [pb.MissingNode(node=node, problem=why) for node, why in sorted(missing.items())]
