"""Runs the policies, and reports what they would do now and why they do no more.

The planner is a pure function from the replicated state, the reports and the last round's memory to
proposals. The controller runs it again after each round, because every proposal changes what the policies
see. The policies run in order of precedence: lost replicas, draining nodes, operators' merges, other splits
and merges, and then balance.

admin_plans.py handles operators' requests, and `plans.shape_refusal` decides whether a shape can become a
plan.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from holdfast_node.placement.cluster import PlannerRule
from holdfast_node.placement.content import Content
from holdfast_node.placement.policies import (
    balance,
    load_splits,
    node_choice,
    replacement,
    requested_merges,
    split_and_merge,
)
from holdfast_node.placement.policies.projection import Obstacle, ProjectedCluster, Proposal
from holdfast_node.placement.policies.reported_loads import NO_MEMORY, Loads, PlannerMemory

__all__ = ["NO_ROUND", "PlanningRound", "Proposal", "propose", "propose_in_steps"]

_POLICIES: tuple[tuple[PlannerRule | None, tuple[Callable[[ProjectedCluster], None], ...]], ...] = (
    (PlannerRule.REPLACE, (replacement.replace,)),
    (PlannerRule.DRAIN, (replacement.drain,)),
    (None, (replacement.hold_up_paused, requested_merges.advance)),  # these cannot be paused
    (PlannerRule.SPLIT_BY_SIZE, (split_and_merge.split_by_size,)),
    (PlannerRule.SPLIT_BY_LOAD, (load_splits.follow_trials, load_splits.split_by_load)),
    (PlannerRule.MERGE, (split_and_merge.merge,)),
    (
        PlannerRule.BALANCE,
        (balance.relieve_memory, node_choice.spread, balance.balance_bytes, balance.balance_leaders),
    ),
)


class PlanningRound(NamedTuple):
    """The result of one run of all policies.

    Attributes:
        proposals: The proposals, in the order in which to carry them out. They do not conflict.
        idle: Lines for the operator that say why no more is done, each starting with the policy's name.
        cancels: (plan, reason) for each open plan that waits for a lost node or would give a host the
            majority, and for each queued merge that has waited too long.
        memory: The input for the next round, if the proposals are carried out.
        obstacles, merge_obstacles: What holds up the change of each group, and each queued merge.
    """

    proposals: tuple[Proposal, ...]
    idle: tuple[str, ...]
    cancels: tuple[tuple[int, str], ...]
    memory: PlannerMemory
    obstacles: Mapping[int, Obstacle]
    merge_obstacles: Mapping[int, Obstacle]


NO_ROUND = PlanningRound((), (), (), NO_MEMORY, {}, {})


def propose(content: Content, loads: Loads, now_ms: int, memory: PlannerMemory = NO_MEMORY) -> PlanningRound:
    """Runs all planner policies that are not paused, and returns their proposals."""
    *_, planned = propose_in_steps(content, loads, now_ms, memory)
    assert planned is not None, "the last item is the result"
    return planned


def propose_in_steps(
    content: Content, loads: Loads, now_ms: int, memory: PlannerMemory
) -> Iterator[PlanningRound | None]:
    """Runs the policies in steps, yielding None between the steps and the result last.

    `content` must not change in the meantime.
    """
    cluster = ProjectedCluster(content, loads, now_ms, memory)
    paused = content.planning.paused
    for policy, parts in _POLICIES:
        if policy is not None and policy in paused:
            cluster.explain_idle(policy, "paused")
            continue
        for part in parts:
            yield None
            part(cluster)
    cancels = () if PlannerRule.REPLACE in paused else tuple(replacement.stuck_plans(cluster))
    cancels += tuple(requested_merges.overdue(cluster))
    memory = PlannerMemory(cluster.recent, tuple(cluster.trials))
    proposals, idle = tuple(cluster.proposals), tuple(cluster.idle)
    yield PlanningRound(proposals, idle, cancels, memory, cluster.obstacles, cluster.merge_obstacles)
