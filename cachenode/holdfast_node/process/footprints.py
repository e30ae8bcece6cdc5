"""Measures a shard's memory and disk use for memory_keeper.py and disk_keeper.py."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from holdfast_node.placement.node_messages import ReplicaMemory
from holdfast_node.quotas.memory import Footprint
from holdfast_node.shard.shard import Shard


class ShardFootprints(NamedTuple):
    """The memory and disk use of one shard.

    Attributes:
        members: The nodes that hold the shard.
        memory, disk: The footprint of the keys, followed by that of the queues if they count separately.
            Queues are never evicted.
        replica: How well this replica is packed.
        unpacked_kept_bytes: The memory that the non-evictable data would take if neither packed nor
            compressed.
    """

    members: Sequence[int]
    memory: list[Footprint]
    disk: list[Footprint]
    history_bytes: int
    replica: ReplicaMemory
    unpacked_kept_bytes: int

    @property
    def keys_memory_bytes(self) -> int:
        return self.memory[0].size_bytes

    @property
    def keys_disk_bytes(self) -> int:
        return self.disk[0].size_bytes


def footprints_of(shard: Shard) -> ShardFootprints:
    """Measures the shard's current memory and disk use."""
    state = shard.state
    sizes = state.sizes
    evicts = state.policy.eviction.evicts
    queues_memory_bytes = sizes.queues_memory_bytes
    queues_disk_bytes = sizes.queues_disk_bytes if evicts else 0
    memory = [Footprint(sizes.memory_bytes - queues_memory_bytes, evicts, shard.entry.namespace)]
    disk = [Footprint(sizes.disk_bytes - queues_disk_bytes, evicts)]
    if queues_memory_bytes:
        memory.append(Footprint(queues_memory_bytes, False))
    if queues_disk_bytes:
        disk.append(Footprint(queues_disk_bytes, False))
    position = shard.entry.group, shard.group.applied_index
    is_compressed = state.pages.compressed_count > 0
    replica = ReplicaMemory(*position, state.byte_count, memory[0].size_bytes, is_compressed)
    unpacked_bytes = queues_memory_bytes if evicts else sizes.unpacked_bytes
    return ShardFootprints(shard.group.members, memory, disk, sizes.history_bytes, replica, unpacked_bytes)
