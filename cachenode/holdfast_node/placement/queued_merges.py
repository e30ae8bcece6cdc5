"""Keeps an operator's merge that cannot start yet, until other plans have carried it out.

A queued merge is a plan in PREPARE that sends no orders and does not count towards `plans_max`. The planner
starts a move and a merge for it (policies/requested_merges.py). It is replicated, so it needs neither the
caller nor the placement leader that accepted it. The merge itself is a plan with a new id, because a shard
refuses the Seal of every plan below the last one that it has aborted.

Invariants:
- The sources of a queued merge are neighbours in the map, or the sources of an open merge.
- It ends as that merge does. It is cancelled if one of its shards is split, or if its move is cancelled.
"""

from __future__ import annotations

from holdfast.errors import Reason

from holdfast_node.placement.cluster import Refusal
from holdfast_node.placement.content import Content
from holdfast_node.placement.plan import BY_ADMIN, Kind, Phase, Plan

QUEUED_MAX = 64


def limit_refusal(content: Content) -> Refusal | None:
    """Returns a refusal if no further merge can be queued."""
    if len(content.queued_merges) < QUEUED_MAX:
        return None
    message = f"{QUEUED_MAX} merges are waiting, which is the limit: see `holdfast plan list`"
    return Refusal(Reason.BUSY, message)


def reason_for(queued: Plan) -> str:
    """Returns the reason of the merge that the planner starts for a queued one."""
    return f"{BY_ADMIN} in plan {queued.id}"


def move_reason_for(queued: Plan, stayer: str) -> str:
    """Returns the reason of the move for a queued merge. The state machine recognises the move by it."""
    return f"{reason_for(queued)}, to merge it with {stayer}"


def is_move_for(queued: Plan, plan: Plan) -> bool:
    """Returns whether the planner has started `plan` to bring the shards of a queued merge together."""
    return plan.kind is Kind.MOVE and plan.reason.startswith(move_reason_for(queued, ""))


def follow_map(content: Content, plan: Plan, when_ms: int) -> None:
    """Updates the queued merges after the targets of `plan` have replaced its sources in the map."""
    for queued in list(content.queued_merges.values()):
        unchanged = [source for source in queued.sources if source.group not in plan.source_groups]
        if len(unchanged) != 1:
            continue
        if plan.kind is Kind.SPLIT:
            cancel(content, queued, f"plan {plan.id} has split shard {plan.sources[0].group}", when_ms)
            continue
        sources = (unchanged[0], content.source(plan.targets[0].group))
        left, right = sorted(sources, key=lambda source: source.start)
        target = queued.targets[0]._replace(start=left.start, end=right.end)
        content.queued_merges[queued.id] = queued._replace(sources=sources, targets=(target,))


def end_with(content: Content, plan: Plan) -> None:
    """Ends the queued merge that `plan`, which has just ended, was carrying out or has failed to prepare."""
    for queued in list(content.queued_merges.values()):
        is_its_merge = set(queued.source_groups) == set(plan.source_groups)
        if plan.phase is Phase.CANCELLED and (is_its_merge or is_move_for(queued, plan)):
            cancel(content, queued, plan.why_cancelled, plan.ended_ms)
        elif is_its_merge:
            _end(content, queued._replace(phase=Phase.DONE, targets=plan.targets, ended_ms=plan.ended_ms))


def cancel(content: Content, queued: Plan, why: str, when_ms: int) -> Plan:
    """Ends a queued merge that no plan is carrying out, and returns it."""
    cancelled = queued._replace(phase=Phase.CANCELLED, why_cancelled=why, ended_ms=when_ms)
    _end(content, cancelled)
    return cancelled


def _end(content: Content, plan: Plan) -> None:
    del content.queued_merges[plan.id]
    content.add_ended(plan)
