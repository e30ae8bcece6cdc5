"""The decisions of placement/plan_steps.py under random orders of events."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from holdfast_node.placement import plan_steps
from holdfast_node.placement.plan import Kind, Phase

from tests.property.reshape_model import Broken, World

SEEDS = 400
STEPS = 150
ROUNDS = 12


def run(kind: Kind, seed: int) -> Phase:
    """One world: random events, then fair ones until the plan has ended."""
    world = World(kind, seed)
    for _ in range(STEPS):
        world.step()
    for _ in range(ROUNDS):
        if not world.plan.is_open:
            break
        world.fair()
    if world.plan.is_open:
        raise Broken(f"it never ends: {world.plan.phase.name}")
    return world.plan.phase


@pytest.mark.slow
@pytest.mark.parametrize("kind", list(Kind))
def test_a_plan_ends_completely_or_is_undone_completely(kind: Kind) -> None:
    """Messages may be lost, late, repeated or forgotten. A range never has two owners."""
    ended = {run(kind, seed) for seed in range(SEEDS)}

    assert ended == {Phase.DONE, Phase.CANCELLED}


def _flips_by_itself(plan: Any, facts: Any) -> Any:
    """Broken rule: placement decides itself instead of waiting for an applied Seal."""
    return plan_steps.NextSteps((plan_steps.Advance(Phase.RETIRE),), "sealed")


def _forgets_without_proof(plan: Any, source: Any, facts: Any) -> bool:
    """Broken rule: a plan counts as aborted when the Abort is only requested."""
    return plan.phase is Phase.CANCELLING


def _retires_early(plan: Any, facts: Any) -> Any:
    return plan_steps.NextSteps((plan_steps.Advance(Phase.DONE),), "done")


def _releases_without_proof(plan: Any, facts: Any) -> Any:
    """Broken rule: the first source of a merge is released before the last one has aborted."""
    for source in plan.sources:
        if not plan_steps._is_aborted(plan, source, facts):
            return plan_steps._ask(
                plan,
                source,
                facts,
                plan_steps.AskUnseal if source is not plan.decider else plan_steps.AskAbort,
            )
    return plan_steps.NextSteps((plan_steps.Advance(Phase.CANCELLED),), "taken back")


@pytest.mark.parametrize(
    ("kind", "name", "planted"),
    [
        (Kind.SPLIT, "_seal", _flips_by_itself),
        (Kind.SPLIT, "_is_aborted", _forgets_without_proof),
        (Kind.SPLIT, "_retire", _retires_early),
        (Kind.MOVE, "_retire", _retires_early),
        (Kind.MERGE, "_cancel", _releases_without_proof),
    ],
)
def test_the_model_detects_each_missing_rule(
    monkeypatch: pytest.MonkeyPatch, kind: Kind, name: str, planted: Callable[..., Any]
) -> None:
    """So each rule is necessary."""
    monkeypatch.setattr(plan_steps, name, planted)

    with pytest.raises(Broken):
        all(run(kind, seed) for seed in range(SEEDS))
