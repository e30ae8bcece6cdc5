"""Divides a node's disk between its WAL and the snapshots of its keys and histories.

Every replica has a snapshot, and the largest needs space for a second one, which replaces it. Keys share
their part by the same rules as for memory (memory.py).

These functions are pure, and process/disk_keeper.py acts on their results. docs/operations/capacity.md
explains the rules to users.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from holdfast_raft.node.disk_space import SEGMENTS_MIN
from holdfast_raft.wal.wal import WalOptions

from holdfast_node.limits import KEPT_SHARE
from holdfast_node.quotas import memory
from holdfast_node.quotas.memory import LIMIT_HALF_LIFE_S, Footprint

HISTORIES: Final = 30
"""The ratio of the space for keys to the space for histories."""
_KEYS_SHARE: Final = HISTORIES / (HISTORIES + 2)  # a history, too, may be stored twice


def wal_bytes(limit_bytes: int, wal: WalOptions) -> int:
    """Returns how much of the disk limit is reserved for the WAL."""
    return max(SEGMENTS_MIN * wal.segment_bytes, min(wal.total_bytes_max, limit_bytes // 4))


def capacity(limit_bytes: int, wal: WalOptions) -> int:
    """Returns the disk space available for keys in snapshots."""
    return max(0, int((limit_bytes - wal_bytes(limit_bytes, wal)) * _KEYS_SHARE))


def needed_bytes(keys_bytes: int, limit_bytes: int, wal: WalOptions) -> int:
    """Returns the disk limit that non-evicting keys would just fill, given their `size` on disk."""
    return int(keys_bytes / KEPT_SHARE / _KEYS_SHARE) + wal_bytes(limit_bytes, wal)


def ceiling(before_bytes: int, capacity_bytes: int, elapsed_s: float, *, has_failed: bool) -> int:
    """Returns how much disk space this node's keys may use, which limits all replicas of its shards.

    The ceiling follows the capacity down slowly, or one large file on one follower would empty the caches
    everywhere. It stays unchanged if other files have taken most of the disk and the node has dropped out as
    a result (`has_failed`).
    """
    if has_failed and 2 * capacity_bytes < before_bytes:
        return before_bytes
    return max(capacity_bytes, int(before_bytes * 0.5 ** (elapsed_s / LIMIT_HALF_LIFE_S)))


def size(replicas: Sequence[Footprint]) -> int:
    """Returns the disk space that the replicas need, including a second copy of the largest."""
    sizes = [replica.size_bytes for replica in replicas]
    return sum(sizes) + max(sizes, default=0)


def kept_size(replicas: Sequence[Footprint]) -> int:
    """Returns the disk space that the non-evicting replicas need."""
    return size([replica for replica in replicas if not replica.evicts])


def is_full(ceiling_bytes: int, replicas: Sequence[Footprint], *, was_full: bool) -> bool:
    """Returns whether the replicas that never evict must stop growing."""
    return memory.is_full(ceiling_bytes, [Footprint(kept_size(replicas), False)], was_full=was_full)


def cache_bytes_max(ceiling_bytes: int, replicas: Sequence[Footprint]) -> int:
    """Returns the size limit for one evicting replica. Together, these replicas get what the others leave."""
    left = max(ceiling_bytes - kept_size(replicas), int(ceiling_bytes * (1 - KEPT_SHARE)))
    smaller = sorted(replica.size_bytes for replica in replicas if replica.evicts)[:-1]
    return memory.fair_bound(left, [*smaller, left, left])
