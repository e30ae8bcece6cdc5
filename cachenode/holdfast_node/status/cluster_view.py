"""Combines the nodes' responses into one view of the cluster, without making any calls.

The view holds everything that an administrator may see. answer.py selects what a given caller may see.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from holdfast._shared.status import hot_keys, problems
from holdfast._shared.status.overview import Overview
from holdfast._shared.status.problems import OUTAGES, UNAVAILABLE, Problem
from holdfast._shared.status.rates import Sums, sums_of
from holdfast.shardmap import Shard
from holdfast.v1 import cluster_pb2 as pb
from holdfast.v1 import placement_pb2 as placement

RECENT_S: Final = 15.0
"""How long after the next view is due the previous one still serves as the baseline for rates."""
SPAN_S_MIN: Final = 0.5
"""The shortest span for a rate, so that a few operations just after a start do not inflate it."""
NO_ANSWER, STOPPED = -1, -2


class Report(NamedTuple):
    """A node's response, and the monotonic time at which it arrived."""

    answer: placement.ListReplicasResponse
    at: float

    @property
    def disk(self) -> str:
        """The state of the disk, as in Node.disk."""
        states = (state for state in ("fault", "full", "low") if f"disk-{state}" in self.answer.own_problems)
        return next(states, "ok")


class DueReplicas(NamedTuple):
    """How many replicas a shard should have by now, by namespace. The placement group's name is empty."""

    counts: Mapping[str, int]
    was_recovered: bool


_NONE_DUE: Final = DueReplicas({}, was_recovered=False)


class ClusterView:
    """A view of the cluster at one moment.

    Attributes:
        next_at: When a caller that keeps polling will request the next view. The gatherer sets this.
        problems: The findings about nodes, leaders and replicas.
        outages: The node and group of each finding about a missing node or leader.
        is_served: Whether every group has a leader that has answered.
        shards: The status of each group, including the placement group.
        rates: The per-second rates of each namespace.
        mirror_ages_s: Each mirror's lag over the shards whose leaders have answered. It is infinite while a
            copy is incomplete.
        fenced_sources: The namespaces that refuse writes because their mirror is silent.
    """

    def __init__(
        self, overview: Overview, reports: Mapping[int, Report], at: float, due: DueReplicas = _NONE_DUE
    ) -> None:
        """Creates a view that is incomplete until all steps of `fill` have run."""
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
        self.hot_keys: dict[str, list[placement.HotKey]] = {}
        self.mirror_ages_s: dict[str, float] = {}
        self.fenced_sources = {name for each in reports.values() for name in each.answer.fenced_sources}
        self._members = {node.id for node in overview.nodes}
        self._totals: dict[int, tuple[float, dict[str, Sums]]] = {}
        self._bad_disks = {node for node, each in reports.items() if each.disk in ("full", "fault")}

    def fill(self, before: ClusterView | None) -> Iterator[None]:
        """Computes the view in steps, and fills in the nodes of the overview.

        Rates are measured against the earlier view `before`.
        """
        overview, reports = self.overview, self.reports
        if before is not None and not before.at < self.at < before.next_at + RECENT_S:
            before = None
        self.problems += problems.node_problems(overview)
        self.hot_keys = _hot_keys(reports.values())
        yield
        for shard in overview.groups:
            findings = list(problems.shard_problems(overview, shard))
            self.problems += findings
            self.shards[shard.group] = self._shard_status(shard, findings, before)
            yield
        self.outages = {(each.node, each.group) for each in self.problems if each.kind in OUTAGES}
        self.is_served = all(status.leader in reports for status in self.shards.values())
        for node, report in reports.items():
            self._add_rates(node, report, before)
            for name, age_s in report.answer.mirror_ages_s.items():
                self.mirror_ages_s[name] = max(age_s, self.mirror_ages_s.get(name, 0.0))
            yield
        self._complete_nodes(reports)
        yield

    def refusing_limits(self, namespace: str) -> list[str]:
        """Returns the limits of a namespace that have caused refusals."""
        causes = (key[1] for key in self.rates.get(namespace, ()) if key[0] == "refusals")
        return [cause.removeprefix("limits.") for cause in causes if cause.startswith("limits.")]

    def replica_count(self, shard: Shard) -> int:
        """Counts a shard's replicas, except any that the map still lists on nodes that lost their data."""
        return sum(replica.node in self._members for replica in shard.replicas)

    def _shard_status(
        self, shard: Shard, findings: list[Problem], before: ClusterView | None
    ) -> pb.ShardStatus:
        if (best := self.overview.best.get(shard.group)) is None:
            lag = [NO_ANSWER] * len(shard.replicas)
            return pb.ShardStatus(group=shard.group, state=pb.ShardStatus.STATE_UNAVAILABLE, lag=lag)
        status, lags = best.status, {}
        for node, own in self.overview.replicas_of(shard):
            behind = min(max(0, status.commit_index - own.applied_index), 2**31 - 1)
            lags[node] = STOPPED if own.stopped_because else behind
        lag = [lags.get(replica.node, NO_ANSWER) for replica in shard.replicas]
        shard_status = pb.ShardStatus(group=shard.group)
        if any(lag):
            shard_status.lag.extend(lag)
        if any(problem.kind in UNAVAILABLE for problem in findings):
            shard_status.state = shard_status.STATE_UNAVAILABLE
        else:
            is_short = self.replica_count(shard) < self.due.counts.get(shard.namespace, 0)
            is_degraded = findings or is_short or min(lag) < 0 or not self._bad_disks.isdisjoint(lags)
            shard_status.state = shard_status.STATE_DEGRADED if is_degraded else shard_status.STATE_HEALTHY
            shard_status.leader = best.node if best.role == "leader" else status.shard.leader
        if (current := self.overview.current(shard)) is None:
            return shard_status
        shard_status.keys, shard_status.bytes = current.keys, current.bytes
        if before is not None and (earlier := before.overview.current(shard)):
            changes = max(0, current.revision - earlier.revision)
            shard_status.changes_per_s = min(round(changes / (self.at - before.at)), 2**32 - 1)
        return shard_status

    def _add_rates(self, node: int, report: Report, before: ClusterView | None) -> None:
        """Adds one node's rates to the totals.

        Each node's rates use its own measuring period, so a node that restarts or falls silent causes no jump
        in the sum.
        """
        stats = report.answer.figures.namespaces
        totals = {name: sums_of(each.total) for name, each in stats.items()}
        self._totals[node] = report.at, totals
        then, known = before._totals.get(node, (None, {})) if before is not None else (None, {})
        for name, now in totals.items():
            if then is None:  # use the node's own counts from 10 to 15 s ago
                earlier, span_s = sums_of(stats[name].earlier), stats[name].earlier_ms_ago / 1000
            else:
                earlier, span_s = known.get(name, Sums()), report.at - then
            if now != earlier:
                counted = now - earlier if earlier <= now else now  # the counters may have been reset
                self.rates[name].update({key: n / max(span_s, SPAN_S_MIN) for key, n in counted.items()})

    def _complete_nodes(self, reports: Mapping[int, Report]) -> None:
        """Fills in each node's details from the reports, since the placement leader's may be old."""
        leaders, replicas, sizes, uncounted = (Counter[int]() for _ in range(4))
        for shard in self.overview.shards:
            status = self.shards[shard.group]
            leaders[status.leader] += 1
            for node, _ in shard.replicas:
                replicas[node] += 1
                sizes[node] += status.bytes
                uncounted[node] += not status.HasField("bytes")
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
    """Returns each namespace's hottest keys, summed over all nodes since any replica may serve reads."""
    by_namespace: dict[str, list[placement.HotKey]] = {}
    for hot in hot_keys.summed(hot for report in reports for hot in report.answer.hot_keys):
        by_namespace.setdefault(hot.namespace, []).append(hot)
    return by_namespace
