"""The faults of a schedule: the harness's own, and those for which it needs real processes or proxies."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping
from dataclasses import dataclass

from holdfast_chaos.nemesis import registry
from holdfast_chaos.nemesis.connections import RESET_EVERY_S
from holdfast_chaos.nemesis.disks import JUMPS_MS
from holdfast_chaos.nemesis.fault_context import FaultContext, Nemesis
from holdfast_chaos.nemesis.kills import restarted_after, wait_ready

from tests.virtual.network import RETRANSMIT_S

OF_THE_HARNESS = (
    "kill-one", "kill-leader", "kill-isolated", "kill-majority", "kill-all", "crash-loop",
    "pause-leader", "pause-follower", "pause-all-but-one",
    "isolate-leader", "isolate-briefly", "partition-halves", "partition-ring", "partition-bridge",
    "partition-one-way", "partition-flapping", "partition-clients", "delay",
    "transfer-leader", "reshape", "take-back", "move-placement", "drain", "client-crash",
)  # fmt: skip
AFTEREFFECT_S = RETRANSMIT_S[1] + 0.4
"""A fault may be felt this long after its end: segments are retransmitted, and connections made again."""


async def power_loss(fault: FaultContext) -> None:
    """One node, a majority or all nodes lose power at one moment."""
    count = fault.rng.choice([1, fault.majority, len(fault.cluster.nodes)])
    nodes = [fault.cluster.nodes[number] for number in fault.pick_healthy(count)]
    async with restarted_after(nodes):
        for node in nodes:
            node.lose_power()
            fault.prove(f"node {node.number} has lost power")
        await fault.wait_until_end()


async def rolling_restart(fault: FaultContext) -> None:
    """Stops and restarts one node after another, each when the previous one is ready."""
    for number in fault.cluster.numbers:
        node = fault.cluster.nodes[number]
        if fault.remaining_s > 0 and number in fault.healthy():
            status = await node.stop()
            if not node.is_running:
                node.start()
            fault.prove(f"node {number} ended with status {status} and was started again")
            await wait_ready(node)


async def slow_disk(fault: FaultContext) -> None:
    """Every job on the disk of one node takes up to 0.3 s."""
    await _slow_down(fault, fault.pick_healthy(1), longest_s=0.3)


async def slow_disks(fault: FaultContext) -> None:
    """The disks of all nodes are slow, each by another time, so data stays unsynced for long."""
    await _slow_down(fault, fault.healthy(), longest_s=0.2)


async def _slow_down(fault: FaultContext, numbers: list[int], longest_s: float) -> None:
    usual = {loop: loop.job_seconds for loop in (fault.cluster.nodes[number].loop for number in numbers)}
    try:
        for loop in usual:
            seconds = fault.rng.uniform(0.02, longest_s)
            loop.job_seconds = seconds / 2, seconds
            fault.prove(f"a sync of node {loop.party} takes up to {seconds:.2f} s")
        await fault.wait_until_end()
    finally:
        for loop in usual:
            loop.job_seconds = fault.cluster.world.job_seconds


async def clock_jump(fault: FaultContext) -> None:
    """One node's wall clock jumps by seconds, a minute or an hour, either way, and back at the end."""
    offsets = fault.cluster.world.wall_offset_ms
    number = fault.rng.choice(fault.cluster.numbers)
    offsets[number] = fault.rng.choice(JUMPS_MS)
    fault.prove(f"the clock of node {number} is {offsets[number]} ms off")
    try:
        await fault.wait_until_end()
    finally:
        del offsets[number]


async def reset(fault: FaultContext) -> None:
    """Resets the connections of one node after another, also those with clients."""
    while fault.should_continue:
        number = fault.rng.choice(fault.cluster.numbers)
        if count := fault.cluster.world.network.reset(number):
            fault.prove(f"{count} connections of node {number} were reset")
        await asyncio.sleep(RESET_EVERY_S)


NEMESES: Mapping[str, Nemesis] = {name: registry.NEMESES[name] for name in OF_THE_HARNESS} | {
    "power-loss": power_loss,
    "rolling-restart": rolling_restart,
    "slow-disk": slow_disk,
    "slow-disks": slow_disks,
    "clock-jump": clock_jump,
    "reset": reset,
}


@dataclass
class _Felt:
    name: str
    until: float = math.inf


class FaultLog:
    """Remembers when faults were active, for promises that hold only in the absence of some of them."""

    def __init__(self, world) -> None:
        self._world = world
        self._faults: list[_Felt] = []

    def recorded(self, name: str) -> Nemesis:
        """The nemesis of that name, which now reports to this log."""

        async def nemesis(fault: FaultContext) -> None:
            felt = _Felt(name)
            self._faults.append(felt)
            self._world.say(f"the fault {name} begins")
            try:
                await NEMESES[name](fault)
            finally:
                felt.until = self._world.now + AFTEREFFECT_S
                self._world.say(f"the fault {name} is healed: {'; '.join(fault.proofs[:3])}")

        return nemesis

    def since(self, began: float) -> list[str]:
        """The faults that could be felt at some time from `began`, by the world's clock, until now."""
        return [fault.name for fault in self._faults if fault.until >= began]
