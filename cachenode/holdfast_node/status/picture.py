"""Joins what the nodes have answered into one picture of the cluster. Makes no call.

A picture holds what an administrator may see. answer.py takes from it what a caller may see.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from holdfast._shared.status import problems
from holdfast._shared.status.overview import Overview
from holdfast._shared.status.problems import OUTAGES, UNAVAILABLE, Problem
from holdfast._shared.status.rates import Sums, sums_of
from holdfast.shardmap import Shard
from holdfast.v1 import cluster_pb2 as pb
from holdfast.v1 import placement_pb2 as placement

HOT_KEYS_MAX: Final = 10
RECENT_S: Final = 15.0
"""Rates are measured from a picture for this long after the next one is due."""
SPAN_S_MIN: Final = 0.5
"""A few operations right after the start of a node are no high rate."""
NO_ANSWER, STOPPED = -1, -2


class Report(NamedTuple):
    """The answer of a node. at: when it arrived, in monotonic seconds."""

    answer: placement.ListReplicasResponse
    at: float

    @property
    def disk(self) -> str:
        """As Node.disk. Releases that give no statistics do not report it."""
        states = (state for state in ("fault", "full", "low") if f"disk-{state}" in self.answer.own_problems)
        return next(states, "ok" if self.answer.HasField("figures") else "")


class DueReplicas(NamedTuple):
    """counts: by namespace, how many a shard should have by now. The placement group has the name ""."""

    counts: Mapping[str, int]
    was_recovered: bool


_NONE_DUE: Final = DueReplicas({}, was_recovered=False)


class Picture:
    """The cluster at one moment.

    Attributes:
        next_at: when a caller that keeps polling asks for the next picture. The gatherer sets it.
        problems: of nodes, leaders and replicas.
        outages: node and group of those problems that are about a missing node or leader.
        is_served: whether every group has a leader that has answered.
        shards: by group, with the placement group.
        rates: by namespace, per second.
        counting: the nodes that have given counters.
        mirror_ages_s: by mirror, of the shards whose leaders have answered. Infinite: a copy is not complete.
        fenced_sources: the namespaces that refuse writes, because their mirror is silent.
    """

    def __init__(
        self, overview: Overview, reports: Mapping[int, Report], at: float, due: DueReplicas = _NONE_DUE
    ) -> None:
        """The picture is empty until all steps of `fill` are taken."""
        self.overview = overview
        self.reports = reports
        self.at = at
        self.next_at = at
        self.due = due
        self.problems: list[Problem] = []
        self.outages: set[tuple[int, int]] = set()
        self.is_served = False
        self.shards: dict[int, pb.ShardStatus] = {}
        self.rates: defaultdict[str, Sums] = defaultdict(Sums)
        self.counting: set[int] = set()
        self.hot_keys: dict[str, list[placement.HotKey]] = {}
        self.mirror_ages_s: dict[str, float] = {}
        self.fenced_sources = {name for each in reports.values() for name in each.answer.fenced_sources}
        self._members = {node.id for node in overview.nodes}
        self._totals: dict[int, tuple[float, dict[str, Sums]]] = {}
        self._bad_disks = {node for node, each in reports.items() if each.disk in ("full", "fault")}

    def fill(self, before: Picture | None) -> Iterator[None]:
        """Also completes the nodes of the overview. before: the picture from which rates are measured."""
        overview, reports = self.overview, self.reports
        if before is not None and not before.at < self.at < before.next_at + RECENT_S:
            before = None
        self.problems += problems.node_problems(overview)
        self.hot_keys = _hot_keys(reports.values())
        yield
        for shard in overview.groups:
            found = list(problems.shard_problems(overview, shard))
            self.problems += found
            self.shards[shard.group] = self._shard_status(shard, found, before)
            yield
        self.outages = {(each.node, each.group) for each in self.problems if each.kind in OUTAGES}
        self.is_served = all(row.leader in reports for row in self.shards.values())
        for node, report in reports.items():
            if report.answer.HasField("figures"):
                self._add_rates(node, report, before)
                self.counting.add(node)
            for name, age_s in report.answer.mirror_ages_s.items():
                self.mirror_ages_s[name] = max(age_s, self.mirror_ages_s.get(name, 0.0))
            yield
        self._complete_nodes(reports)
        yield

    def refusing_limits(self, namespace: str) -> list[str]:
        """The limits of a namespace by which operations were refused."""
        causes = (key[1] for key in self.rates.get(namespace, ()) if key[0] == "refusals")
        return [cause.removeprefix("limits.") for cause in causes if cause.startswith("limits.")]

    def replica_count(self, shard: Shard) -> int:
        """Without those on nodes that have lost their data, which the map still names."""
        return sum(replica.node in self._members for replica in shard.replicas)

    def _shard_status(self, shard: Shard, found: list[Problem], before: Picture | None) -> pb.ShardStatus:
        if (best := self.overview.best.get(shard.group)) is None:
            lag = [NO_ANSWER] * len(shard.replicas)
            return pb.ShardStatus(group=shard.group, state=pb.ShardStatus.STATE_UNAVAILABLE, lag=lag)
        status, lags = best.status, {}
        for node, own in self.overview.replicas_of(shard):
            behind = min(max(0, status.commit_index - own.applied_index), 2**31 - 1)
            lags[node] = STOPPED if own.stopped_because else behind
        lag = [lags.get(replica.node, NO_ANSWER) for replica in shard.replicas]
        row = pb.ShardStatus(group=shard.group)
        if any(lag):
            row.lag.extend(lag)
        if any(problem.kind in UNAVAILABLE for problem in found):
            row.state = row.STATE_UNAVAILABLE
        else:
            is_short = self.replica_count(shard) < self.due.counts.get(shard.namespace, 0)
            is_degraded = found or is_short or min(lag) < 0 or not self._bad_disks.isdisjoint(lags)
            row.state = row.STATE_DEGRADED if is_degraded else row.STATE_HEALTHY
            row.leader = best.node if best.role == "leader" else status.shard.leader
        if (current := self.overview.current(shard)) is None:
            return row
        row.keys, row.bytes = current.keys, current.bytes
        if before is not None and (earlier := before.overview.current(shard)):
            changes = max(0, current.revision - earlier.revision)
            row.changes_per_s = min(round(changes / (self.at - before.at)), 2**32 - 1)
        return row

    def _add_rates(self, node: int, report: Report, before: Picture | None) -> None:
        """Each node has its own period, so one that restarts or falls silent makes no leap in the sum."""
        figures = report.answer.figures.namespaces
        totals = {name: sums_of(each.total) for name, each in figures.items()}
        self._totals[node] = report.at, totals
        then, known = before._totals.get(node, (None, {})) if before is not None else (None, {})
        for name, now in totals.items():
            if then is None:  # the node's own marks give the last 10 to 15 s
                earlier, span_s = sums_of(figures[name].earlier), figures[name].earlier_ms_ago / 1000
            else:
                earlier, span_s = known.get(name, Sums()), report.at - then
            if now != earlier:
                counted = now - earlier if earlier <= now else now  # or its counters have begun again
                self.rates[name].update({key: n / max(span_s, SPAN_S_MIN) for key, n in counted.items()})

    def _complete_nodes(self, reports: Mapping[int, Report]) -> None:
        """The replicas know more than the placement leader, whose answer may be old."""
        leaders, replicas, sizes, uncounted = (Counter[int]() for _ in range(4))
        for shard in self.overview.shards:
            row = self.shards[shard.group]
            leaders[row.leader] += 1
            for node, _ in shard.replicas:
                replicas[node] += 1
                sizes[node] += row.bytes
                uncounted[node] += not row.HasField("bytes")
        for each in self.overview.nodes:
            each.leaders, each.replicas = leaders[each.id], replicas[each.id]
            each.bytes, each.uncounted_shards = sizes[each.id], uncounted[each.id]
            each.problem = self.overview.unanswered.get(each.id, "")
            each.disk = reports[each.id].disk if each.id in reports else ""
            if each.id not in reports:
                each.state = each.STATE_DOWN
                continue
            if (answer := reports[each.id].answer).HasField("disk_free_bytes"):
                each.disk_free_bytes = answer.disk_free_bytes
            if answer.HasField("runs"):
                each.runs.CopyFrom(answer.runs)


def _hot_keys(reports: Iterable[Report]) -> dict[str, list[placement.HotKey]]:
    """By namespace. Any replica may serve reads of a key."""
    sums: dict[tuple[str, bytes], placement.HotKey] = {}
    for answer, _ in reports:
        for hot in answer.hot_keys:
            new = placement.HotKey(namespace=hot.namespace, group=hot.group, key=hot.key)
            total = sums.setdefault((hot.namespace, hot.key), new)
            total.reads_per_s += hot.reads_per_s
            total.writes_per_s += hot.writes_per_s
    found: dict[str, list[placement.HotKey]] = {}
    for hot in sorted(sums.values(), key=lambda each: -each.reads_per_s - each.writes_per_s):
        if len(own := found.setdefault(hot.namespace, [])) < HOT_KEYS_MAX:
            own.append(hot)
    return found
