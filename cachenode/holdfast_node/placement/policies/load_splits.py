"""Splits a busy shard where another leader can take half of its work, and undoes a split that did not help.

A split copies nothing and every replica still applies every write, in smaller batches. So it helps only if
the leader's loop is the limit and another replica has a core to itself. The statistics cannot prove that. So
each split is a trial: the right half goes to its new leader, and the load is compared with that before.

Invariants:
- A node that does not report its spare CPU is never chosen as the new leader.
- A host takes part in one trial at a time. So its spare CPU is not counted twice, and each effect has one
  cause.
- Forgetting a trial only keeps its split. The pause after an undone split follows from the stored plans, so
  the next placement leader keeps it too.
"""

from __future__ import annotations

from collections.abc import Iterable
from statistics import median_low

from holdfast_node.placement.cluster import PlannerRule, StoredShard, ids
from holdfast_node.placement.plan import BY_ADMIN, Kind, Phase, Plan
from holdfast_node.placement.policies.projection import ProjectedCluster, ProjectedShard
from holdfast_node.placement.policies.reported_loads import HOT_OPS_PER_S, ROUNDS, Trial
from holdfast_node.placement.policies.split_and_merge import (
    at_shard_limit,
    lacks_memory,
    size_limit,
    usable_cut,
)

SHARE_MIN = 0.25
"""The minimum share of its leader's operations that a shard needs in order to be split.

Splitting a shard with less has no measurable effect.
"""
CORE_PERCENT_MIN = 80
"""How much of a core a new leader must be able to get, with what it uses already."""
SPLIT_REST_MS = 60_000
"""Pause after any split, until the statistics show its effect."""
MERGED_REST_MS = 10 * 60_000
"""Pause after an operator's merge."""
TRIAL_MS = 30_000
"""The time from the end of a split's plan until its effect is judged."""
TRIAL_MS_MAX = 10 * 60_000
"""The time after which a split that could not be judged or undone is kept."""
CHANGE_PERCENT = 10
"""The smallest change in a rate or in a node's load that does not count as noise."""
UNDONE_REST_MS = 10 * 60_000
"""The pause before keys are split again after their split was undone.

It doubles with each further undone split of the same keys within `UNDONE_COUNTS_MS`.
"""
UNDONE_COUNTS_MS = 24 * 3_600_000
UNDONE = "the split did not help"
"""The prefix of the reason for a merge that undoes a split.

Stored plans are recognised by this text, so do not reword it.
"""

_POLICY = PlannerRule.SPLIT_BY_LOAD


# ---- splits --------------------------------------------------------------------------------------------


def split_by_load(cluster: ProjectedCluster) -> None:
    """Splits the hottest shard of each busy node, if another of its nodes has CPU to spare."""
    limit = cluster.planning.busy_percent
    busy = {node.id: cluster.loads.node(node.id).busy_percent for node in cluster.participants()}
    hot = sorted((n for n in busy if busy[n] > limit), key=lambda n: (-busy[n], n))
    if not hot:
        cluster.explain_idle(_POLICY, f"no node is more than {limit} % busy")
    for node in hot:
        _relieve(cluster, node)


def _relieve(cluster: ProjectedCluster, node: int) -> None:
    led = [s for s in cluster.ordered() if s.leader == node]
    shard = max(led, key=lambda s: (s.ops_per_s, -s.stored.group), default=None)
    if shard is None or shard.load is None or shard.ops_per_s < HOT_OPS_PER_S:
        cluster.explain_idle(_POLICY, f"node {node} is busy, but not because of a shard that it leads")
        return
    group, key = shard.stored.group, usable_cut(cluster, shard, shard.load.middle_by_load)
    if shard.load.hot_key is not None:
        why = f"most of the load of shard {group} is on one key"  # monitors may not see the key itself
        cluster.explain_idle(_POLICY, f"{why}, so a split would not help")
        return
    if shard.ops_per_s < SHARE_MIN * sum(s.ops_per_s for s in led):
        why = f"the load of node {node} is spread over {len(led)} shards"
        cluster.explain_idle(_POLICY, f"{why}, so a split of one would not help")
        return
    others = {n: _why_not_leader(cluster, n) for n in sorted(shard.replicas) if n != node}
    able = [n for n in others if not others[n]]
    obstacle = _obstacle(cluster, shard) if key else "no split divides its load"
    if not obstacle and not able:
        reasons = "; ".join(f"node {n} {why}" for n, why in others.items()) or "it has one replica"
        obstacle = f"a split would not help, because no other node could lead a half: {reasons}"
    if obstacle:
        cluster.explain_idle(_POLICY, f"shard {group} is hot, but {obstacle}")
        return
    if cluster.is_full(_POLICY) or at_shard_limit(cluster, _POLICY) or lacks_memory(cluster, _POLICY, shard):
        return
    least, other = min((_busy(cluster, n), n) for n in able)
    rate, busy = _rate(cluster, (group,)), _busy(cluster, node)
    assert rate is not None, "it would be an obstacle"
    why = f"{rate} operations/s on node {node}, {busy} % busy; {least} % on node {other}"
    cluster.split(_POLICY, group, key, other, why)
    cluster.trials.append(Trial(group, why, node, other, rate, busy))


def _obstacle(cluster: ProjectedCluster, shard: ProjectedShard) -> str:
    """Returns why the shard cannot be split now regardless of the new leader, or '' if it can."""
    if resting := _why_resting(cluster, shard.stored):
        return resting
    if _is_in_trial(cluster, shard.leader):
        return f"another split on the host of node {shard.leader} must show its effect first"
    if not shard.may_be_planned:
        return "it waits for a leader, or for an open plan"
    least = min(loads.node(shard.leader).busy_percent for loads in cluster.recent)
    if least <= cluster.planning.busy_percent or _rate(cluster, (shard.stored.group,)) is None:
        return f"its load has not been seen for {ROUNDS} seconds yet"
    return ""


def _why_not_leader(cluster: ProjectedCluster, node: int) -> str:
    """Returns why a node cannot take half of a leader's work, or '' if it can.

    The text continues a sentence that starts with `node ID`.
    """
    if not _takes_work(cluster, node):
        return "is down, or takes no new work"
    busy = _busy(cluster, node)
    if busy >= cluster.planning.idle_percent:
        return f"is {busy} % busy itself (add a node)"
    reported = [loads.node(node).spare_cpu_percent for loads in cluster.recent]
    if reported[-1] is None:
        return "does not report the spare CPU of its host (no access to /proc)"
    spare = median_low(percent or 0 for percent in reported)
    if busy + spare < CORE_PERCENT_MIN:
        return f"has only {spare} % of a core to spare on its host or in its container"
    if _is_in_trial(cluster, node):
        return "is on a host where another split must show its effect first"
    return ""


def _takes_work(cluster: ProjectedCluster, node: int) -> bool:
    return not cluster.loads.node(node).disk_full and any(node == each.id for each in cluster.participants())


def _is_in_trial(cluster: ProjectedCluster, node: int) -> bool:
    nodes = cluster.content.nodes
    leaders = (n for trial in cluster.trials for n in (trial.leader, trial.new_leader) if n in nodes)
    return any(cluster.topology.machine(n) == cluster.topology.machine(node) for n in leaders)


def _why_resting(cluster: ProjectedCluster, shard: StoredShard) -> str:
    """Returns why the shard must wait after a recent split or merge, or '' if it need not."""
    if undone := _undone_lately(cluster, shard):
        return undone
    if _was_merged_by_admin(cluster, shard):
        return f"an operator merged it less than {MERGED_REST_MS // 60_000} minutes ago"
    if cluster.now_ms - shard.split_ms < SPLIT_REST_MS:
        return "it was split less than a minute ago"
    return ""


def _was_merged_by_admin(cluster: ProjectedCluster, shard: StoredShard) -> bool:
    recent = (plan for plan in _plans(cluster) if cluster.now_ms - plan.ended_ms < MERGED_REST_MS)
    merges = (plan for plan in recent if plan.kind is Kind.MERGE and plan.phase is Phase.DONE)
    return any(plan.reason.startswith(BY_ADMIN) and _overlaps(plan, shard) for plan in merges)


def _undone_lately(cluster: ProjectedCluster, shard: StoredShard) -> str:
    """Returns why the shard must wait after a split of its keys was undone, or '' if it need not."""
    undone = [plan for plan in _undone(cluster, UNDONE_COUNTS_MS) if _overlaps(plan, shard)]
    if not undone:
        return ""
    last = max(undone, key=lambda plan: plan.id)
    rest_ms = min(UNDONE_REST_MS << (len(undone) - 1), UNDONE_COUNTS_MS)
    left_ms = last.created_ms + rest_ms - cluster.now_ms
    if left_ms <= 0:
        return ""
    return f"the next try is in {-(-left_ms // 60_000)} min, because {last.reason}"


def _undone(cluster: ProjectedCluster, within_ms: int) -> list[Plan]:
    """Returns the recent merges that undid a split."""
    recent = (plan for plan in _plans(cluster) if cluster.now_ms - plan.created_ms < within_ms)
    return [plan for plan in recent if plan.kind is Kind.MERGE and plan.reason.startswith(UNDONE)]


def _overlaps(merge: Plan, shard: StoredShard) -> bool:
    (whole,) = merge.targets
    is_apart = b"" < whole.end <= shard.start or b"" < shard.end <= whole.start
    return merge.namespace == shard.namespace and not is_apart


# ---- trials --------------------------------------------------------------------------------------------


def follow_trials(cluster: ProjectedCluster) -> None:
    """Advances each recent split by load whose effect is still being measured.

    It transfers the right half to its new leader, and later keeps or undoes the split.
    """
    for plan in _undone(cluster, UNDONE_REST_MS):
        if plan.phase is Phase.DONE:
            merged = ids([source.group for source in plan.sources])
            cluster.explain_idle(_POLICY, f"plan {plan.id} merged shards {merged}, because {plan.reason}")
    for trial in cluster.earlier_trials:
        by_source = {source.group: plan for plan in _plans(cluster) for source in plan.sources}
        split = by_source.get(trial.group)
        if split is None or split.reason != trial.why:  # it was refused
            continue
        halves = [target.group for target in split.targets]
        if split.is_open:
            cluster.explain_idle(_POLICY, f"plan {split.id} is splitting shard {trial.group}")
            cluster.trials.append(trial)
            continue
        # The split was cancelled, or another plan, such as the merge that undoes it, has taken a half.
        if any(group in by_source or group not in cluster.shards for group in halves):
            continue
        age_ms = cluster.now_ms - split.ended_ms
        left, right = (cluster.shards[group] for group in halves)
        if age_ms < TRIAL_MS_MAX and _continues(cluster, trial, left, right, age_ms):
            cluster.trials.append(trial)
            for group in halves:
                cluster.keep(group)


def _continues(
    cluster: ProjectedCluster, trial: Trial, left: ProjectedShard, right: ProjectedShard, age_ms: int
) -> bool:
    """Advances the evaluation of a split by load, and returns False once the split is kept for good."""
    halves = left.stored.group, right.stored.group
    both = f"shards {halves[0]} and {halves[1]}"
    rate = _rate(cluster, halves)
    if age_ms < TRIAL_MS or rate is None:
        # The leader of the source leads both halves at first.
        to = trial.new_leader
        if right.may_be_planned and to not in (left.leader, right.leader) and _takes_work(cluster, to):
            cluster.transfer(_POLICY, halves[1], to, f"node {to} has CPU to spare for this half of a split")
        cluster.explain_idle(
            _POLICY, f"{both} are on trial: they are merged again if their split does not help"
        )
        return True
    busy = max(_busy(cluster, left.leader), _busy(cluster, right.leader))
    size = sum(half.load.bytes for half in (left, right) if half.load is not None)
    if _has_helped(trial, rate, busy) or size > size_limit(cluster, left):
        return False
    why = (
        f"{UNDONE}: {trial.ops_per_s} operations/s before and {rate} after, with the busiest leader at"
        f" {trial.busy_percent} % and {busy} %"
    )
    if obstacle := _merge_obstacle(cluster, left, right):
        cluster.explain_idle(_POLICY, f"{both} should be merged, but {obstacle}; {why}")
    elif not cluster.is_full(_POLICY):
        cluster.merge(_POLICY, *halves, why)
    return True


def _has_helped(trial: Trial, rate: int, busy: int) -> bool:
    """Returns whether a split raised the throughput, or maintained it with less load on the leaders.

    The second case covers clients that send at a fixed rate.
    """
    change = 100 * (rate - trial.ops_per_s) / max(trial.ops_per_s, 1)
    is_relieved = busy <= trial.busy_percent - CHANGE_PERCENT
    return change >= CHANGE_PERCENT or (change > -CHANGE_PERCENT and is_relieved)


def _merge_obstacle(cluster: ProjectedCluster, left: ProjectedShard, right: ProjectedShard) -> str:
    if PlannerRule.MERGE in cluster.planning.paused:
        return "merges are paused"
    if not (left.may_be_planned and right.may_be_planned):
        return "they wait for a leader, or for an open plan"
    down = [node for node in sorted(left.replicas) if not cluster.is_up(node)]
    return f"nodes {ids(down)} are down" if down else ""


# ---- statistics ----------------------------------------------------------------------------------------


def _plans(cluster: ProjectedCluster) -> Iterable[Plan]:
    """Returns all stored plans, with the open ones last."""
    return (*cluster.content.ended.values(), *cluster.content.plans.values())


def _busy(cluster: ProjectedCluster, node: int) -> int:
    """Returns the median load of a node's event loop over the recent rounds."""
    return median_low(loads.node(node).busy_percent for loads in cluster.recent)


def _rate(cluster: ProjectedCluster, groups: tuple[int, ...]) -> int | None:
    """Returns the shards' median total operations/s, or None without `ROUNDS` rounds of reports."""
    rates = [
        sum(loads.shards[group].ops_per_s for group in groups)
        for loads in cluster.recent
        if all(group in loads.shards for group in groups)
    ]
    return median_low(rates) if len(rates) == ROUNDS else None
