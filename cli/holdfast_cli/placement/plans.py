"""Requests about plans: start a split, merge or move; list, show and cancel plans."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from holdfast._shared.protocol.shard_messages import shard_of
from holdfast.v1 import placement_pb2 as pb

if TYPE_CHECKING:
    from holdfast.shardmap import Shard

    from holdfast_cli.placement.client import PlacementClient


class PlanFacts(NamedTuple):
    """A plan: a split, merge or move of shards, and its progress."""

    id: int  # 0: a dry run
    kind: str  # split | merge | move
    phase: str  # prepare | seal | retire | done | cancelling | cancelled
    sources: tuple[Shard, ...]
    targets: tuple[Shard, ...]
    reason: str
    progress: str
    created_ms: int
    ended_ms: int  # 0: still running

    @property
    def has_ended(self) -> bool:
        """Whether the plan is done or cancelled."""
        return self.phase in ("done", "cancelled")

    @property
    def can_be_cancelled(self) -> bool:
        """Whether it can still be cancelled: its sources are not sealed yet."""
        return self.phase in ("unspecified", "prepare")


async def split(
    placement: PlacementClient, group: int, key: bytes | None, place: bytes | None, by_load: bool,
    dry_run: bool,
) -> PlanFacts:  # fmt: skip
    """Splits a shard before `key`, before the hash `place`, at half its load, or at half its bytes."""
    request = pb.SplitShardRequest(group=group, dry_run=dry_run)
    if key is not None:
        request.key = key
    elif place is not None:
        request.place = place
    elif by_load:
        request.by_load = True
    else:
        request.middle = True
    return plan_facts((await placement.change("SplitShard", request)).plan)


async def merge(placement: PlacementClient, group: int, other: int, dry_run: bool) -> PlanFacts:
    """Merges two neighbours."""
    request = pb.MergeShardsRequest(group=group, other=other, dry_run=dry_run)
    return plan_facts((await placement.change("MergeShards", request)).plan)


async def move(
    placement: PlacementClient, group: int, nodes: tuple[int, ...], from_node: int, to_node: int,
    dry_run: bool,
) -> PlanFacts:  # fmt: skip
    """Moves a shard to `nodes`, or its replica on `from_node` to `to_node`."""
    request = pb.MoveShardRequest(
        group=group, nodes=nodes, from_node=from_node, to_node=to_node, dry_run=dry_run
    )
    return plan_facts((await placement.change("MoveShard", request)).plan)


async def plan(placement: PlacementClient, number: int) -> PlanFacts:
    """One plan."""
    return plan_facts((await placement.query("GetPlan", pb.GetPlanRequest(id=number))).plan)


async def plans(placement: PlacementClient, *, ended: bool, limit: int = 0) -> list[PlanFacts]:
    """Running plans; with `ended` also ended ones, the newest first."""
    answer = await placement.query("ListPlans", pb.ListPlansRequest(ended=ended, limit=limit))
    return [plan_facts(entry) for entry in answer.plans]


async def cancel(placement: PlacementClient, number: int) -> PlanFacts:
    """Cancels a plan."""
    return plan_facts((await placement.change("CancelPlan", pb.CancelPlanRequest(id=number))).plan)


def plan_facts(message: Any) -> PlanFacts:
    """Converts a plan."""
    return PlanFacts(
        id=message.id,
        kind=enum_word(pb.Plan.Kind, message.kind, "KIND_"),
        phase=enum_word(pb.Plan.Phase, message.phase, "PHASE_"),
        sources=tuple(map(shard_of, message.sources)),
        targets=tuple(map(shard_of, message.targets)),
        reason=message.reason,
        progress=message.progress,
        created_ms=message.created_ms,
        ended_ms=message.ended_ms,
    )


def enum_word(names: Any, number: int, prefix: str) -> str:
    """An enum's value in lower case, without its prefix.

    An unknown value of a newer server stays a number.
    """
    try:
        name: str = names.Name(number)
    except ValueError:
        return str(number)
    return name.removeprefix(prefix).lower()
