"""Administrative actions as faults: leader transfers, splits, merges, moves (also of the placement group),
cancelled plans, and drains.

`interrupted_moves.py` has moves during which a node fails.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple

from holdfast_chaos.cluster.admin import CALL_ERRORS
from holdfast_chaos.nemesis.fault_context import FaultContext

PAUSE_S: Final = 0.1
PLAN_WITHIN_S: Final = 60.0
DRAIN_WITHIN_S: Final = 60.0
CANCEL_SHARE: Final = 0.2
"""The share of plans that are cancelled after their start."""
CANCEL_DELAYS_S: Final = (0.0, 0.0, 0.1, 2.0)
"""The choices for the maximum delay before a plan is cancelled.

Cancelling immediately is early enough for a split or merge on a slow machine. The longer delays hit a move in
progress, and a plan that is held up.
"""


class Move(NamedTuple):
    """A plan that moves a replica of a group to another node.

    `goes_on_as` is the group that replaces the old one. `target` holds the ids of its nodes, beginning with
    the node that receives the replica.
    """

    plan: int
    group: int
    goes_on_as: int
    target: tuple[int, ...]


async def transfer_leader(fault: FaultContext) -> None:
    """Repeatedly transfers the leadership of random groups."""
    while fault.should_continue:
        leaders = await fault.cluster.admin.leaders()
        group, leading = fault.rng.choice(sorted(leaders.items())) if leaders else (0, 0)
        answer = await transfer_leadership(fault, group, leading)
        if answer:
            fault.prove(f"group {group} changed its leader from node {leading} to node {answer}")
        await asyncio.sleep(PAUSE_S)


async def transfer_leadership(fault: FaultContext, group: int, leading: int, to_node: int = 0) -> int:
    """Asks a leader to transfer its leadership, and returns the id of the new leader.

    A `to_node` of 0 allows any node. Returns 0 if there was no transfer, because the node was no longer the
    leader or the target had not caught up.
    """
    number = fault.cluster.number_of(leading)
    if number:
        with suppress(*CALL_ERRORS):
            return await fault.cluster.admin.transfer(number, group, to_node)
    return 0


async def reshape(fault: FaultContext) -> None:
    """Splits, merges and, if a node is free, moves shards. Some of the plans are cancelled."""
    await _again(fault, _propose_reshape)


async def take_back(fault: FaultContext) -> None:
    """Starts splits, merges and moves, and cancels each at a random moment."""
    await _again(fault, _propose_reshape, share=1.0, proof="cancelled")


async def move_placement(fault: FaultContext) -> None:
    """Repeatedly moves the group that holds the cluster's metadata to a free node."""

    async def propose() -> tuple[str, int]:
        return _as_proposal(await move(fault, await fault.cluster.admin.placement_group()))

    await _again(fault, lambda _: propose())


async def _again(
    fault: FaultContext,
    propose: Callable[[FaultContext], Awaitable[tuple[str, int]]],
    *,
    share: float = CANCEL_SHARE,
    proof: str = "done",
) -> None:
    """Starts one plan after another until the fault ends.

    `share` is the fraction of plans to cancel, and `proof` is the final phase that proves that the fault had
    an effect.
    """
    admin = fault.cluster.admin
    while fault.should_continue:
        try:
            what, plan = await propose(fault)
        except CALL_ERRORS:
            await asyncio.sleep(PAUSE_S)
            continue
        if fault.rng.random() < share:
            await asyncio.sleep(fault.rng.uniform(0, fault.rng.choice(CANCEL_DELAYS_S)))
            with suppress(*CALL_ERRORS):  # the plan can no longer be cancelled, or has ended
                await admin.cancel(plan)
        ended = await admin.wait_for_plan(plan, PLAN_WITHIN_S)
        if ended.phase == proof:
            fault.prove(f"plan {plan}, {what}: {ended.phase}")


async def _propose_reshape(fault: FaultContext) -> tuple[str, int]:
    """Starts a random plan for the current shards; returns its description and its id. Raises CALL_ERRORS."""
    admin = fault.cluster.admin
    shards = await admin.shards()
    some_are_free = len(fault.cluster.nodes) > len(shards[0].replicas)
    # Merges are twice as likely as splits, so that the number of shards stays small.
    kinds = ["split", *(["merge"] * 2 if len(shards) > 1 else []), *(["move"] * 2 if some_are_free else [])]
    kind = fault.rng.choice(kinds)
    if kind == "move":
        return _as_proposal(await move(fault, fault.rng.choice([await admin.placement_group(), *shards])))
    if kind == "merge":
        at = fault.rng.randrange(len(shards) - 1)
        return kind, await admin.merge(shards[at].group, shards[at + 1].group)
    return kind, await admin.split(fault.rng.choice(shards).group)


async def move(fault: FaultContext, moved: Any) -> Move:
    """Moves a replica of a group to a node that has none. Raises CALL_ERRORS.

    A placement group that is on all five nodes moves to three of them, and the planner moves it back.
    """
    held = sorted(replica.node for replica in moved.replicas)
    free = sorted({node.id for node in fault.cluster.nodes.values()} - set(held))
    if not free:
        three = tuple(fault.rng.sample(held, 3))
        plan = await fault.cluster.admin.move_to(moved.group, three)
        return Move(plan.id, moved.group, plan.targets[0].group, three)
    source, target = fault.rng.choice(held), fault.rng.choice(free)
    plan = await fault.cluster.admin.move(moved.group, source, target)
    return Move(plan.id, moved.group, plan.targets[0].group, (target, *(n for n in held if n != source)))


def _as_proposal(moving: Move) -> tuple[str, int]:
    return f"move of group {moving.group}", moving.plan


async def drain(fault: FaultContext) -> None:
    """Drains a node if another one is free to take its replicas; ends the drain afterwards."""
    admin = fault.cluster.admin
    node = fault.cluster.nodes[fault.pick_healthy(1)[0]]
    before = len(await admin.groups_on(node.id))
    await admin.drain(node.id, is_draining=True)
    try:
        async with asyncio.timeout(DRAIN_WITHIN_S):
            while await admin.groups_on(node.id):  # noqa: ASYNC110 - another process' state
                await asyncio.sleep(PAUSE_S)
        fault.prove(f"node {node.id} had {before} replicas, and none after its drain")
    finally:
        await admin.drain(node.id, is_draining=False)
