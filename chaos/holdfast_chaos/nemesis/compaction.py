"""Log compaction under load: writes so much data that the WAL exceeds its budget and groups take snapshots.

Other nemeses use `write` to trigger new segments and snapshots. It writes to a key that no workload uses.
"""

from __future__ import annotations

import asyncio
from typing import Final

import holdfast

from holdfast_chaos.cluster.cluster import Cluster
from holdfast_chaos.nemesis.fault_context import FaultContext

KEY: Final = "~ballast"
"""The key for the filler data. It sorts after every other key, so it is in the last shard."""
CHUNK_BYTES: Final = 256 << 10
CHUNKS: Final = 8
PAUSE_S: Final = 0.05
WRITES_MAX: Final = 40
"""The maximum number of calls to `write`.

Each writes a few MiB, and a node's WAL holds 32 MiB in the harness.
"""


async def write(cluster: Cluster) -> None:
    """Writes a few MiB of filler data, ignoring failures."""
    try:
        async with holdfast.connect(cluster.endpoints, timeout_s=2.0) as client:
            for _ in range(CHUNKS):
                await client.put(KEY, bytes(CHUNK_BYTES))
    except holdfast.HoldfastError:
        await asyncio.sleep(PAUSE_S)


async def pick_ballast_node(fault: FaultContext) -> int:
    """Picks a healthy node, preferably one with a replica of the shard that `write` uses."""
    last = (await fault.cluster.admin.shards())[-1]
    bearers = {fault.cluster.number_of(replica.node) for replica in last.replicas}
    return fault.rng.choice(sorted(bearers.intersection(fault.healthy())) or fault.healthy())


async def compaction(fault: FaultContext) -> None:
    """Writes data until some replica has taken a new snapshot."""
    before = await _snapshot_indexes(fault)
    for _ in range(WRITES_MAX):
        await write(fault.cluster)
        new_snapshots = {
            replica: index
            for replica, index in (await _snapshot_indexes(fault)).items()
            if index > before.get(replica, 0)
        }
        if new_snapshots:
            snapshots = ", ".join(
                f"group {g} of node {n} at {index}" for (n, g), index in sorted(new_snapshots.items())
            )
            fault.prove(f"snapshots: {snapshots}")
            if fault.remaining_s <= 0:
                break
            before |= new_snapshots


async def _snapshot_indexes(fault: FaultContext) -> dict[tuple[int, int], int]:
    """Returns the snapshot index of each shard replica, keyed by node and group."""
    replicas = await fault.cluster.admin.all_replicas()
    return {(r.node, r.group): r.snapshot_index for r in replicas if not r.is_placement}
