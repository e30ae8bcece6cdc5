"""Faults of disks and wall clocks, on nodes that accept commands: slow, hung, failing or full disks, lost
directories, loss of power, failpoints.

Commands go through `node/control_server.py`. The proof is the node's count of the fault's effects, or the
exit status of its process.
"""

from __future__ import annotations

import asyncio
import errno
import shutil
from contextlib import suppress
from typing import Any, Final

from holdfast_chaos.cluster.control_client import NoControlError, command
from holdfast_chaos.cluster.node_process import NodeProcess, eventually
from holdfast_chaos.nemesis import compaction
from holdfast_chaos.nemesis.fault_context import FaultContext
from holdfast_chaos.nemesis.kills import KILLED_STATUS, restarted_after, wait_ready

DISK_FAILED: Final = 74
"""Exit status of a node whose disk failed."""
POLL_S: Final = 0.05
ENDS_WITHIN_S: Final = 20.0
FULL_WRITES_MAX: Final = 20
"""The maximum number of write rounds used to fill a WAL segment.

Each writes a few MiB, and a segment holds 8 MiB in the harness.
"""
JUMPS_MS: Final = (-3_600_000.0, -5_000.0, 5_000.0, 60_000.0, 3_600_000.0)
POINTS: Final = (
    "before write wal",
    "after write wal",
    "before sync wal",
    "after sync wal",
    "before create snapshots",
    "before sync snapshots",
    "after sync snapshots",
    "before rename snapshots",
    "after rename snapshots",
    "after sync_dir snapshots",
)
"""The failpoints to choose from.

A node passes the WAL's failpoints constantly, and the others only when it takes a snapshot.
"""
WAL_AGAIN_S: Final = 0.3
"""A period within which a node is certain to write to its WAL."""


async def _command(node: NodeProcess, do: str, **arguments: Any) -> dict[str, Any]:
    return await command(node.spec.port, do, node.namespace, **arguments)


async def _healed(node: NodeProcess) -> None:
    """Removes all faults, and restarts the node if it ended."""
    if not node.is_running:
        node.start()
        await wait_ready(node)
        return
    await _command_if_running(node, "healed")


async def _fired(node: NodeProcess, name: str) -> int:
    try:
        return int((await _command(node, "facts"))["fired"].get(name, 0))
    except NoControlError:
        return 0


async def _fired_until_end(fault: FaultContext, node: NodeProcess, name: str, before: int) -> int:
    """Waits for the planned end, and longer if the fault has not fired. Returns how often it has fired."""
    await fault.wait_until_end()
    # The count is in another process, so it can only be polled.
    while (count := await _fired(node, name) - before) <= 0 and fault.should_continue:  # noqa: ASYNC110 - polled
        await asyncio.sleep(POLL_S)
    return count


async def slow_disk(fault: FaultContext) -> None:
    """Slows every sync on one node's disk by up to 0.3 s."""
    node = fault.cluster.nodes[fault.pick_healthy(1)[0]]
    before = await _fired(node, "slow")
    await _command(node, "slow", seconds=fault.rng.uniform(0.02, 0.3))
    try:
        count = await _fired_until_end(fault, node, "slow", before)
        if count > 0:
            fault.prove(f"{count} syncs of node {node.number} were slow")
    finally:
        await _healed(node)


async def slow_disks(fault: FaultContext) -> None:
    """Slows the syncs on all nodes, each by a different amount, so data stays unsynced for longer."""
    nodes = [fault.cluster.nodes[number] for number in fault.healthy()]
    before = [await _fired(node, "slow") for node in nodes]
    try:
        for node in nodes:
            await _command_if_running(node, "slow", seconds=fault.rng.uniform(0.02, 0.2))
        while not fault.proofs and fault.should_continue:
            await asyncio.sleep(POLL_S)  # a restart by another fault resets a node's count and delay
            slow_ones = [
                node.number
                for node, was in zip(nodes, before, strict=True)
                if await _fired(node, "slow") > was
            ]
            if slow_ones:
                fault.prove(f"syncs of nodes {slow_ones} were slow")
        await fault.wait_until_end()
    finally:
        await asyncio.gather(*(_command_if_running(node, "healed") for node in nodes))


async def hung_disk(fault: FaultContext) -> None:
    """Makes every sync hang on the node that leads the most shards."""
    node = fault.cluster.nodes[await fault.leader()]
    before = await _fired(node, "slow")
    await _command(node, "slow", seconds="inf")
    try:
        if await _fired_until_end(fault, node, "slow", before) > 0:
            leaders = await fault.cluster.admin.leaders()
            count = sum(leader == node.id for leader in leaders.values())
            fault.prove(f"the syncs of node {node.number} hung; at the end it led {count} groups")
    finally:
        await _healed(node)


async def lost_directory(fault: FaultContext) -> None:
    """Removes the leader's data directory, replaces it with a copy, or makes it read-only.

    The node must report the loss, and exit once the directory is back. It is then restarted on the original
    directory.
    """
    node = fault.cluster.nodes[await fault.leader()]
    failure_mode = fault.rng.choice(("gone", "replaced", "read-only"))
    if failure_mode == "read-only":  # simulated, because a real remount would need root
        await _failing_call(fault, node, "write", errno.EROFS, "a read-only file system")
        return
    data, aside = node.spec.data, node.spec.data.with_name("data-aside")
    data.rename(aside)
    try:
        if failure_mode == "replaced":
            with suppress(shutil.Error):  # it has a socket, or files that were being removed
                await asyncio.to_thread(shutil.copytree, aside, data)
        await eventually(lambda: _reports_loss(node), f"node {node.number} reports its loss", ENDS_WITHIN_S)
        await fault.wait_until_end()
    finally:
        shutil.rmtree(data, ignore_errors=True)
        aside.rename(data)
        await _ended(fault, node, {DISK_FAILED: f"its directory was {failure_mode}"})
        await _healed(node)


def _reports_loss(node: NodeProcess) -> bool:
    """Returns whether the node reports its data directory as lost, or has already exited.

    The node exits immediately if its WAL needs a new file.
    """
    with suppress(OSError):
        return "the data directory is lost" in node.http_get("/readyz")[1]
    return not node.is_running


async def _command_if_running(node: NodeProcess, do: str, **arguments: Any) -> None:
    """Sends a command to a node, and ignores the error if the node has exited.

    Another fault may have killed it, or this command may have ended it before it could respond.
    """
    with suppress(NoControlError):
        await _command(node, do, **arguments)


async def fsync_error(fault: FaultContext) -> None:
    """Fails the next sync of one node, which must exit immediately, and later restarts it."""
    node = fault.cluster.nodes[fault.pick_healthy(1)[0]]
    await _failing_call(fault, node, "sync", errno.EIO, "a failed sync")


async def _failing_call(
    fault: FaultContext, node: NodeProcess, operation: str, error: int, cause: str
) -> None:
    await _command_if_running(node, "error", operation=operation, errno=error)
    try:
        await _ended(fault, node, {DISK_FAILED: cause})
        await fault.wait_until_end()
    finally:
        await _healed(node)


async def disk_full(fault: FaultContext) -> None:
    """Simulates a full disk on one node, and writes data until the node needs a new file."""
    node = fault.cluster.nodes[await compaction.pick_ballast_node(fault)]
    before, measured = await _fired(node, "full"), await _fired(node, "no space")
    await _command(node, "full", **{"is": True})
    try:
        for _ in range(FULL_WRITES_MAX):  # until the current segment is full
            if await _fired(node, "full") > before or not node.is_running:
                break
            await compaction.write(fault.cluster)
        count = await _fired(node, "full") - before
        if count > 0:
            fault.prove(f"node {node.number} could not create {count} files")
        elif await _fired(node, "no space") > measured:
            fault.prove(f"node {node.number} found no free space, and tried to create no file")
        await fault.wait_until_end()
    finally:
        await _healed(node)


async def power_loss(fault: FaultContext) -> None:
    """Cuts the power of one node, a majority or all nodes, half of the time with torn writes."""
    count = fault.rng.choice([1, fault.majority, len(fault.cluster.nodes)])
    nodes = [fault.cluster.nodes[number] for number in fault.pick_healthy(count)]
    torn = fault.rng.random() < 0.5
    async with restarted_after(nodes):
        await asyncio.gather(*(_off(node, torn=torn) for node in nodes))
        for node in nodes:
            await _ended(fault, node, {KILLED_STATUS: f"a loss of power{', torn' if torn else ''}"})
        await fault.wait_until_end()


async def _off(node: NodeProcess, *, torn: bool) -> None:
    """Sends `power_off` until the node exits, since it may be busy or not listening yet."""
    loop = asyncio.get_running_loop()
    end = loop.time() + ENDS_WITHIN_S
    while node.is_running and loop.time() < end:
        await _command_if_running(node, "power_off", torn=torn)
        await asyncio.sleep(POLL_S)


async def failpoint(fault: FaultContext) -> None:
    """Crashes or briefly stalls a node at a random step of a disk operation."""
    node = fault.cluster.nodes[await compaction.pick_ballast_node(fault)]
    point = fault.rng.choice(POINTS)
    if fault.rng.random() < 0.25:
        await _stalled(fault, node, point)
        return
    await _command_if_running(node, "point", at=point)
    try:
        while fault.remaining_s > 0 and node.is_running:
            if "snapshots" in point:
                await compaction.write(fault.cluster)  # triggers a snapshot
            await asyncio.sleep(POLL_S)
        if node.is_running and "snapshots" in point:
            # No snapshot was taken. Use a failpoint of the WAL instead, so that the fault has an effect.
            point = "before sync wal"
            await _command_if_running(node, "point", at=point)
        await _ended(fault, node, {KILLED_STATUS: point})
    finally:
        await _healed(node)


async def _stalled(fault: FaultContext, node: NodeProcess, point: str) -> None:
    before = await _fired(node, "point")
    stall_s = min(fault.remaining_s, fault.rng.uniform(0.2, 2.0))
    await _command(node, "point", at=point, stall_s=stall_s)
    try:
        if "snapshots" in point:
            while fault.remaining_s > WAL_AGAIN_S and await _fired(node, "point") == before:
                await compaction.write(fault.cluster)  # triggers a snapshot
            if await _fired(node, "point") == before:
                await _command(node, "point", at="after write wal", stall_s=stall_s)
        if await _fired_until_end(fault, node, "point", before) > 0:
            fault.prove(f"node {node.number} was stopped for a moment")
    finally:
        await _healed(node)


async def clock_jump(fault: FaultContext) -> None:
    """Shifts one node's wall clock either way by seconds, a minute or an hour, then restores it."""
    node = fault.cluster.nodes[fault.pick_healthy(1)[0]]
    await _clock(fault, node, jump_ms=fault.rng.choice(JUMPS_MS))


async def clock_drift(fault: FaultContext) -> None:
    """Makes one node's wall clock run up to 10% too fast or too slow."""
    node = fault.cluster.nodes[fault.pick_healthy(1)[0]]
    await _clock(fault, node, drift=fault.rng.choice((-1, 1)) * fault.rng.uniform(0.01, 0.1))


async def _clock(fault: FaultContext, node: NodeProcess, **arguments: float) -> None:
    await _command(node, "clock", **arguments)
    try:
        await fault.wait_until_end()
        off = (await _command(node, "facts"))["clock_offset_ms"]
        if off:
            fault.prove(f"the clock of node {node.number} was {off:.0f} ms off")
    finally:
        await _healed(node)


async def _ended(
    fault: FaultContext, node: NodeProcess, proofs: dict[int, str], within_s: float = ENDS_WITHIN_S
) -> None:
    """Waits for a node to exit by itself, and records an expected exit status as the fault's proof."""
    loop = asyncio.get_running_loop()
    end = loop.time() + within_s
    # Another process' state can only be polled.
    while node.is_running and loop.time() < end:  # noqa: ASYNC110
        await asyncio.sleep(POLL_S)
    if node.status in proofs:
        fault.prove(f"node {node.number} ended with status {node.status}: {proofs[node.status]}")
