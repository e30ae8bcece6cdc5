"""Starts and follows plans in a simulated cluster whose planner is paused."""

from __future__ import annotations

from typing import Any

from holdfast_node.placement.cluster import PlannerRule, Planning
from holdfast_node.placement.commands import (
    SetPlanning,
    StartPlan,
)
from holdfast_node.placement.content import Answer
from holdfast_node.placement.plan import Kind, Part, Plan, Shape

from tests.unit.holdfast_node.cores import Cores

AS_IS = Planning(frozenset(), *(0 for _ in Planning()._fields[1:]))


def planned_by_hand(**more: Any) -> Cores:
    """A cluster with paused policies."""
    cluster = Cores(placement=True, **more)
    cluster.until(lambda: _all_know(cluster))
    assert isinstance(cluster.ask(SetPlanning(tuple(PlannerRule), (), AS_IS)), Answer)
    return cluster


def _all_know(cluster: Cores) -> bool:
    state = cluster.conducting().core.placement.state  # type: ignore[union-attr]
    members = [node for node in cluster.on() if node.driver and node.number in state.nodes]
    return all(node.core.epoch == state.epoch for node in members)


def start(cluster: Cores, kind: Kind, sources: tuple[int, ...], *targets: Part) -> int:
    state = cluster.conducting().core.placement.state  # type: ignore[union-attr]
    answer = cluster.ask(StartPlan(Shape(kind, sources, targets, state.epoch), "a test", 0, by_hand=True))
    assert isinstance(answer, Answer), answer
    assert answer.plan is not None
    return answer.plan.id


def plan(cluster: Cores, number: int) -> Plan:
    found = cluster.conducting().core.placement.state.plan(number)  # type: ignore[union-attr]
    assert found is not None
    return found
