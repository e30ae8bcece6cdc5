"""Nemeses that delay messages until they are obsolete, by cutting a link in one direction.

By chance such a sequence of events occurs once in hours. Here each step waits for the one before.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from holdfast_chaos.cluster.admin import CALL_ERRORS, CANCELLED, SEAL
from holdfast_chaos.nemesis.admin_actions import transfer_leadership
from holdfast_chaos.nemesis.fault_context import FaultContext
from holdfast_chaos.nemesis.partitions import one_way

PAUSE_S: Final = 0.1
SEALING_WITHIN_S: Final = 2.0
GONE_WITHIN_S: Final = 3.0
CANCEL_DELAY_S: Final = (0.0, 0.2)
STANDS_S: Final = (0.02, 0.2)
LEADS_S: Final = (0.1, 0.5)
PLAN_WITHIN_S: Final = 60.0


async def late_orders(fault: FaultContext) -> None:
    """Delays the command that hands over a shard's keys until that split has been cancelled."""
    await _again(fault, _late_order)


async def late_votes(fault: FaultContext) -> None:
    """Delays a Raft vote until a later election, in which its candidate is cut off from its peers."""
    await _again(fault, _late_vote)


async def _again(fault: FaultContext, attempt: Callable[[FaultContext], Awaitable[str]]) -> None:
    """Repeats `attempt` until the fault ends.

    Each attempt returns a proof, or an empty string if it did not get that far.
    """
    while fault.should_continue:
        proof = await attempt(fault)
        if proof:
            fault.prove(proof)
        await asyncio.sleep(PAUSE_S)


async def _late_order(fault: FaultContext) -> str:
    admin, links, rng = fault.cluster.admin, fault.cluster.links, fault.rng
    placement = await admin.placement_group()
    leaders = await admin.leaders()
    speaker = leaders.get(placement.group, 0)
    ended = [shard for shard in await admin.shards() if leaders.get(shard.group, speaker) != speaker]
    if not (speaker and ended):  # the placement leader leads all shards itself
        await transfer_leadership(fault, placement.group, speaker)
        return ""
    shard = rng.choice(ended)
    hearer = leaders[shard.group]
    others = sorted({replica.node for replica in placement.replicas} - {speaker, hearer})
    if not others:
        return ""
    heir = rng.choice(others)
    by_speaker = admin.for_node(fault.cluster.number_of(speaker))  # other nodes might call through the cut
    pairs = {(fault.cluster.number_of(speaker), fault.cluster.number_of(hearer))}
    before, has_gone, plan = links.held, False, 0
    links.cut(pairs)
    try:
        plan = await by_speaker.split(shard.group)
        if await by_speaker.wait_for_phase(plan, [SEAL], SEALING_WITHIN_S):
            await asyncio.sleep(rng.uniform(*CANCEL_DELAY_S))
            await by_speaker.cancel(plan)  # before the next leader sends the command itself
            await transfer_leadership(fault, placement.group, speaker, heir)
            by_heir = admin.for_node(fault.cluster.number_of(heir))
            has_gone = await by_heir.wait_for_phase(plan, [CANCELLED], GONE_WITHIN_S)
    except CALL_ERRORS:  # a leader is missing: try again with other nodes
        pass
    finally:
        links.restore(pairs)
    if plan:
        await admin.wait_for_plan(plan, PLAN_WITHIN_S)
    is_late = has_gone and links.held > before
    return f"a message of node {speaker} to node {hearer} arrived after plan {plan} was cancelled" * is_late


async def _late_vote(fault: FaultContext) -> str:
    cluster, links, rng = fault.cluster, fault.cluster.links, fault.rng
    leaders = [replica for replica in await cluster.admin.all_replicas() if replica.leads]
    if not leaders:
        return ""
    quiet = [replica for replica in leaders if replica.is_placement]  # few writes, so likely to work
    leader = rng.choice(rng.choice([leaders, quiet or leaders]))
    others = [node for node in leader.members if node != leader.node and cluster.number_of(node)]
    if len(others) < 2:
        return ""
    candidate, voter = rng.sample(others, 2)

    async def leads(node: int, after: int) -> bool:
        return await transfer_leadership(fault, leader.group, after, node) == node

    vote = {(cluster.number_of(voter), cluster.number_of(candidate))}
    unheard = one_way(cluster.number_of(candidate), cluster.numbers, deaf=False)
    before = links.held
    links.cut(vote)
    try:
        if not (await leads(candidate, leader.node) and await leads(leader.node, candidate)):
            return ""
        led_in = await _term(fault, candidate, leader.group)
        links.cut(unheard)
        campaign = asyncio.ensure_future(leads(candidate, leader.node))
        try:
            await asyncio.sleep(rng.uniform(*STANDS_S))
            is_candidate = await _term(fault, candidate, leader.group) > led_in
            links.restore(vote)
            await asyncio.sleep(rng.uniform(*LEADS_S))
        finally:
            links.restore(unheard)
            await campaign
    finally:
        links.restore(vote)
    proof = f"a vote of node {voter} for node {candidate} in group {leader.group} arrived two terms later"
    return proof * (is_candidate and links.held > before)


async def _term(fault: FaultContext, node: int, group: int) -> int:
    """Returns the term of a group's replica on a node, or 0 if it is unknown."""
    replicas = await fault.cluster.admin.replicas(fault.cluster.number_of(node))
    return next((replica.term for replica in replicas if replica.group == group), 0)
