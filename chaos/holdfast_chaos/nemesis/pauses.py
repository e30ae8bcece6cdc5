"""Faults that pause the leader, a follower, or all nodes but one with SIGSTOP and SIGCONT."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast_chaos.cluster.node_process import NodeProcess, eventually
from holdfast_chaos.nemesis.fault_context import FaultContext


async def pause_until_end(fault: FaultContext, numbers: Iterable[int]) -> None:
    """Pauses these nodes until the fault ends.

    The proof is the kernel's process state, because another fault may have killed a node in the meantime.
    """
    nodes = [fault.cluster.nodes[number] for number in numbers]
    try:
        for node in nodes:
            node.pause()
        for node in nodes:
            if await _is_stopped(node):
                fault.prove(f"node {node.number} is stopped")
        await fault.wait_until_end()
    finally:
        for node in nodes:
            node.resume()


async def _is_stopped(node: NodeProcess) -> bool:
    """Waits until the kernel has stopped the process, or returns False if it has exited.

    Raises TimeoutError if neither happens.
    """
    await eventually(lambda: node.state() in ("T", "Z", ""), f"node {node.number} is stopped")
    return node.state() == "T"


async def pause_leader(fault: FaultContext) -> None:
    """Pauses the node that leads the most shards (SIGSTOP)."""
    await pause_until_end(fault, [await fault.leader()])


async def pause_follower(fault: FaultContext) -> None:
    """Pauses a node other than the one that leads the most shards (SIGSTOP)."""
    await pause_until_end(fault, [await fault.follower()])


async def pause_all_but_one(fault: FaultContext) -> None:
    """Pauses all nodes but one (SIGSTOP)."""
    await pause_until_end(fault, fault.pick_healthy(len(fault.healthy()) - 1))
