"""How plans start, advance and end. RETIRE is the phase that changes the map.

Invariants:
- A shape becomes a plan only if `shape_refusal` accepts it in the state that the command is applied to. The
  proposer may have used an older state.
- Phases change only in the order of plan.py. A retried or late command changes nothing.
- Entering RETIRE replaces the sources by the targets and increases the epoch, in one step. For a plan over
  the placement group its Seal does this (group_handover.py), never an Advance.

plan_steps.py decides when a phase is due.
"""

from __future__ import annotations

from collections.abc import Sequence

from holdfast.errors import Reason

from holdfast_node.cache.seal import Target
from holdfast_node.config import SHARDS_MAX
from holdfast_node.placement import queued_merges
from holdfast_node.placement.cluster import PLACEMENT_NAMESPACE, Refusal, StoredShard, ids
from holdfast_node.placement.commands import Advance, CancelPlan, QueueMerge, StartPlan
from holdfast_node.placement.content import ENDED_MAX, Answer, Content, Result
from holdfast_node.placement.namespaces import REPLICAS_MAX, tiling_refusal
from holdfast_node.placement.nodes import unknown_node
from holdfast_node.placement.plan import Kind, Part, Phase, Plan, Shape

REASON_CHARACTERS_MAX = 500

# Stored as the reason of a cancellation if the command has none. These texts never change: during an upgrade,
# replicas of several releases apply the same command and must have the same state.
_ABORTED = "a source refused it"
_REQUESTED = "asked for"

_FIELDS = {Kind.SPLIT: "group", Kind.MERGE: "other", Kind.MOVE: "group"}
_MAY_FOLLOW = {
    Phase.PREPARE: (Phase.SEAL, Phase.CANCELLING),
    Phase.SEAL: (Phase.RETIRE, Phase.CANCELLING),
    Phase.RETIRE: (Phase.DONE,),
    Phase.CANCELLING: (Phase.CANCELLED, Phase.RETIRE),
}


# ---- starting ------------------------------------------------------------------------------------------


def start(content: Content, c: StartPlan) -> Result:
    """Validates a proposed plan, assigns its plan and group ids, and stores it."""
    refusal = shape_refusal(content, c.shape, c.when_ms)
    if refusal is not None:
        return refusal
    first = content.next_group
    content.next_group += len(c.shape.targets)
    plan = as_plan(content, c.shape, content.next_plan, first, c.reason, c.when_ms)
    content.next_plan += 1
    content.plans[plan.id] = plan
    if c.by_hand:
        content.by_hand.add(plan.id)
    return Answer(content.epoch, f"plan {plan.id} has started", plan=plan)


def queue_merge(content: Content, c: QueueMerge) -> Result:
    """Stores a merge of two neighbours, which may be on different nodes or in other plans."""
    for field, group in (("group", c.group), ("other", c.other)):
        over = content.plan_over(group)
        is_splitting = over is not None and over.kind is Kind.SPLIT and group in over.source_groups
        if is_splitting or group not in content.shards:
            refusal = source_refusal(content, group, Kind.MERGE, field)
            assert refusal is not None, "it is no shard, or in an open plan"
            return refusal
    shards = content.shards[c.group], content.shards[c.other]
    left, right = sorted(shards, key=lambda shard: (shard.namespace, shard.start))
    if refusal := _neighbours_refusal(left, right) or queued_merges.limit_refusal(content):
        return refusal
    shape = Shape(Kind.MERGE, (c.group, c.other), (Part(left.start, right.end, ()),), content.epoch)
    plan = as_plan(content, shape, content.next_plan, reason=c.reason, when_ms=c.when_ms)
    content.next_plan += 1
    content.queued_merges[plan.id] = plan
    return Answer(content.epoch, f"plan {plan.id} is queued", plan=plan)


def as_plan(
    content: Content, shape: Shape, plan: int = 0, first_group: int = 0, reason: str = "", when_ms: int = 0
) -> Plan:
    """Builds the plan for a valid shape. Without ids, the result serves as a preview."""
    return Plan(
        id=plan,
        kind=shape.kind,
        namespace=_first(content, shape).namespace,
        sources=tuple(content.source(group) for group in sorted(shape.sources)),
        targets=tuple(
            Target(group=first_group + i if first_group else 0, start=start, end=end, replicas=replicas)
            for i, (start, end, replicas) in enumerate(shape.targets)
        ),
        reason=reason[:REASON_CHARACTERS_MAX],
        created_ms=when_ms,
    )


def _first(content: Content, shape: Shape) -> StoredShard:
    shard = content.find_group(shape.sources[0])
    assert shard is not None, "a valid shape has existing sources"
    return shard


def shape_refusal(content: Content, shape: Shape, now_ms: int) -> Refusal | None:
    """Returns why the proposed split, merge or move cannot start now, or None if it can."""
    if shape.epoch != content.epoch:
        return Refusal(
            Reason.CONDITION_FAILED,
            f"the map has changed from epoch {shape.epoch} to {content.epoch} since this was planned: check"
            " the shards and try again",
        )
    return (
        _sources_refusal(content, shape)
        or _targets_refusal(content, shape)
        or _newcomers_refusal(content, shape, now_ms)
        or _limit_refusal(content, shape)
    )


def why_cordons_forbid(content: Content, shape: Shape, now_ms: int) -> str:
    """Returns why a move would make a group depend on cordoned nodes, or an empty string.

    Only those who propose a plan check this. Applying a command must not, so that old logs replay alike.
    """
    if shape.kind is not Kind.MOVE:
        return ""
    before, after = content.source(shape.sources[0]).replicas, shape.targets[0].replicas
    cordoned = {node for node in before if content.nodes[node].is_cordoned(now_ms)}
    remaining = sorted(cordoned.intersection(after))
    if 2 * len(remaining) < len(after) or 2 * len(cordoned) >= len(before):
        return ""
    return f"nodes {ids(remaining)} are cordoned, and replicas on {ids(after)} have no majority without them"


def _sources_refusal(content: Content, shape: Shape) -> Refusal | None:
    field = _FIELDS[shape.kind]
    wanted = 2 if shape.kind is Kind.MERGE else 1
    if len(shape.sources) != wanted or len(set(shape.sources)) != wanted:
        return Refusal(Reason.INVALID, f"{shape.kind.name} needs {wanted} different shards", field)
    for group in shape.sources:
        refusal = source_refusal(content, group, shape.kind)
        if refusal is not None:
            return refusal._replace(field=refusal.field or field)
    return None


def source_refusal(content: Content, group: int, kind: Kind, field: str = "") -> Refusal | None:
    """Returns why the shard cannot be the source of a new plan of this kind, or None if it can."""
    if group == content.placement.group and kind is not Kind.MOVE:
        return Refusal(
            Reason.INVALID,
            f"{group} is the id of the placement group, which has no keys to split or merge. It can only be"
            f" moved: `holdfast shard move {group} --to ...`",
            field,
        )
    if content.find_group(group) is None:
        return Refusal(
            Reason.INVALID,
            f"there is no shard {group} in the map at epoch {content.epoch}: see `holdfast shard list`",
            field,
        )
    over = content.plan_over(group)
    # A plan in RETIRE cannot finish while nodes of a target are lost. So the target may be moved before that.
    if over is None or (over.phase is Phase.RETIRE and kind is Kind.MOVE and _is_only_target(over, group)):
        return None
    return Refusal(
        Reason.BUSY,
        f"plan {over.id} ({over.kind.name}, {over.phase.name}) is changing shard {group}: wait until it"
        f" ends, or run `holdfast plan cancel {over.id}`",
        field,
    )


def _is_only_target(over: Plan, group: int) -> bool:
    return all(source.group != group for source in over.sources)


def _targets_refusal(content: Content, shape: Shape) -> Refusal | None:
    shards = [shard for group in shape.sources if (shard := content.find_group(group)) is not None]
    shards.sort(key=lambda shard: shard.start)
    namespace = content.space_of(shards[0])
    if shape.kind is Kind.MERGE:
        refusal = merge_refusal(shards[0], shards[1])
        if refusal is not None:
            return refusal
    wanted = 2 if shape.kind is Kind.SPLIT else 1
    if len(shape.targets) != wanted:
        return Refusal(
            Reason.INVALID, f"{shape.kind.name} creates {wanted} shards, not {len(shape.targets)}", "key"
        )
    tiling = tiling_refusal(namespace, shape.targets, shards[0].start, shards[-1].end)
    if tiling is not None:
        return tiling._replace(field="key")
    return _replicas_refusal(shards[0], shape)


def merge_refusal(left: StoredShard, right: StoredShard) -> Refusal | None:
    """Returns why one plan cannot merge two shards, or None if it can."""
    if refusal := _neighbours_refusal(left, right):
        return refusal
    if set(left.replicas) != set(right.replicas):
        return Refusal(
            Reason.INVALID,
            f"shards {left.group} and {right.group} are on different nodes, {ids(sorted(left.replicas))} and"
            f" {ids(sorted(right.replicas))}. Move one first: `holdfast shard move {right.group}"
            f" --to {','.join(map(str, left.replicas))}`",
            "other",
        )
    return None


def _neighbours_refusal(left: StoredShard, right: StoredShard) -> Refusal | None:
    if left.namespace == right.namespace and left.end and left.end == right.start:
        return None
    return Refusal(
        Reason.INVALID,
        f"shards {left.group} and {right.group} are not neighbours: {_where(left)} and {_where(right)}",
        "other",
    )


def _where(shard: StoredShard) -> str:
    return (
        f"{shard.namespace} [{shard.start!r}, {shard.end!r})"
        if shard.end
        else f"{shard.namespace} [{shard.start!r}, ...)"
    )


def _replicas_refusal(shard: StoredShard, shape: Shape) -> Refusal | None:
    for part in shape.targets:
        if not 1 <= len(part.replicas) <= REPLICAS_MAX:
            return Refusal(
                Reason.INVALID, f"a shard has 1..{REPLICAS_MAX} replicas, not {len(part.replicas)}", "nodes"
            )
        twice = sorted({node for node in part.replicas if part.replicas.count(node) > 1})
        if twice:
            return Refusal(Reason.INVALID, f"node {twice[0]} is named twice", "nodes")
        stays = set(part.replicas) == set(shard.replicas)
        if shape.kind is not Kind.MOVE and not stays:
            return Refusal(
                Reason.INVALID,
                f"{shape.kind.name} cannot change the nodes {ids(shard.replicas)}: move the shard before or"
                " after",
                "nodes",
            )
        if shape.kind is Kind.MOVE and stays:
            return Refusal(
                Reason.INVALID,
                f"{_named(shard)} is already on nodes {ids(shard.replicas)}. To change only the leader, run"
                " `holdfast shard transfer-leader`",
                "nodes",
            )
    return None


def _named(shard: StoredShard) -> str:
    return f"the placement group ({shard.group})" if shard.is_placement else f"shard {shard.group}"


def _newcomers_refusal(content: Content, shape: Shape, now_ms: int) -> Refusal | None:
    if shape.kind is not Kind.MOVE:
        return None
    held = _first(content, shape).replicas
    for number in shape.targets[0].replicas:
        node = content.nodes.get(number)
        if node is None:
            return unknown_node(content, number, "nodes")
        why = node.why_no_replica(now_ms) if number not in held else ""
        if why:
            return Refusal(Reason.CONDITION_FAILED, f"node {number} {why}", "nodes")
    return None


def _limit_refusal(content: Content, shape: Shape) -> Refusal | None:
    # All plans depend on the placement group, so its own plan does not wait for others. There is at most one.
    if len(content.plans) >= content.planning.plans_max and shape.sources != (content.placement.group,):
        return Refusal(
            Reason.BUSY,
            f"{len(content.plans)} plans are open ({ids(sorted(content.plans))}), which is the limit: wait"
            " until one ends, or raise the limit with `holdfast plan limits`",
        )
    if shape.kind is Kind.SPLIT and len(content.shards) >= SHARDS_MAX:
        return Refusal(Reason.CONDITION_FAILED, f"the cluster has {SHARDS_MAX} shards, which is the limit")
    return None


# ---- advancing -----------------------------------------------------------------------------------------


def advance(content: Content, c: Advance) -> Result:
    """Moves a plan to `c.to_phase`, or does nothing if it is not in `c.from_phase`."""
    plan = content.plan(c.plan)
    if plan is None:
        return unknown_plan(content, c.plan)
    if plan.phase is not c.from_phase or plan.id in content.queued_merges:
        explanation = f"plan {plan.id} is in {plan.phase.name}"
        return Answer(content.epoch, explanation, changed=False, plan=plan)
    if c.to_phase not in _MAY_FOLLOW.get(c.from_phase, ()):
        return Refusal(
            Reason.INVALID, f"a plan cannot go from {c.from_phase.name} to {c.to_phase.name}", "to_phase"
        )
    if c.to_phase is Phase.RETIRE and plan.namespace == PLACEMENT_NAMESPACE:
        return Refusal(Reason.INVALID, f"only its Seal can move plan {plan.id} to RETIRE", "to_phase")
    plan = plan._replace(phase=c.to_phase)
    if c.to_phase is Phase.CANCELLING:
        plan = plan._replace(why_cancelled=(c.why or _ABORTED)[:REASON_CHARACTERS_MAX])
    if c.to_phase is Phase.RETIRE:
        plan = plan._replace(why_cancelled="")
        update_map(content, plan, c.when_ms)
    if plan.is_open:
        content.plans[plan.id] = plan
    else:
        plan = plan._replace(ended_ms=c.when_ms)
        _end(content, plan)
    return Answer(content.epoch, f"plan {plan.id} is in {plan.phase.name}", plan=plan)


def update_map(content: Content, plan: Plan, when_ms: int) -> None:
    """Replaces the plan's source shards with its target shards in the shard map."""
    if plan.namespace == PLACEMENT_NAMESPACE:
        (target,) = plan.targets
        content.placement = content.placement._replace(
            group=target.group, replicas=target.replicas, epoch=content.step_epoch(), plan=plan.id
        )
        return
    sources = [content.shards.pop(source.group) for source in plan.sources]
    sources.sort(key=lambda shard: shard.start)
    epoch = content.step_epoch()
    for target in plan.targets:
        content.shards[target.group] = StoredShard(
            target.group,
            plan.namespace,
            target.start,
            target.end,
            target.replicas,
            epoch,
            plan.id,
            split_ms=_split_ms(plan, sources, when_ms),
            kept=sources[0].kept if target.start == sources[0].start else plan.id in content.by_hand,
        )
    queued_merges.follow_map(content, plan, when_ms)


def _split_ms(plan: Plan, sources: Sequence[StoredShard], when_ms: int) -> int:
    return when_ms if plan.kind is Kind.SPLIT else max(shard.split_ms for shard in sources)


def _end(content: Content, plan: Plan) -> None:
    del content.plans[plan.id]
    content.by_hand.discard(plan.id)
    content.add_ended(plan)
    queued_merges.end_with(content, plan)


def cancel(content: Content, c: CancelPlan) -> Result:
    """Moves a plan from PREPARE or SEAL to CANCELLING, and refuses if it is too late to cancel."""
    plan = content.plan(c.plan)
    if plan is None:
        return unknown_plan(content, c.plan)
    if plan.id in content.queued_merges:
        return _cancel_queued(content, plan, c)
    if plan.phase is Phase.CANCELLING:
        explanation = f"plan {plan.id} is already being cancelled"
        return Answer(content.epoch, explanation, changed=False, plan=plan)
    if plan.phase not in (Phase.PREPARE, Phase.SEAL):
        return Refusal(Reason.CONDITION_FAILED, f"plan {plan.id} {_WHY_NOT[plan.phase]}", "id")
    why = c.why or _REQUESTED
    step = Advance(plan.id, plan.phase, Phase.CANCELLING, c.when_ms, why)
    return advance(content, step)


def _cancel_queued(content: Content, queued: Plan, c: CancelPlan) -> Result:
    """Cancels a queued merge and its move. If a plan is merging its shards, it decides how both end."""
    if running := content.merge_of(queued.source_groups):
        result = cancel(content, c._replace(plan=running.id))
        return result if isinstance(result, Refusal) else result._replace(plan=queued)
    for moving in [plan for plan in content.plans.values() if queued_merges.is_move_for(queued, plan)]:
        cancel(content, c._replace(plan=moving.id))  # if it is too late for that, the move finishes
    plan = queued_merges.cancel(content, queued, (c.why or _REQUESTED)[:REASON_CHARACTERS_MAX], c.when_ms)
    # The planner may just have proposed the merge. A new epoch makes that proposal fail.
    return Answer(content.step_epoch(), f"plan {plan.id} is in {plan.phase.name}", plan=plan)


_WHY_NOT = {
    Phase.RETIRE: "cannot be cancelled any more: its targets already serve. It will finish by itself",
    Phase.DONE: "is done. To undo it, start the opposite plan",
    Phase.CANCELLED: "is already cancelled",
}


def unknown_plan(content: Content, plan: int) -> Refusal:
    """Builds the refusal for a plan that does not exist or is no longer stored."""
    if 0 < plan < content.next_plan:
        return Refusal(
            Reason.INVALID,
            f"plan {plan} has ended, and only the last {ENDED_MAX} ended plans are stored",
            "id",
        )
    return Refusal(
        Reason.INVALID, f"there is no plan {plan}; open: {ids(sorted(content.plans)) or 'none'}", "id"
    )
