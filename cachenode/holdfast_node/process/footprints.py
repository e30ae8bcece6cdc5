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
        memory, disk: The footprints of what may be evicted, and of what is kept. Queues are always kept.
        keys_disk_bytes: The disk space of the keys, whether they are kept or not.
        replica: How well this replica is packed.
        unpacked_kept_bytes: The memory that the non-evictable data would take if neither packed nor
            compressed.
    """

    members: Sequence[int]
    memory: list[Footprint]
    disk: list[Footprint]
    keys_disk_bytes: int
    history_bytes: int
    replica: ReplicaMemory
    unpacked_kept_bytes: int

    @property
    def keys_memory_bytes(self) -> int:
        return self.replica.memory_bytes


def footprints_of(shard: Shard) -> ShardFootprints:
    """Measures the shard's current memory and disk use."""
    state = shard.state
    sizes = state.sizes
    queues_memory_bytes, queues_disk_bytes = sizes.queues_memory_bytes, sizes.queues_disk_bytes
    keys_memory_bytes = sizes.memory_bytes - queues_memory_bytes
    keys_disk_bytes = sizes.disk_bytes - queues_disk_bytes
    position = shard.entry.group, shard.group.applied_index
    is_compressed = state.pages.compressed_count > 0
    return ShardFootprints(
        shard.group.members,
        _parts(shard, keys_memory_bytes, queues_memory_bytes),
        _parts(shard, keys_disk_bytes, queues_disk_bytes),
        keys_disk_bytes,
        sizes.history_bytes,
        ReplicaMemory(*position, state.byte_count, keys_memory_bytes, is_compressed),
        max(queues_memory_bytes, round(sizes.kept_share * sizes.unpacked_bytes)),
    )


def _parts(shard: Shard, keys_bytes: int, queues_bytes: int) -> list[Footprint]:
    """Divides the size of a shard into what may be evicted and what is kept.

    Both kinds of keys are assumed to compress equally well.
    """
    kept_bytes = round(shard.state.sizes.kept_share * keys_bytes)
    parts = []
    if shard.state.policy.eviction.evicts:
        parts.append(Footprint(keys_bytes - kept_bytes, True, shard.entry.namespace))
    if kept_bytes or queues_bytes:
        parts.append(Footprint(kept_bytes + queues_bytes, False, shard.entry.namespace))
    return parts
