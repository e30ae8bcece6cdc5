"""Divides the disk of a node between its WAL, and the snapshots of its keys and histories.

Every replica has a snapshot, and the largest needs room for a second one, which replaces it. Keys share their
part by the rules for memory (memory.py).

Pure. process/disk_keeper.py acts. The rules in users' words: docs/operations/disk.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from holdfast_raft.node.disk_room import SEGMENTS_LEAST
from holdfast_raft.wal.wal import WalOptions

from holdfast_node.limits import KEPT_SHARE
from holdfast_node.quotas import memory
from holdfast_node.quotas.memory import LIMIT_HALF_LIFE_S, Footprint

HISTORIES: Final = 30
"""The room for keys is this many times that for histories."""
_KEYS_SHARE: Final = HISTORIES / (HISTORIES + 2)  # a history, too, may be stored twice


def wal_bytes(limit_bytes: int, wal: WalOptions) -> int:
    """The part of so much space that is left to the WAL."""
    return max(SEGMENTS_LEAST * wal.segment_bytes, min(wal.total_bytes_max, limit_bytes // 4))


def capacity(limit_bytes: int, wal: WalOptions) -> int:
    """The room for the keys in snapshots."""
    return max(0, int((limit_bytes - wal_bytes(limit_bytes, wal)) * _KEYS_SHARE))


def needed_bytes(keys_bytes: int, limit_bytes: int, wal: WalOptions) -> int:
    """The space in which keys of this `size` stop growing, if they are never evicted."""
    return int(keys_bytes / KEPT_SHARE / _KEYS_SHARE) + wal_bytes(limit_bytes, wal)


def ceiling(before_bytes: int, capacity_bytes: int, elapsed_s: float, *, has_failed: bool) -> int:
    """The room for keys by which a node bounds its shards, also on other nodes.

    It follows the capacity down slowly, or one large file on one follower would empty the caches everywhere.
    It stays if other files have taken most of a disk, and the node has dropped out for it (`has_failed`).
    """
    if has_failed and 2 * capacity_bytes < before_bytes:
        return before_bytes
    return max(capacity_bytes, int(before_bytes * 0.5 ** (elapsed_s / LIMIT_HALF_LIFE_S)))


def size(replicas: Sequence[Footprint]) -> int:
    """The room that these replicas need."""
    sizes = [replica.size_bytes for replica in replicas]
    return sum(sizes) + max(sizes, default=0)


def kept_size(replicas: Sequence[Footprint]) -> int:
    """The same for those that never evict."""
    return size([replica for replica in replicas if not replica.evicts])


def is_full(ceiling_bytes: int, replicas: Sequence[Footprint], *, was_full: bool) -> bool:
    """Whether the replicas that never evict must stop growing."""
    return memory.is_full(ceiling_bytes, [Footprint(kept_size(replicas), False)], was_full=was_full)


def cache_bytes_max(ceiling_bytes: int, replicas: Sequence[Footprint]) -> int:
    """The most that one evicting replica may take. Together they get what the others leave."""
    left = max(ceiling_bytes - kept_size(replicas), int(ceiling_bytes * (1 - KEPT_SHARE)))
    smaller = sorted(replica.size_bytes for replica in replicas if replica.evicts)[:-1]
    return memory.fair_bound(left, [*smaller, left, left])
