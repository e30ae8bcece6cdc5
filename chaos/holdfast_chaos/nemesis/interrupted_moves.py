"""Nemeses that interrupt the move of a replica.

Either the receiving node exits, or it is cut off from the network together with a leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from holdfast_chaos.cluster.admin import CALL_ERRORS, PREPARE, RETIRE, SEAL
from holdfast_chaos.cluster.links import between
from holdfast_chaos.nemesis import admin_actions
from holdfast_chaos.nemesis.fault_context import FaultContext
from holdfast_chaos.nemesis.kills import kill_nodes, restarted_after

MOMENTS: Final = (PREPARE, SEAL, RETIRE)
"""The phases of a move in which the receiver may be killed.

In PREPARE it copies the data, in SEAL the old group is sealed, and in RETIRE the new group serves while the
old one still exists.
"""
MOMENT_WITHIN_S: Final = 15.0
AFTER_S: Final = 0.05
LATE_S: Final = (0.0, 0.3)
DOWN_S: Final = (0.3, 2.0)
CUT_DELAY_MAX_S: Final = 0.2
ALONE_S: Final = (2.5, 5.0)
"""The range of time for which the two nodes stay cut off.

A copy waits one second for each other node before it looks for the leader again.
"""


async def kill_receiver(fault: FaultContext) -> None:
    """Repeatedly kills the node that a replica is moving to, at a random moment of the move.

    Its messages are delayed, so that it ends before it learns what the others already use. While it is down,
    the leaders of the old group transfer their leadership, because a sealed log also continues to change
    terms. Half of the time another node of the new group ends too, and stays down until the new group has a
    leader, which then needs the restarted node.
    """
    admin = fault.cluster.admin
    while fault.should_continue:
        placement = await admin.placement_group()
        conducting = fault.cluster.number_of((await admin.leaders()).get(placement.group, 0))
        # Ask the placement leader directly: an answer through other nodes would come too late.
        knowing = admin.for_node(conducting) if conducting else admin
        try:
            moved = await admin_actions.move(fault, fault.rng.choice([placement, *await admin.shards()]))
        except CALL_ERRORS:
            await asyncio.sleep(admin_actions.PAUSE_S)
            continue
        numbers = [fault.cluster.number_of(node) for node in moved.target]
        receiver, *others = (fault.cluster.nodes[number] for number in numbers if number)
        other = fault.rng.sample(others, fault.rng.choice((0, 1)))
        since = MOMENTS[fault.rng.randrange(len(MOMENTS)) :]
        async with restarted_after(other):
            async with restarted_after([receiver]):
                with _hears_late(fault, receiver.number):
                    if await knowing.wait_for_phase(moved.plan, since, MOMENT_WITHIN_S):
                        await asyncio.sleep(fault.rng.uniform(0, fault.rng.choice((0.0, AFTER_S))))
                        kill_nodes(fault, [receiver, *other])
                if not receiver.is_running:
                    await _passed_round(fault, moved.group, fault.rng.uniform(*DOWN_S))
            await admin.wait_for_leader(moved.goes_on_as, moved.plan, admin_actions.PLAN_WITHIN_S)
        await admin.wait_for_plan(moved.plan, admin_actions.PLAN_WITHIN_S)


@contextmanager
def _hears_late(fault: FaultContext, number: int) -> Iterator[None]:
    links = [fault.cluster.links(other, number) for other in fault.cluster.numbers if other != number]
    late_s = fault.rng.uniform(*LATE_S)
    for link in links:
        link.change(delay_s=late_s)
    try:
        yield
    finally:
        for link in links:
            link.change(delay_s=0.0)


async def _passed_round(fault: FaultContext, group: int, seconds: float) -> None:
    """Repeatedly transfers the leadership of a group for the given time."""
    end = asyncio.get_running_loop().time() + seconds
    while asyncio.get_running_loop().time() < end:
        leaders = await fault.cluster.admin.leaders()
        await admin_actions.transfer_leadership(fault, group, leaders.get(group, 0))
        await asyncio.sleep(admin_actions.PAUSE_S)


async def isolate_sender(fault: FaultContext) -> None:
    """Repeatedly cuts off a shard's leader together with the node that the shard is moving to.

    Writes that the leader accepts during the cut are never committed, yet it is the only node that the
    receiver can copy from.
    """
    admin, links = fault.cluster.admin, fault.cluster.links
    while fault.should_continue:
        leaders = await admin.leaders()
        led = [shard for shard in await admin.shards() if shard.group in leaders]
        try:
            moved = await admin_actions.move(fault, fault.rng.choice(led)) if led else None
        except CALL_ERRORS:
            moved = None
        if moved is None:
            await asyncio.sleep(admin_actions.PAUSE_S)
            continue
        together = {fault.cluster.number_of(node) for node in (leaders[moved.group], moved.target[0])}
        pairs = between(together, set(fault.cluster.numbers) - together)
        before = links.held
        await asyncio.sleep(fault.rng.uniform(0, CUT_DELAY_MAX_S))
        links.cut(pairs)
        try:
            await asyncio.sleep(fault.rng.uniform(*ALONE_S))
        finally:
            links.restore(pairs)
        ended = await admin.wait_for_plan(moved.plan, admin_actions.PLAN_WITHIN_S)
        if links.held > before:
            fault.prove(f"nodes {sorted(together)} were cut off during plan {moved.plan}: {ended.phase}")
