"""Rolling upgrades between the program of `--release` and that of this checkout.

While versions are mixed, each replaced node leads all its groups, a shard is split, and logs are compacted
while a node is down. No other fault may run at the same time.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from typing import Any

from holdfast.errors import HoldfastError

from holdfast_chaos.cluster.admin import is_invalid
from holdfast_chaos.cluster.holdfast_cli import run_cli
from holdfast_chaos.cluster.node_process import START_WITHIN_S, NodeProcess
from holdfast_chaos.nemesis.compaction import compaction
from holdfast_chaos.nemesis.fault_context import FaultContext
from holdfast_chaos.nemesis.kills import restarted_after


async def upgrade(fault: FaultContext) -> None:
    """Upgrades the nodes one at a time to the code in this checkout."""
    await _roll(fault, {}, "this checkout")


async def downgrade(fault: FaultContext) -> None:
    """Downgrades the nodes one at a time to the version given by --release."""
    await _roll(fault, fault.cluster.release, "the release")


async def _roll(fault: FaultContext, release: Mapping[str, str], name: str) -> None:
    nodes = [node for node in fault.cluster.nodes.values() if node.release != release]
    fault.rng.shuffle(nodes)
    for done, node in enumerate(nodes):
        async with restarted_after([node]):
            if status := await asyncio.to_thread(node.stop, START_WITHIN_S):
                raise RuntimeError(f"node {node.number} stopped with status {status}")
            node.release = release
            if done == 1:
                await compaction(fault)
        await fault.cluster.lead_all(node.number)
        fault.prove(f"node {node.number} runs {name}, and leads")
        if done == 0 and len(nodes) > 1:
            await _split(fault)


async def _split(fault: FaultContext) -> None:
    admin = fault.cluster.admin
    oldest, start = min((shard.group, shard.start) for shard in await admin.shards())
    try:
        plan = await admin.split(oldest, timeout_s=START_WITHIN_S)
    except HoldfastError as refusal:
        if not is_invalid(refusal):
            raise
        plan = await admin.split(oldest, start + b"!", START_WITHIN_S)  # too few keys to have a middle
    ended = await admin.wait_for_plan(plan)
    if ended.phase != "done":
        raise RuntimeError(f"the split of group {oldest} was cancelled: {ended.why}")
    state = await _cluster_upgrade(next(node for node in fault.cluster.nodes.values() if not node.release))
    levels = sorted(node["program_level"] for node in state["nodes"])
    fault.prove(f"group {oldest} was split by programs of the levels {levels}")


async def finalize(fault: FaultContext) -> None:
    """Runs `holdfast cluster upgrade --finalize`, and waits until all groups have the new level."""
    node = fault.cluster.nodes[await fault.leader()]
    await _until_none(node, "waits_for")
    if (await _cluster_upgrade(node, "--finalize"))["changed"]:
        await _until_none(node, "groups_behind")
        fault.prove("the upgrade is finalized in all groups")
    elif not any(each.release for each in fault.cluster.nodes.values()):
        fault.prove("all nodes run this checkout, which has no higher level to finalize")


async def _until_none(node: NodeProcess, field: str) -> None:
    loop = asyncio.get_running_loop()
    end = loop.time() + START_WITHIN_S
    while left := (await _cluster_upgrade(node))[field]:
        if loop.time() > end:
            raise TimeoutError(f"`holdfast cluster upgrade` still reports {field}: {left}")


async def _cluster_upgrade(node: NodeProcess, *flags: str) -> Any:
    options = ("--endpoints", node.spec.public_address, "--timeout", "30s", "-o", "json")
    status, out = await run_cli("cluster", "upgrade", *flags, *options)
    if status:
        raise RuntimeError(out.decode(errors="replace"))
    return json.loads(out)
