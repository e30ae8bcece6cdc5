"""Polls the node once a second, and records what has changed in its event store.

It reads only what the node keeps anyway, so it adds no work to a request or a log entry.

Findings concern the whole cluster, and checking them queries every node. Only the first WATCHERS of the
connected nodes therefore check them, and less often in a large cluster. Each side of a network partition has
its own watchers.
"""

from __future__ import annotations

import asyncio
import heapq
import math
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from operator import attrgetter
from types import MappingProxyType
from typing import Final

from holdfast._shared import system
from holdfast._shared.status.problems import FOUND_KINDS, Problem
from holdfast.v1 import cluster_pb2 as pb

from holdfast_node.monitoring.namespace_traffic import Namespaces
from holdfast_node.node.node import NodeCore
from holdfast_node.placement.plan import Phase
from holdfast_node.rpc.placement.convert import plan_message
from holdfast_node.rpc.placement.node_view import NodeView
from holdfast_node.status.answer import severity_number
from holdfast_node.status.events import event_list as kinds
from holdfast_node.status.events.event_list import Event, EventList, Subject, subject_of
from holdfast_node.status.events.event_store import NOTICE, WARNING, EventStore, version_event
from holdfast_node.status.events.plan_events import plan_event
from holdfast_node.status.events.samples import NAMESPACES_MAX, STEP_MS
from holdfast_node.status.gathering import Gathered

TICK_S: Final = 1.0
SAVE_S: Final = 5.0
"""The least time between two writes of the events, unless a node has come or gone."""
MEET_S: Final = 10.0
"""How long another node may take to connect after a start or a join."""
NEW_CONNECTION_S: Final = 3.0
"""The time after connecting in which a new leader is not recorded, as it may be long established."""
PAUSED_S: Final = 2.5
"""The gap between two ticks that counts as a pause.

Whatever the node learns after a pause may have happened at any time during it.
"""
WATCHERS: Final = 3
CHECK_S_MIN, CHECK_FACTOR = 15.0, 15
"""The minimum pause between checks for findings, in seconds and as a multiple of `refresh_ms`."""
OF_A_KIND_MAX: Final = 20
"""How many findings of one kind a check records separately. The rest become one event."""
_NOT_RECORDED: Final = frozenset(("node-down", "node-cut-off", "host-needed", "unchecked"))
"""The findings that are not recorded as events. The node-lost event covers the first three."""
_OF_NODES: Final = FOUND_KINDS | {
    "no-redundancy",
    "replicas-pending",
    "few-replicas",
    "spread",
    "host-crowded",
}
"""The findings that depend on neither the placement leader's response nor the jobs."""
_NEED_NO_STATS: Final = _OF_NODES | {"plan-overdue", "worker-lost"}
"""The findings that, like those of jobs, can be checked even if a node does not answer."""


class Recorder:
    """Turns changes in the node's state into events and chart samples."""

    def __init__(
        self,
        event_store: EventStore,
        core: NodeCore,
        nodes: Callable[[], Sequence[NodeView]],
        traffic: Namespaces,
    ) -> None:
        self._event_store, self._events, self._core = event_store, event_store.events, core
        self._nodes, self._traffic, self._now = nodes, traffic, event_store.clock.monotonic
        self._listed_at: dict[int, float] = {}
        self._connected_at = {core.node: -math.inf}
        self._met: set[int] = set()
        self._versions: dict[int, str] = {}
        self._addresses: dict[int, str] = {}  # also of nodes that have left
        self._addressed_changes = -1
        self._terms = {number: group.term for number, group in core.driver.groups.items()}
        self._leader_changes = 0, 0  # the groups, and the sum of their changes
        self._step: tuple[int, float, float] | None = None  # its number, and the clock and CPU at its start
        self._saved_at = -math.inf
        self.finding_counts = Counter[str]()  # by kind, from the last check; only on watchers
        self._ticked: tuple[float, int] | None = None  # (`Clock.elapsed`, event time) of the last tick

    async def run(self, stopping: asyncio.Event) -> None:
        """Checks the node for new events once a second, until the node begins to stop.

        Nothing is recorded after that, because a stopping node drops its connections itself.
        """
        while not stopping.is_set():
            self.tick()
            await asyncio.sleep(TICK_S)

    def tick(self) -> None:
        event_store, nodes, now = self._event_store, self._nodes(), self._now()
        event_store.set_clock(self._core.driver.wall_offsets_ms(), len(nodes))
        now_ms, changes = event_store.now_ms(), self._events.changes
        event_store.record_running()
        self._record_pause(now_ms)
        self._record_nodes(nodes, now, now_ms)
        is_urgent = changes != self._events.changes
        if self._core.epoch:
            self._record_cluster([node.id for node in nodes], now_ms)
        self._record_elections(now, now_ms)
        self._record_plans(now_ms)
        self._record_addresses(nodes)
        self._sample(now, now_ms)
        if is_urgent or now >= self._saved_at + SAVE_S:
            event_store.save()
            self._saved_at = now

    # ---- nodes -----------------------------------------------------------------------------------------

    def _record_pause(self, now_ms: int) -> None:
        """Detects a frozen process or a sleeping machine, and discards what the pause made unreliable."""
        before, self._ticked = self._ticked, (self._event_store.clock.elapsed(), now_ms)
        if before is None or (gap_s := self._ticked[0] - before[0]) < PAUSED_S:
            return
        self._connected_at = {self._core.node: -math.inf}
        if gap_s > MEET_S:  # as after a restart
            self._met, self._listed_at, self._versions = set(), {}, {}
            for subject in list(self._events.ongoing):
                self._events.end(subject, before[1], is_known=False)

    def _record_nodes(self, nodes: Sequence[NodeView], now: float, now_ms: int) -> None:
        others = {node.id: node for node in nodes if node.id != self._core.node}
        for number in self._listed_at.keys() - others.keys():
            self._events.end(subject_of(_lost(number, now_ms)), now_ms, is_known=False)
            self._connected_at.pop(number, None)
        self._listed_at = {number: self._listed_at.get(number, now) for number in others}
        for number, node in others.items():
            if node.is_up and number not in self._connected_at:
                self._connected_at[number] = now
                self._met.add(number)
                self._events.end(subject_of(_lost(number, now_ms)), now_ms)
            elif not node.is_up:
                self._connected_at.pop(number, None)
                if number in self._met or now > self._listed_at[number] + MEET_S:
                    self._events.begin(_lost(number, now_ms))
            if node.version and (before := self._versions.get(number)) != node.version:
                self._versions[number] = node.version
                if before is not None:
                    event = version_event(number, before, node.version)
                    event.time_ms = now_ms
                    self._events.add(event)

    def _record_addresses(self, nodes: Sequence[NodeView]) -> None:
        """Stores the node's address in each event, so that it is still known after the node's removal."""
        self._addresses |= {node.id: node.address for node in nodes}
        if self._addressed_changes != self._events.changes:
            self._addressed_changes = self._events.changes
            for event in self._events.events:
                event.address = event.address or self._addresses.get(event.node, "")

    def _record_cluster(self, members: list[int], now_ms: int) -> None:
        header, level = self._event_store.header, self._core.level

        def record(kind: str, text: str, node: int = 0, topic: str = "") -> None:
            self._events.add(
                Event(time_ms=now_ms, kind=kind, topic=topic, severity=NOTICE, text=text, node=node)
            )

        if header.members is not None and members != header.members:
            for node in sorted({*members} - {*header.members}):
                record(kinds.JOINED, f"node {node} joined the cluster", node)
            for node in sorted({*header.members} - {*members}):
                record(kinds.REMOVED, f"node {node} was removed from the cluster", node)
        if header.level is not None and level > header.level:
            record(
                kinds.UPGRADE,
                f"the upgrade was finalized: the feature level is {level}",
                topic=f"level {level}",
            )
        header.members, header.level = members, max(level, header.level or 0)

    # ---- shards ----------------------------------------------------------------------------------------

    def _record_elections(self, now: float, now_ms: int) -> None:
        """Records changes of leader, except for a group's first election."""
        groups = self._core.driver.groups
        changes = len(groups), sum(map(attrgetter("leader_changes"), groups.values()))
        if changes == self._leader_changes:
            return
        won = defaultdict[int, list[int]](list)
        for number, group in groups.items():
            if group.term == self._terms.get(number) or (leader := group.leader) is None:
                continue
            is_news = now - self._connected_at.get(leader, now) > NEW_CONNECTION_S
            if is_news and group.term > max(1, self._terms.get(number, group.term)):
                won[leader].append(number)
            self._terms[number] = group.term
        if len(self._terms) > len(groups):
            self._terms = {number: term for number, term in self._terms.items() if number in groups}
        self._leader_changes = changes
        for leader, numbers in won.items():
            several = f"node {leader} became the leader of a shard"
            event = Event(time_ms=now_ms, kind=kinds.ELECTION, severity=NOTICE, text=several, node=leader)
            event.count = len(numbers)
            if len(numbers) == 1:
                is_placement = numbers[0] == self._core.addresses.placement_group
                name = "the placement group" if is_placement else f"shard {numbers[0]}"
                event.text, event.group = f"node {leader} became the leader of {name}", numbers[0]
            self._events.add(event, several)

    def _record_plans(self, now_ms: int) -> None:
        """Records newly ended plans with their own times, on each node that has a placement replica."""
        header, placement = self._event_store.header, self._core.placement
        if placement is None:
            return
        ended = placement.state.ended
        if not ended or next(reversed(ended)) == header.plan:
            return
        plans = list(ended.values())
        if header.plan in ended:
            plans = plans[list(ended).index(header.plan) + 1 :]
        else:  # the replica is far ahead of the event store, or still behind it
            plans = [plan for plan in plans if plan.ended_ms > header.plan_ms]
        for before, plan in zip([None, *plans], plans, strict=False):
            # A queued merge ends with the plan that has carried it out, which is the same event.
            if before is None or plan.phase is not Phase.DONE or plan.targets != before.targets:
                self._events.add(*plan_event(plan_message(placement.state, plan), now_ms))
            header.plan, header.plan_ms = plan.id, plan.ended_ms

    # ---- charts ----------------------------------------------------------------------------------------

    def _sample(self, now: float, now_ms: int) -> None:
        step = now_ms // STEP_MS
        if self._step is not None and (step == self._step[0] or now < self._step[1] + TICK_S / 2):
            return
        before, self._step = self._step, (step, now, system.process_cpu())
        if before is None:
            return
        core, span_s = self._core, now - before[1]
        sample = pb.Sample(time_ms=step * STEP_MS, span_ms=min(round(1000 * span_s), 2**32 - 1))
        sizes, led = Counter[str](), Counter[str]()
        for shard in core.routing.local_shards():
            if shard.is_leader and shard.state.sealed is None:
                sizes[shard.entry.namespace] += shard.state.byte_count
                led[shard.entry.namespace] += 1
        shards = Counter(shard.namespace for shard in core.routing.map.shards)
        for name in heapq.nlargest(NAMESPACES_MAX, sizes, key=sizes.__getitem__):
            size = sample.sizes[name]
            size.bytes, size.led_shards, size.shards = sizes[name], led[name], shards[name]
        own = sample.nodes[core.node]
        own.busy_percent = min(100, round(100 * (self._step[2] - before[2]) / span_s))
        own.memory_used_bytes, own.leaders = core.agent.memory.used_bytes, led.total()
        homes = {name: space.home for name, space in core.namespaces.items()}
        self._event_store.ring.add(sample, self._traffic.by_name, homes)
        self._event_store.save_samples()

    # ---- findings --------------------------------------------------------------------------------------

    async def watch_findings(
        self, gather: Callable[[], Awaitable[Gathered]], stopping: asyncio.Event
    ) -> None:
        """Periodically records the cluster's findings, until the node stops.

        A check is skipped unless this node has one of the `WATCHERS` lowest ids among the connected nodes.
        """
        pause_s, seen_ms = CHECK_S_MIN, self._event_store.now_ms()
        while True:
            await asyncio.sleep(pause_s)
            is_watcher = self._core.node in sorted(self._connected_at)[:WATCHERS]
            gathered = await gather() if is_watcher and not stopping.is_set() else None
            if stopping.is_set():
                return
            if gathered is not None:
                pause_s, seen_ms = self._record_findings(gathered, seen_ms), self._event_store.now_ms()
                del gathered  # it is large
            else:
                self.finding_counts = Counter()
                for subject in [each for each in self._events.ongoing if each[0] == kinds.FINDING]:
                    self._events.end(subject, seen_ms, is_known=False)

    def _record_findings(self, gathered: Gathered, seen_ms: int) -> float:
        """Records a health check's findings as events, and returns the seconds until the next check."""
        self.finding_counts = Counter(problem.kind for problem in gathered.problems)
        unanswered = {*gathered.view.overview.unanswered}
        homes = {space.name: space.home for space in gathered.namespaces}
        record_findings(
            self._events, gathered.problems, unanswered, seen_ms, self._event_store.now_ms(), homes
        )
        return max(CHECK_S_MIN, CHECK_FACTOR * gathered.refresh_ms / 1000)


def record_findings(
    events: EventList,
    problems: list[Problem],
    unanswered: set[int],
    seen_ms: int,
    now_ms: int,
    homes: Mapping[str, int] = MappingProxyType({}),
) -> None:
    """Begins an event for each new finding, and ends the events of findings that are gone.

    If a finding could not be checked, its end is marked as unknown. `seen_ms` is the time of the previous
    check.
    """
    grouped: dict[Subject, list[Problem]] = {}
    counts = Counter[str]()
    for each in (each for each in problems if each.kind not in _NOT_RECORDED):
        subject = kinds.FINDING, each.kind, each.node, each.namespace, each.job, homes.get(each.namespace, 0)
        if subject not in grouped:
            counts[each.kind] += 1
            if counts[each.kind] > OF_A_KIND_MAX:
                subject = kinds.FINDING, each.kind, 0, "", "", 0
        grouped.setdefault(subject, []).append(each)
    watched = (*events.ongoing, *events.unobserved)
    is_unchecked = any(each.kind == "unchecked" and not each.node for each in problems)
    for subject in [each for each in watched if each[0] == kinds.FINDING and each not in grouped]:
        _, topic, node, _, job, _ = subject
        is_hidden = node in unanswered if node or job else bool(unanswered) and topic not in _NEED_NO_STATS
        is_hidden |= (is_unchecked and topic not in _OF_NODES) or counts[topic] > OF_A_KIND_MAX
        events.end(subject, seen_ms if is_hidden else now_ms, is_known=not is_hidden)
    for subject, (first, *more) in grouped.items():
        text = kinds.shortened(first.text, kinds.TEXT_CHARS_MAX - 40)
        if more:
            text += f" (and {len(more)} more like it)"
        if subject[2:5] != (first.node, first.namespace, first.job):  # its readers may not see these names
            text = f"further findings of the kind {first.kind}: {1 + len(more)}"
        event = Event(
            time_ms=now_ms, severity=severity_number(first), text=text, group=0 if more else first.group
        )
        event.kind, event.topic, event.node, event.namespace, event.job, event.home = subject
        events.begin(event)


def _lost(node: int, now_ms: int) -> Event:
    """Builds a node-lost event, whose text merging.py fills in later."""
    return Event(time_ms=now_ms, kind=kinds.LOST, severity=WARNING, node=node)
