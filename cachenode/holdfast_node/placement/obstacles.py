"""Tells an operator what holds up a plan, or the replicas of a node.

It decides nothing. It only collects what the planner's round and the steps of the open plans have recorded.
"""

from __future__ import annotations

from collections.abc import Mapping

from holdfast._shared.text import group_text

from holdfast_node.placement.cluster import REPLICAS_DEFAULT, ids, names_text
from holdfast_node.placement.commands import SetNode
from holdfast_node.placement.content import Content
from holdfast_node.placement.plan import Phase, Plan
from holdfast_node.placement.policies.planner import PlanningRound, propose
from holdfast_node.placement.policies.projection import Obstacle, ProjectedCluster
from holdfast_node.placement.policies.reported_loads import Loads
from holdfast_node.placement.state import PlacementState

OBSTACLES_MAX = 5


class Obstacles:
    """The obstacles after one planning round. `progress` has what each open plan waits for, by id."""

    def __init__(
        self, content: Content, loads: Loads, planned: PlanningRound, progress: Mapping[int, str]
    ) -> None:
        self._content = content
        self._loads = loads
        self._planned = planned
        self._progress = progress

    def of_plan(self, plan: Plan) -> Obstacle:
        """Returns what a plan waits for. The text is empty for a plan that has ended."""
        if plan.id in self._content.queued_merges:
            return self._of_queued_merge(plan)
        progress = self._progress.get(plan.id, "")
        if plan.is_open and plan.phase is not Phase.CANCELLING:
            for node in sorted({node for target in plan.targets for node in target.replicas}):
                if self._loads.node(node).down_ms:
                    down = f"node {node} is down: start it, or wait until it is replaced"
                    return Obstacle(f"{progress}; {down}" if progress else down)
        return Obstacle(progress, is_lasting=False)

    def _of_queued_merge(self, queued: Plan) -> Obstacle:
        for group in queued.source_groups:
            if other := self._content.plan_over(group):
                return self._waiting_for(other)
        for proposal in self._planned.proposals:
            shape = proposal.shape
            if shape is not None and len(shape.sources) == 1 and shape.sources[0] in queued.source_groups:
                nodes = ids(sorted(shape.targets[0].replicas))
                return Obstacle(f"shard {shape.sources[0]} moves to nodes {nodes} first", is_lasting=False)
        next_round = Obstacle("waiting for the planner's next round", is_lasting=False)
        return self._planned.merge_obstacles.get(queued.id, next_round)

    def _waiting_for(self, plan: Plan) -> Obstacle:
        shards = " and ".join(group_text(group, plan.namespace) for group in plan.source_groups)
        subject = f"waiting for plan {plan.id} to {plan.kind.name.lower()} {shards}"
        obstacle = self.of_plan(plan)
        return obstacle._replace(text=f"{subject}: {obstacle.text}" if obstacle.text else subject)

    def of_node(self, node: int) -> list[Obstacle]:
        """Returns what holds up the moves of the node's replicas, the lasting obstacles first."""
        content = self._content
        names: dict[Obstacle, list[str]] = {}
        for group, obstacle in self._planned.obstacles.items():
            shard = content.find_group(group)
            if shard is not None and node in shard.replicas:
                name = "the placement group" if shard.is_placement else f"shard {group}"
                names.setdefault(obstacle, []).append(name)
        obstacles = [self._waiting_for(content.plans[plan]) for plan in content.plans_for(node)]
        obstacles += [each._replace(text=f"{names_text(names[each])}: {each.text}") for each in names]
        obstacles.sort(key=lambda obstacle: not obstacle.is_lasting)
        return obstacles[:OBSTACLES_MAX]


def drain_warnings(state: PlacementState, loads: Loads, now_ms: int, node: int) -> list[str]:
    """Returns warnings about the effect of a drain on the hosts, and about what the planner cannot move."""
    drained = state.after(SetNode(node, draining=True))
    warnings = []
    able = ProjectedCluster(drained, loads, now_ms).participants()
    if state.host_rule().applies and not drained.host_rule().applies and len(able) >= REPLICAS_DEFAULT:
        warnings.append("Warning: only two hosts remain, so the loss of one can stop shards and lose writes")
    obstacles = Obstacles(drained, loads, propose(drained, loads, now_ms), {}).of_node(node)
    return warnings + [f"Warning: {obstacle.text}" for obstacle in obstacles if obstacle.is_lasting]
