"""Faults that kill one node, the leader, a majority or all nodes, plus crash loops and restarts."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import Final

from holdfast_chaos.cluster.node_process import NodeEndedError, NodeProcess
from holdfast_chaos.nemesis.fault_context import FaultContext
from holdfast_chaos.nemesis.partitions import isolated

UP_S = (0.1, 1.0)
"""How long a node in a crash loop runs after each start."""
ALONE_S: Final = (0.1, 1.5)
"""How long a leader is cut off before it is killed: until it steps down, it accepts writes."""
KILLED_STATUS: Final = 137
"""Exit status of a node that ended at a failpoint."""
STOPPED_STATUS: Final = 0
"""Exit status after SIGTERM, as in a rolling restart. A node that ends by itself has another."""


@asynccontextmanager
async def restarted_after(nodes: Sequence[NodeProcess]) -> AsyncIterator[None]:
    """Restarts those nodes that are not running when the block ends, then waits until all are ready."""
    try:
        yield
    finally:
        for node in nodes:
            if not node.is_running:
                node.start()
    await asyncio.gather(*(wait_ready(node) for node in nodes))


async def wait_ready(node: NodeProcess) -> None:
    """Waits until a node is ready, or returns early if another fault has killed or stopped it.

    Raises NodeEndedError if the node exited for any other reason.
    """
    try:
        await node.ready()
    except NodeEndedError:
        if node.status not in (-signal.SIGKILL, KILLED_STATUS, STOPPED_STATUS) and not node.is_running:
            raise


async def kill_until_end(fault: FaultContext, numbers: Iterable[int]) -> None:
    """Kills these nodes at the same moment; they are restarted at the end."""
    nodes = [fault.cluster.nodes[number] for number in numbers]
    async with restarted_after(nodes):
        kill_nodes(fault, nodes)
        await fault.wait_until_end()


def kill_nodes(fault: FaultContext, nodes: Iterable[NodeProcess]) -> None:
    """Kills these nodes at the same moment, and records their exit status as proof of the fault."""
    for node in [node for node in nodes if node.kill()]:
        if node.status == -signal.SIGKILL:
            fault.prove(f"node {node.number} ended by signal {int(signal.SIGKILL)}")


async def kill_one(fault: FaultContext) -> None:
    """Kills a random node."""
    await kill_until_end(fault, fault.pick_healthy(1))


async def kill_leader(fault: FaultContext) -> None:
    """Kills the node that leads the most shards."""
    await kill_until_end(fault, [await fault.leader()])


async def kill_isolated_leader(fault: FaultContext) -> None:
    """Kills the leader soon after it was cut off, so that it restarts with entries that no other node has.

    A cut alone only delays the messages of its peers, and it receives them in order at the end. A restarted
    node receives only what is sent from then on.
    """
    number = await fault.leader()
    pairs = isolated(number, fault.cluster.numbers)
    node = fault.cluster.nodes[number]
    async with restarted_after([node]):
        fault.cluster.links.cut(pairs)
        try:
            await asyncio.sleep(min(fault.rng.uniform(*ALONE_S), fault.remaining_s))
            if node.kill() and node.status == -signal.SIGKILL:
                fault.prove(f"node {number}, cut off, ended by signal {int(signal.SIGKILL)}")
            await fault.wait_until_end()
        finally:
            fault.cluster.links.restore(pairs)


async def kill_majority(fault: FaultContext) -> None:
    """Kills a majority of the nodes."""
    await kill_until_end(fault, fault.pick_healthy(fault.majority))


async def kill_all(fault: FaultContext) -> None:
    """Kills all nodes at the same moment."""
    await kill_until_end(fault, fault.cluster.numbers)


async def crash_loop(fault: FaultContext) -> None:
    """Repeatedly kills one node at a random point of its startup."""
    node = fault.cluster.nodes[fault.pick_healthy(1)[0]]
    async with restarted_after([node]):
        while fault.remaining_s > 0:
            if node.kill():
                fault.prove(f"start {node.starts} of node {node.number} ended by a signal")
            node.start()
            await asyncio.sleep(min(fault.rng.uniform(*UP_S), fault.remaining_s))


async def rolling_restart(fault: FaultContext) -> None:
    """Stops and restarts one node after another with SIGTERM, each when the previous one is ready."""
    for number in fault.pick_healthy(len(fault.cluster.numbers)):
        node = fault.cluster.nodes[number]
        status = await asyncio.to_thread(node.stop)
        node.start()
        fault.prove(f"node {number} ended with status {status} and was started again")
        await wait_ready(node)
        if fault.remaining_s <= 0:
            break
