"""Decides how an operator's merge begins: at once, in the queue, or not at all."""

from __future__ import annotations

from holdfast._shared.text import size_text
from holdfast.errors import Reason

from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.placement.admin_plans import AdminPlanner
from holdfast_node.placement.cluster import PlannerRule, Refusal
from holdfast_node.placement.commands import QueueMerge, StartPlan
from holdfast_node.placement.content import Content
from holdfast_node.placement.plan import BY_ADMIN, Kind, Phase, Plan, Shape
from holdfast_node.placement.policies.planner import propose
from holdfast_node.placement.policies.projection import ProjectedCluster
from holdfast_node.placement.policies.reported_loads import Loads
from holdfast_node.placement.policies.split_and_merge import size_limit
from holdfast_node.placement.state import PlacementState
from holdfast_node.placement.successors import Successors, current_id, successors_of


def merge_command(
    state: PlacementState, loads: Loads, now_ms: int, group: int, other: int
) -> StartPlan | QueueMerge | Plan | Refusal:
    """Returns the command that merges two shards, or the plan that is merging or has merged them.

    The ids may be earlier ones. A merge is queued only if the planner sees no lasting obstacle to it.
    """
    first = current_id(state, group, "group", follows_merges=True)
    if isinstance(first, Refusal):
        return first
    second = current_id(state, other, "other", follows_merges=True)
    if isinstance(second, Refusal):
        return second
    existing = _merged_by(state, group, other) if first == second else _merging(state, first, second)
    if existing is not None:
        return existing
    shape = AdminPlanner(state, loads, now_ms).merge(first, second)
    if isinstance(shape, Shape):
        return StartPlan(shape, BY_ADMIN, now_ms, by_hand=True)
    is_final = first == second or shape.reason is Reason.NO_QUORUM or state.merge_of((first, second))
    if is_final or state.level < SAFE_DEFAULTS_LEVEL:
        return shape
    return _checked(state, loads, QueueMerge(first, second, BY_ADMIN, now_ms))


def _checked(state: PlacementState, loads: Loads, command: QueueMerge) -> QueueMerge | Refusal:
    if isinstance(refusal := state.preview(command), Refusal):
        return refusal
    obstacle = propose(state.after(command), loads, command.when_ms).merge_obstacles.get(state.next_plan)
    if obstacle is not None and obstacle.is_lasting:
        return Refusal(Reason.CONDITION_FAILED, obstacle.text, "group")
    return command


def _merging(content: Content, first: int, second: int) -> Plan | None:
    """Returns the queued or open merge of the two shards, unless it is being cancelled."""
    running = content.merge_of((first, second))
    if running is not None and running.phase is Phase.CANCELLING:
        return None
    queued = (plan for plan in content.queued_merges.values() if set(plan.source_groups) == {first, second})
    return next(queued, running)


def _merged_by(content: Content, group: int, other: int) -> Plan | None:
    """Returns the merge that brought the keys of two earlier shards together, or None if none did."""
    one, two = successors_of(content, group), successors_of(content, other)
    assert isinstance(one, Successors), "it has a current id"
    assert isinstance(two, Successors), "it has a current id"
    shared = [plan for plan in one.plans if plan.kind is Kind.MERGE and plan in two.plans]
    return shared[-1] if shared and group != other else None


def split_warnings(content: Content, loads: Loads, now_ms: int, merge: Plan) -> list[str]:
    """Returns a warning if the planner will split the result of a merge, because of its size."""
    cluster = ProjectedCluster(content, loads, now_ms)
    shards = [cluster.shards[group] for group in merge.source_groups if group in cluster.shards]
    if not shards or PlannerRule.SPLIT_BY_SIZE in content.planning.paused:
        return []
    size_bytes = sum(shard.load.bytes for shard in shards if shard.load is not None)
    limit_bytes = min(size_limit(cluster, shard) for shard in shards)
    if size_bytes <= limit_bytes:
        return []
    warning = (
        f"the planner will split the new shard again, because it has {size_text(size_bytes)}, more than"
        f" {size_text(limit_bytes)}: see `holdfast plan limits`, or run `holdfast plan pause split-by-size`"
    )
    return [warning]
