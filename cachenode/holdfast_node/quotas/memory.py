"""Divides the memory of a node between keys, histories and logs, then between namespaces, then replicas.

The memory of keys is estimated from the size of their pages. Unlike the memory of the process, the estimate
falls as soon as keys are deleted. What the process really uses only corrects the result (`Ceiling`).

Pure. process/memory_keeper.py measures and acts. The rules in users' words: docs/operations/memory.md.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from holdfast_node.limits import KEPT_SHARE, MIB, NODE_MEMORY_BYTES_MIN

PROGRAM_BYTES: Final = 96 * MIB
"""The interpreter, the libraries and the stacks of threads."""
REST_BYTES: Final = 768 * MIB
"""With a fifth of its limit: what a large node needs besides its keys."""
LIMIT_HALF_LIFE_S: Final = 600.0
HIGH_SHARE: Final = 0.85
"""Of the limit. What the process uses beyond it is taken from the memory for keys."""
RESUME_SHARE: Final = 0.98
"""A full node stays full down to this share of the level at which it became full."""
BUFFER_SHARE: Final = 1 / 16
"""Of the limit: for all histories, and again for all logs."""
CRITICAL_SHARE: Final = HIGH_SHARE + BUFFER_SHARE
"""Of the limit. Beyond it, backups and digests end if they pin many old pages."""
PINNED_SHARE: Final = BUFFER_SHARE / 4
"""Of the limit: what counts as many."""
COPIES_BYTES_MAX: Final = 512 * MIB
"""Two shards of the size at which they are split."""
OVERWRITES_SHARE: Final = 15 / 16
"""Of the memory for keys. On a full node, values that compress worse than before may fill it this far."""


class Footprint(NamedTuple):
    """The estimated memory of one replica's keys, and whether its namespace evicts."""

    size_bytes: int
    evicts: bool
    namespace: str = ""


def capacity(limit_bytes: int) -> int:
    """The memory for keys. The rest is for logs, histories, requests, snapshots and the allocator's gaps."""
    rest = min((limit_bytes + PROGRAM_BYTES) // 2, REST_BYTES + limit_bytes // 5)
    return max(limit_bytes - rest, limit_bytes // 8)


def least_limit(before_bytes: int, keys_bytes: int, elapsed_s: float) -> int:
    """How far other processes may press the limit, which was `before_bytes` some seconds ago.

    It falls immediately to what the keys need, and slowly from there. Otherwise a short peak on the host of
    one follower would empty the caches on all nodes.
    """
    ceiling = keys_bytes / KEPT_SHARE + min(COPIES_BYTES_MAX, keys_bytes / 2)
    needed = min(2 * ceiling + PROGRAM_BYTES, (ceiling + REST_BYTES) * 5 / 4)  # the inverse of `capacity`
    return int(max(NODE_MEMORY_BYTES_MIN, min(needed, before_bytes * 0.5 ** (elapsed_s / LIMIT_HALF_LIFE_S))))


class Ceiling:
    """The memory for keys: the capacity, or less while the process is near its limit.

    Only a new peak lowers it further. An allocator keeps the pages of deleted keys, so a use that merely
    stays high must neither empty the caches nor keep writes out of the room that deletes have made.
    """

    def __init__(self) -> None:
        self._peak_bytes = 0  # above the high mark; 0: the use is below it
        self._keys_bytes = 0  # when the use passed the mark

    def update(self, limit_bytes: int, used_bytes: int, keys_bytes: int) -> int:
        """Takes a measurement and returns the ceiling."""
        most, excess = capacity(limit_bytes), used_bytes - int(HIGH_SHARE * limit_bytes)
        if excess <= 0:
            self._peak_bytes = 0
        elif not self._peak_bytes:
            self._peak_bytes, self._keys_bytes = excess, keys_bytes
        else:
            self._peak_bytes = max(self._peak_bytes, excess)
        fits = self._keys_bytes - self._peak_bytes if self._peak_bytes else keys_bytes - excess
        return max(most // 4, min(most, fits))


def kept_bytes(replicas: Sequence[Footprint]) -> int:
    """The memory of keys that are never evicted."""
    return sum(replica.size_bytes for replica in replicas if not replica.evicts)


def is_full(ceiling_bytes: int, replicas: Sequence[Footprint], *, was_full: bool) -> bool:
    """Whether the replicas that never evict must stop growing."""
    return kept_bytes(replicas) >= ceiling_bytes * KEPT_SHARE * (RESUME_SHARE if was_full else 1)


def cache_bytes_max(ceiling_bytes: int, replicas: Sequence[Footprint]) -> int:
    """The most that one evicting replica may take, if namespaces are not distinguished."""
    sizes = [replica.size_bytes for replica in replicas if replica.evicts]
    return fair_bound(_room_for_caches(ceiling_bytes, replicas), sizes)


def cache_bounds(ceiling_bytes: int, replicas: Sequence[Footprint]) -> dict[str, int]:
    """The most that one replica of each evicting namespace may take. The largest namespaces shrink first."""
    sizes: dict[str, list[int]] = defaultdict(list)
    for replica in replicas:
        if replica.evicts:
            sizes[replica.namespace].append(replica.size_bytes)
    share = fair_bound(_room_for_caches(ceiling_bytes, replicas), [sum(each) for each in sizes.values()])
    return {name: fair_bound(share, each) for name, each in sizes.items()}


def near_bounds(ceiling_bytes: int, replicas: Sequence[Footprint]) -> dict[str, int]:
    """Those `cache_bounds` that matter: a replica has half of its own bound, or of `cache_bytes_max`."""
    bounds, common = cache_bounds(ceiling_bytes, replicas), cache_bytes_max(ceiling_bytes, replicas)
    return {
        name: bounds[name]
        for size_bytes, evicts, name in replicas
        if evicts and 2 * size_bytes >= min(bounds[name], common)
    }


def _room_for_caches(ceiling_bytes: int, replicas: Sequence[Footprint]) -> int:
    """What the evicting replicas get together: what the others leave.

    Of that, room for the largest replica stays free: CLOCK replaces every page that it passes, while a
    snapshot keeps the old one. The memory outside the ceiling has room for a quarter of it in such copies.
    """
    left = max(ceiling_bytes - kept_bytes(replicas), int(ceiling_bytes * (1 - KEPT_SHARE)))
    largest = max((replica.size_bytes for replica in replicas if replica.evicts), default=0)
    return left - min(COPIES_BYTES_MAX, largest, max(0, left - ceiling_bytes // 4) // 2)


def fair_bound(total: int, sizes: Sequence[int]) -> int:
    """The bound for each size with which they add up to `total`, if the largest ones grow or shrink to it."""
    left, sharing = total, len(sizes)
    for size in sorted(sizes)[:-1]:
        if size * sharing > left:  # this one and all larger ones get equal shares
            return max(1, -(-left // sharing))
        left -= size
        sharing -= 1
    return max(1, left)


def long_logs(budget_bytes: int, logs: Mapping[int, int]) -> tuple[list[int], list[int]]:
    """The groups that should take a snapshot, and those whose writes must wait for it. logs: by group.

    Writes wait only above twice the budget, and only for the longest logs, without which the others fit it.
    """
    rest = sum(logs.values())
    if rest <= budget_bytes:
        return [], []
    if rest <= 2 * budget_bytes:
        return [max(logs, key=logs.__getitem__)], []
    shortest_first, paused = sorted(logs, key=logs.__getitem__), []
    while rest > budget_bytes:
        paused.append(shortest_first.pop())
        rest -= logs[paused[-1]]
    return paused, paused
