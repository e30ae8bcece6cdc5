"""A fault in which a paused leader regains its leadership and then hands its shard over.

The node has applied its successor's entries late, so its idea of the time may lag. The next leader must not
make up for that lag by expiring keys early.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from holdfast_chaos.cluster.admin import CALL_ERRORS
from holdfast_chaos.nemesis.admin_actions import PLAN_WITHIN_S, transfer_leadership
from holdfast_chaos.nemesis.fault_context import FaultContext
from holdfast_chaos.nemesis.pauses import pause_until_end

LEADS_S: Final = (1.0, 2.0)
ATTEMPTS: Final = 5


async def lead_again(fault: FaultContext) -> None:
    """Pauses the leader of the first shard, lets it lead again, then transfers or splits that shard."""
    admin = fault.cluster.admin
    group = (await admin.shards())[0].group
    node = (await admin.leaders()).get(group, 0)
    await pause_until_end(fault, [fault.cluster.number_of(node) or await fault.leader()])
    for _ in range(ATTEMPTS):
        leading = (await admin.leaders()).get(group, 0)
        if leading != node and await transfer_leadership(fault, group, leading, node):
            fault.prove(f"node {node} leads group {group} again")
            break
    await asyncio.sleep(fault.rng.uniform(*LEADS_S))
    if fault.rng.random() < 0.3:
        if successor := await transfer_leadership(fault, group, node):
            fault.prove(f"node {successor} has followed it")
        return
    with suppress(*CALL_ERRORS):  # another fault, or a shard with too few keys
        if (await admin.wait_for_plan(await admin.split(group), PLAN_WITHIN_S)).phase == "done":
            fault.prove(f"group {group} was split")
            left, right, *_ = await admin.shards()
            await admin.wait_for_plan(await admin.merge(left.group, right.group), PLAN_WITHIN_S)
