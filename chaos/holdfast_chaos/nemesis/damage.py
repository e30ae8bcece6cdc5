"""Damages the disk of one stopped node: changed bits, a lost end of the WAL, or the whole disk.

A node that finds damage must refuse to start or repair it; it must not serve damaged data. The proof says
which of these happened. A node that refused is replaced as an operator would do it: it is reset (`holdfast
node reset`), joins as a new node, and gets the old one's replicas by moves.

A lost end of the WAL may include synced entries together with the marks that they were synced. A node notices
that only if it had noted one of them as committed. Otherwise it serves what it has, and stops when the
leader, to which it had confirmed more entries, informs it. It is then replaced like a node that refused.

All other checkers (digests, values, linearizability) prove that damaged data was not served.
"""

from __future__ import annotations

import asyncio
import random
from pathlib import Path
from typing import Final

from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.cluster.holdfast_cli import run_cli
from holdfast_chaos.cluster.node_process import NodeEndedError, NodeProcess
from holdfast_chaos.nemesis import compaction
from holdfast_chaos.nemesis.fault_context import FaultContext

POLL_S: Final = 0.05
START_WITHIN_S: Final = 20.0
MOVE_WITHIN_S: Final = 30.0
BALLAST_MAX: Final = 30
"""The maximum number of write rounds used to make a node take a snapshot."""
REFUSED: Final = 1
"""Exit status of a node that refuses to start."""
FLIPS: Final = 3
TAIL_BYTES: Final = 4096
_WORDS: Final = {
    "refused": "refused to start",
    "repaired": "repaired it, or no longer needed the changed part",
    "lost": "came back with less data than before",
}


def wal_files(node: NodeProcess) -> list[Path]:
    """Returns the segment files of a node's WAL, oldest first."""
    return _files(node, "wal")


def snapshot_files(node: NodeProcess) -> list[Path]:
    """Returns the files of all of a node's snapshots."""
    return _files(node, "snapshots")


def _files(node: NodeProcess, folder: str) -> list[Path]:
    places = (node.spec.disk / folder, node.spec.data / folder)
    return sorted(path for place in places if place.is_dir() for path in place.rglob("*") if path.is_file())


def used_bytes(path: Path) -> int:
    """Returns the length of a preallocated file without its trailing zeros."""
    return len(path.read_bytes().rstrip(b"\0"))


def flip_bits(path: Path, rng: random.Random, count: int = FLIPS) -> list[int]:
    """Flips one bit in each of `count` random used bytes of a file, and returns their offsets."""
    data = bytearray(path.read_bytes())
    used = len(bytes(data).rstrip(b"\0"))
    places = sorted(rng.sample(range(used), min(count, used)))
    for place in places:
        data[place] ^= 1 << rng.randrange(8)
    path.write_bytes(data)
    return places


def tear_tail(path: Path, rng: random.Random) -> int:
    """Zeroes the end of a WAL segment from a random offset, and returns the number of bytes lost.

    The lost part may have been synced. Then the node must refuse to start, since it has confirmed that data.
    """
    data = path.read_bytes()
    used = len(data.rstrip(b"\0"))
    at = rng.randrange(max(0, used - TAIL_BYTES), used)
    path.write_bytes(data[:at] + bytes(len(data) - at))
    return used - at


async def bit_flip_wal(fault: FaultContext) -> None:
    """Flips a few bits anywhere in one node's WAL."""
    await _damage_and_restart(fault, "wal")


async def bit_flip_snapshot(fault: FaultContext) -> None:
    """Flips a few bits in one node's snapshot, after making sure that there is one."""
    node = victim(fault)
    for _ in range(BALLAST_MAX):
        if await asyncio.to_thread(snapshot_files, node):
            break
        await compaction.write(fault.cluster)
    await _damage_and_restart(fault, "snapshots", node)


async def torn_tail(fault: FaultContext) -> None:
    """Removes the end of one node's WAL."""
    await _damage_and_restart(fault, "tail")


def victim(fault: FaultContext) -> NodeProcess:
    """Picks a random healthy node whose disk will be damaged."""
    return fault.cluster.nodes[fault.pick_healthy(1)[0]]


async def wiped_disk(fault: FaultContext) -> None:
    """Wipes one node's disk, and has it rejoin as a new node."""
    node = victim(fault)
    node.kill()
    fault.prove(f"node {node.number} lost {sum(p.stat().st_size for p in wal_files(node))} bytes of WAL")
    await fault.wait_until_end()
    await replace_node(fault, node)


async def _damage_and_restart(fault: FaultContext, what: str, node: NodeProcess | None = None) -> None:
    node = node or victim(fault)
    indexes_before = await _indices(fault.cluster, node)
    node.kill()
    description = await asyncio.to_thread(_damage, node, what, fault.rng)
    await fault.wait_until_end()
    node.start()
    outcome = await _wait_for_outcome(fault.cluster, node, indexes_before)
    fault.prove(f"{description}: node {node.number} {_WORDS[outcome]}")
    if outcome != "repaired":
        await replace_node(fault, node)


async def _indices(cluster: Cluster, node: NodeProcess) -> dict[int, int]:
    """Returns the applied index of each replica on a node, by group."""
    return {replica.group: replica.applied_index for replica in await cluster.admin.replicas(node.number)}


def _damage(node: NodeProcess, what: str, rng: random.Random) -> str:
    segments = [path for path in wal_files(node) if used_bytes(path)]
    if what == "tail":
        return f"{tear_tail(segments[-1], rng)} bytes cut off {segments[-1].name}"
    snapshots = snapshot_files(node) if what == "snapshots" else []
    path = rng.choice(snapshots or segments)
    return f"bits at {flip_bits(path, rng)} of {path.parent.name}/{path.name} turned"


async def _wait_for_outcome(cluster: Cluster, node: NodeProcess, indexes_before: dict[int, int]) -> str:
    """Waits for a damaged node's restart, and returns "refused", "repaired" or "lost"."""
    loop = asyncio.get_running_loop()
    end = loop.time() + START_WITHIN_S
    while loop.time() < end:
        if not node.is_running:
            return "refused"
        has = await _indices(cluster, node)
        if await asyncio.to_thread(_is_ready, node) and all(
            has.get(g, 0) >= index for g, index in indexes_before.items()
        ):
            return "repaired"
        await asyncio.sleep(POLL_S)
    if await cluster.admin.replicas(node.number):
        return "lost"
    raise TimeoutError(f"node {node.number} neither refuses to start nor becomes ready")


def _is_ready(node: NodeProcess) -> bool:
    try:
        return node.is_ready()
    except NodeEndedError:  # the node has just refused to start
        return False


async def replace_node(fault: FaultContext, node: NodeProcess) -> None:
    """Replaces a node as an operator would: reset, join, move the replicas, remove the old id."""
    cluster, gone = fault.cluster, node.id
    node.kill()
    await _reset(node)
    await cluster.rejoin(node.number)
    for group in await cluster.admin.groups_on(gone):
        await _move_replica(cluster, group, gone, node.id)
    await cluster.admin.remove(gone, MOVE_WITHIN_S)
    fault.prove(f"node {gone} was removed, and node {node.id} has its replicas")


async def _reset(node: NodeProcess) -> None:
    """Runs `holdfast node reset`, and puts aside the files of the harness's own disk."""
    if node.spec.disk.is_dir():
        node.spec.disk.rename(node.spec.disk.with_name(f"disk.reset-{node.starts}"))
    status, output = await run_cli("node", "reset", "--data", str(node.spec.data), "--yes")
    if status != 0:
        raise RuntimeError(f"`holdfast node reset` of node {node.number} failed: {output.decode()}")


async def _move_replica(cluster: Cluster, group: int, source: int, target: int) -> None:
    """Moves a replica. Retries until the placement leader knows the new node."""
    plan = (await cluster.admin.move(group, source, target, within_s=MOVE_WITHIN_S)).id
    ended = await cluster.admin.wait_for_plan(plan)
    if ended.phase != "done":
        raise TimeoutError(f"plan {plan} was cancelled: {ended.why}")
