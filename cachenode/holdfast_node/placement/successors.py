"""Follows an earlier shard id through splits, merges and moves to the shards that have its keys today.

It reads only the stored plans, so it knows the ids that the last `ENDED_MAX` plans have ended.
"""

from __future__ import annotations

from typing import NamedTuple

from holdfast._shared.text import group_text
from holdfast.errors import Reason

from holdfast_node.cache.seal import Target
from holdfast_node.placement.cluster import Refusal, StoredShard, ids
from holdfast_node.placement.content import ENDED_MAX, Content
from holdfast_node.placement.plan import Kind, Phase, Plan, Source

STEPS_SHOWN = 3
"""How many plans an explanation describes. It only counts the others."""


class Successors(NamedTuple):
    """What became of a shard or of the placement group.

    Attributes:
        shards: The shards that have its keys now, in key order. It is empty if one of them is not known.
        plans: The plans that led to them, oldest first. It is empty if `group` is a current id.
    """

    group: int
    namespace: str
    shards: tuple[StoredShard, ...]
    plans: tuple[Plan, ...]

    @property
    def was_only_moved(self) -> bool:
        return all(plan.kind is Kind.MOVE for plan in self.plans)

    def explanation(self) -> str:
        """Describes where the keys are now and how they got there, or returns '' for a current id."""
        if not self.plans:
            return ""
        steps = [_step_text(plan) for plan in self.plans[:STEPS_SHOWN]]
        if len(self.plans) > STEPS_SHOWN:
            steps.append(f"and {len(self.plans) - STEPS_SHOWN} more")
        return f"{self._outcome()} ({'; '.join(steps)})"

    def _outcome(self) -> str:
        groups = [shard.group for shard in self.shards]
        if not groups:
            return f"{group_text(self.group, self.namespace)} has ended in a deletion or a recovery"
        if not self.namespace:
            return f"{self.group} was the id of the placement group, which is now {groups[0]}"
        if len(groups) > 1:
            return f"shard {self.group} is now shards {ids(groups)}"
        if self.was_only_moved:
            return f"shard {self.group} is now shard {groups[0]}"
        return f"the keys of shard {self.group} are now in shard {groups[0]}"


def _step_text(plan: Plan) -> str:
    sources = " and ".join(map(str, plan.source_groups))
    targets = " and ".join(str(target.group) for target in plan.targets)
    if plan.kind is Kind.MOVE:
        return f"plan {plan.id} moved {sources}, which became {targets}"
    verb = "split" if plan.kind is Kind.SPLIT else "merged"
    return f"plan {plan.id} {verb} {sources} into {targets}"


def successors_of(content: Content, group: int, field: str = "group") -> Successors | Refusal:
    """Returns what became of a group, or a refusal if neither the map nor a stored plan has its id."""
    if shard := content.find_group(group):
        return Successors(group, shard.namespace, (shard,), ())
    ended_by = _plans_by_source(content)
    if group not in ended_by:
        return unknown_shard(content, group, field)
    original = next(source for source in ended_by[group].sources if source.group == group)
    plans: dict[int, Plan] = {}
    shards = []
    is_complete = True
    pending = [group]
    while pending:
        number = pending.pop()
        if shard := content.find_group(number):
            shards.append(shard)
        elif (plan := ended_by.get(number)) is None:
            is_complete = False
        elif plan.id not in plans:
            plans[plan.id] = plan
            pending.extend(target.group for target in plan.targets if _overlap(original, target))
    in_key_order = tuple(sorted(shards, key=lambda shard: shard.start)) if is_complete else ()
    oldest_first = tuple(plans[number] for number in sorted(plans))
    return Successors(group, ended_by[group].namespace, in_key_order, oldest_first)


def _plans_by_source(content: Content) -> dict[int, Plan]:
    """Returns the plan that ended each group. A queued merge ends after the plan that carried it out."""
    by_source: dict[int, Plan] = {}
    for plan in (*content.ended.values(), *content.plans.values()):
        if plan.phase in (Phase.RETIRE, Phase.DONE):
            for group in plan.source_groups:
                by_source.setdefault(group, plan)
    return by_source


def _overlap(source: Source, target: Target) -> bool:
    return not (b"" < source.end <= target.start or b"" < target.end <= source.start)


def unknown_shard(content: Content, group: int, field: str) -> Refusal:
    """Builds the refusal for an id that is not in the map, and of which no plan is stored."""
    message = f"there is no shard {group}"
    if not group:
        message = f"`{field}` needs the id of a shard"
    elif group < content.next_group:
        message += f", and none of the last {ENDED_MAX} plans has replaced it"
    return Refusal(Reason.INVALID, f"{message}: see `holdfast shard list`", field)


def current_id(content: Content, group: int, field: str, *, follows_merges: bool = False) -> int | Refusal:
    """Returns the id to which an operator's request for `group` applies, or a refusal with its successors.

    A shard that was only moved still has the same keys. Any other change would make the request apply to
    keys that the operator has not named.
    """
    successors = successors_of(content, group, field)
    if isinstance(successors, Refusal):
        return successors
    if len(successors.shards) == 1 and (successors.was_only_moved or follows_merges):
        return successors.shards[0].group
    advice = "name the shard that you mean" if successors.shards else "see `holdfast shard list`"
    return Refusal(Reason.INVALID, f"{successors.explanation()}: {advice}", field)
