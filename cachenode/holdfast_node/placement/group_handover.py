"""Moves the placement group itself: ends the old group and creates the first state of the new one.

The plan of this move is in the state that the move replaces. So one log holds both the plan and its decision:
1. PREPARE and SEAL work as for any move. New nodes copy the group; then its leader proposes the Seal.
2. The Seal is accepted only while the plan is in SEAL and names the same targets. It is the last entry that
   changes the old group.
3. Every node derives the new group's state from the sealed one: the plan is in RETIRE, and the new group is
   the placement group. No Advance command does this, because it could be applied without the Seal.
4. The new group gets a leader, whose controller finishes RETIRE as for any plan. Until then, nodes with a
   sealed replica order the missing copies (node/placement_succession.py).

Safe to retry: a second Seal of the plan is accepted and changes nothing, and the new state is the same on
every node at any time.

Invariants:
- Each placement group is sealed before the next one starts. So at most one of them is not sealed and accepts
  commands.
- The new group continues the counters of ids, epochs and plans. No id is assigned twice, and no epoch goes
  back.
Source: docs/internals/decisions.md.
"""

from __future__ import annotations

from holdfast.errors import Reason

from holdfast_node.cache.seal import Abort, Seal, SealState
from holdfast_node.placement.cluster import Refusal
from holdfast_node.placement.content import Answer, Content, Result
from holdfast_node.placement.plan import Phase, Plan
from holdfast_node.placement.plans import update_map


def seal(content: Content, c: Seal, position: tuple[int, int]) -> Result:
    """Applies a Seal entry, which ends this placement group unless an earlier entry forbids it."""
    seals = SealState(content.sealed, content.max_aborted_plan)
    error = ("" if content.sealed is not None else _seal_error(content, c)) or seals.seal(c, position)
    if error:
        return Refusal(Reason.CONDITION_FAILED, error)
    changed = content.sealed is None
    content.sealed = seals.sealed
    return Answer(content.epoch, f"the placement group is sealed by plan {c.plan}", changed=changed)


def _seal_error(content: Content, c: Seal) -> str:
    plan = content.plans.get(c.plan)
    if plan is None or plan.phase is not Phase.SEAL:
        return f"plan {c.plan} is not in SEAL"
    if plan.decider.group != content.placement.group or not c.decides or _targets_of(plan) != _targets_in(c):
        return f"the Seal names other targets than plan {c.plan}"
    return ""


def _targets_of(plan: Plan) -> set[tuple[int, frozenset[int]]]:
    return {(target.group, frozenset(target.replicas)) for target in plan.targets}


def _targets_in(c: Seal) -> set[tuple[int, frozenset[int]]]:
    """Returns a Seal's targets with their replicas as sets, because a plan may order them differently."""
    return {(target.group, frozenset(target.replicas)) for target in c.targets}


def abort(content: Content, c: Abort) -> Result:
    """Applies an Abort entry, which bars a plan from sealing the placement group, unless it has already."""
    seals = SealState(content.sealed, content.max_aborted_plan)
    error = seals.abort(c.plan)
    if error:
        return Refusal(Reason.CONDITION_FAILED, error)
    content.max_aborted_plan = seals.max_aborted_plan
    return Answer(content.epoch, f"plan {c.plan} can no longer seal the placement group")


def begin_successor(content: Content) -> None:
    """Turns a copy of the sealed placement group's state into the initial state of its successor."""
    sealed = content.sealed
    assert sealed is not None, "only a sealed group has a successor"
    plan = content.plans[sealed.plan]._replace(phase=Phase.RETIRE)
    content.sealed, content.max_aborted_plan = None, 0
    content.plans[plan.id] = plan
    update_map(content, plan, when_ms=0)
