"""Eviction policies as textbooks state them, without regard to time or memory, to compare ours with."""

from __future__ import annotations

import heapq
import random
from collections import OrderedDict
from collections.abc import Callable, Sequence
from itertools import count

STEP = 20
"""A replay reads this many keys, then stores the missing ones."""


def replay(
    trace: Sequence[bytes],
    missing_of: Callable[[Sequence[bytes]], list[bytes]],
    store: Callable[[list[bytes]], object],
) -> int:
    """Replays a trace against a cache, and returns the number of misses."""
    misses = 0
    for at in range(0, len(trace), STEP):
        missing = list(dict.fromkeys(missing_of(trace[at : at + STEP])))
        misses += len(missing)
        if missing:
            store(missing)
    return misses


class Ranked:
    """Evicts the key with the lowest rank. The times of all uses of a key give its rank."""

    def __init__(self, capacity: int, rank: Callable[[list[int], int], tuple[float, ...]]) -> None:
        """Creates a cache that orders its keys by `rank`.

        That function receives the times of a key's uses, and how many of them came since it was stored.
        """
        self._capacity, self._rank = capacity, rank
        self._clock = count(1)
        self._uses: dict[bytes, list[int]] = {}
        self._counts: dict[bytes, int] = {}
        self._heap: list[tuple[tuple[float, ...], int, bytes]] = []

    def __contains__(self, key: bytes) -> bool:
        return key in self._counts

    def use(self, key: bytes) -> None:
        """Records a hit, or stores a missing key."""
        while key not in self and len(self._counts) >= self._capacity:
            _, used, victim = heapq.heappop(self._heap)
            if self._uses[victim][-1] == used:
                del self._counts[victim]
        uses = self._uses.setdefault(key, [])
        uses.append(next(self._clock))
        self._counts[key] = self._counts.get(key, 0) + 1
        heapq.heappush(self._heap, (self._rank(uses, self._counts[key]), uses[-1], key))


class Segmented:
    """SLRU with a protected segment of 80 %."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._probation: OrderedDict[bytes, None] = OrderedDict()
        self._protected: OrderedDict[bytes, None] = OrderedDict()

    def __contains__(self, key: bytes) -> bool:
        return key in self._probation or key in self._protected

    def use(self, key: bytes) -> None:
        """Records a hit, or stores a missing key."""
        if key in self:
            self._probation.pop(key, None)
            self._protected[key] = None
            self._protected.move_to_end(key)
            if len(self._protected) > 0.8 * self._capacity:
                self._probation[self._protected.popitem(last=False)[0]] = None
            return
        if len(self._probation) + len(self._protected) >= self._capacity:
            self._probation.popitem(last=False)
        self._probation[key] = None


class Randomized:
    """Evicts a random key."""

    def __init__(self, capacity: int) -> None:
        self._slots: list[bytes] = []
        self._keys: set[bytes] = set()
        self._capacity, self._random = capacity, random.Random(1)

    def __contains__(self, key: bytes) -> bool:
        return key in self._keys

    def use(self, key: bytes) -> None:
        """Stores the key if it is missing."""
        if key in self:
            return
        if len(self._slots) >= self._capacity:
            self._keys.remove(self._slots.pop(self._random.randrange(self._capacity)))
        self._slots.append(key)
        self._keys.add(key)


CACHES: dict[str, Callable[[int], Ranked | Segmented | Randomized]] = {
    "lru": lambda capacity: Ranked(capacity, lambda uses, _: (uses[-1],)),
    "lfu": lambda capacity: Ranked(capacity, lambda uses, stored: (stored, uses[-1])),
    "slru": Segmented,
    "lru-k": lambda capacity: Ranked(
        capacity, lambda uses, stored: (uses[-2] if stored > 1 else 0, uses[-1])
    ),
    "fifo": lambda capacity: Ranked(capacity, lambda uses, stored: (uses[-stored],)),
    "random": Randomized,
}


def hit_ratio(policy: str, trace: Sequence[bytes], capacity: int) -> float:
    """Simulates a policy on a cache of `capacity` keys, and returns its hit ratio in percent."""
    cache = CACHES[policy](capacity)

    def missing_of(keys: Sequence[bytes]) -> list[bytes]:
        for key in keys:
            if key in cache:
                cache.use(key)
        return [key for key in keys if key not in cache]

    def store(keys: list[bytes]) -> None:
        for key in keys:
            cache.use(key)

    return 100 * (1 - replay(trace, missing_of, store) / len(trace))
