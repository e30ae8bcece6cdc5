"""The eviction policies, by name.

A policy is told what happens to keys, and names the next victim. It knows neither the shard nor its budget,
reads no clock, and gives the same victims for the same calls:

    policy.add(key, size)      # a miss was stored
    policy.read(keys)          # hits
    while too_full:
        victim = policy.step()     # None: no victim yet

Invariants:
- A key is a victim at most once for each `add`, and never after `remove`.
- While a policy has keys, repeated steps find a victim. No step takes time for the number of keys.

evictor.py connects a policy to a shard.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from holdfast_node.eviction.queues import Ghosts, Queues

# A policy's time counts accesses. It advances this often while as many keys are added as the policy has.
_TICKS = 128
_READS_AN_ADD = 8
_START = 1024
_TIME_MAX = 2**31
# Times are even. In a key's number the lowest bit says that it has been read.
_READ = 1
_PROBATION, _PROTECTED = 0, 1


class Lru:
    """Evicts the key that was used least recently. The other policies change parts of this one."""

    evicts_new_keys = False
    """Whether a key may be evicted for another one that is written together with it."""
    _NUMBER_FORMAT = "I"

    def __init__(self) -> None:
        self._keys = Queues(self._NUMBER_FORMAT)
        self._now = _START
        self._accesses = 0

    def __len__(self) -> int:
        return self._keys.count

    @property
    def is_worn_out(self) -> bool:
        """Whether the policy must be replaced, because its time will soon not fit a key's number."""
        return self._now > _TIME_MAX

    def add(self, key: bytes, size: int) -> None:
        """A new key was stored, which counts for `size` bytes. A known one is ignored."""
        self._keys.push(_PROBATION, key, size, self._now, self._now)
        self._count(_READS_AN_ADD)

    def adopt(self, key: bytes, size: int, age: float) -> None:
        """Adds a key that is older than the policy. age: the writes since its own, divided by all keys."""
        self._keys.push(_PROBATION, key, size, _time_of(age), _time_of(age))

    def read(self, keys: Sequence[bytes]) -> None:
        """Keys were read. Unknown ones are ignored."""
        self._count(len(keys))
        self._keys.set(keys, self._now | _READ)

    def overwrite(self, keys: Sequence[bytes]) -> None:
        """Keys were written again. Unknown ones are ignored."""
        self.read(keys)

    def resize(self, key: bytes, size: int) -> None:
        """A key has a new size. An unknown one is ignored."""
        self._keys.resize(key, size)

    def remove(self, key: bytes) -> None:
        """A key is gone. An unknown one is ignored."""
        self._keys.remove(key)

    def step(self) -> bytes | None:
        """Looks at one key. Returns it and forgets it if it is the next victim."""
        if (found := self._keys.pop(_PROBATION)) is None:
            return None
        key, size, rank, number = found
        if self._rank(number) <= rank:
            return key
        self._keys.push(_PROBATION, key, size, self._rank(number), number)
        return None

    def _rank(self, number: int) -> int:
        """Where a key with this number belongs; the lowest rank goes first. Accesses may only raise it."""
        return number

    def _count(self, accesses: int) -> None:
        self._accesses += accesses
        if self._accesses * _TICKS >= _READS_AN_ADD * self._keys.count:
            self._accesses = 0
            self._now += 2


class Fifo(Lru):
    """Evicts the key that was added first."""

    def read(self, keys: Sequence[bytes]) -> None:
        """Reads change nothing."""


class Random(Fifo):
    """Evicts any key with the same probability.

    Each key draws a lifetime from the exponential distribution, which has no memory. So at any moment every
    key is equally likely to be the next.
    """

    def __init__(self) -> None:
        super().__init__()
        self._drawn = 0

    def add(self, key: bytes, size: int) -> None:
        self._drawn = (self._drawn * 6364136223846793005 + 1442695040888963407) % 2**64  # Knuth's MMIX
        lifetime = -math.log((self._drawn + 1) / 2**64)
        self._keys.push(_PROBATION, key, size, self._now + int(_TICKS * lifetime), 0)

    def adopt(self, key: bytes, size: int, age: float) -> None:  # noqa: ARG002 - age does not rank here
        self.add(key, size)

    def step(self) -> bytes | None:
        if (found := self._keys.pop(_PROBATION)) is None:
            return None
        key, _, self._now, _ = found
        return key


class Lfu(Lru):
    """Evicts the key that was used least often since it was added; among equals, the longest waiting."""

    evicts_new_keys = True
    _COUNT_MAX = 255

    def add(self, key: bytes, size: int) -> None:
        self._keys.push(_PROBATION, key, size, 1, 1)

    def adopt(self, key: bytes, size: int, age: float) -> None:  # noqa: ARG002 - age does not rank here
        self.add(key, size)

    def read(self, keys: Sequence[bytes]) -> None:
        for key in keys:
            count = self._keys.get(key)
            if count is not None and count < self._COUNT_MAX:
                self._keys.set((key,), count + 1)


class LruK(Lru):
    """LRU-2 (O'Neil 1993): evicts the key whose second to last use is oldest; first those used only once.

    A key's number holds both times. They are forgotten with the key.
    """

    evicts_new_keys = True
    _NUMBER_FORMAT = "Q"
    _LAST = 2**32 - 1

    def read(self, keys: Sequence[bytes]) -> None:
        self._count(len(keys))
        for key in keys:
            if (number := self._keys.get(key)) is not None:
                self._keys.set((key,), (number & self._LAST) << 32 | self._now)

    def _rank(self, number: int) -> int:
        return number if number <= self._LAST else self._LAST + (number >> 32)


class Slru(Lru):
    """Segmented LRU (Karedla 1994): a key that is used again is protected, as are up to 80 % of the keys."""

    _PROTECTED_SHARE = 0.8

    def step(self) -> bytes | None:
        keys = self._keys
        is_full = keys.sizes[_PROTECTED] > self._PROTECTED_SHARE * sum(keys.sizes)
        if (found := keys.pop(_PROTECTED if is_full else _PROBATION)) is None:
            return None
        key, size, rank, number = found
        if number > rank:
            keys.push(_PROTECTED, key, size, number, number)
        elif is_full:
            keys.push(_PROBATION, key, size, self._now, self._now)
        else:
            return key
        return None


class Adaptive(Lru):
    """LIRS (Jiang and Zhang 2002), with a probation whose size follows the load as in ARC (Megiddo 2003).

    A new key is on probation. It is protected if it is read there, or if it returns after its eviction and
    its last use is later than that of the oldest protected key. So neither a scan nor a loop that is larger
    than the cache displaces protected keys.

    A miss that a slightly larger probation would have avoided enlarges it, and likewise for the protected
    keys. With the largest probation the policy is nearly LRU.
    """

    # The probation's share of the bytes. A few keys always fit: a client may be about to use what it wrote.
    _SHARE_MIN, _SHARE_START, _SHARE_MAX = 0.01, 0.05, 0.9
    _KEYS_MIN, _SHARE_FOR_KEYS_MAX = 24, 0.25
    _STEP_KEYS = 2
    # Evicted keys that are remembered for each key: in all, and as the margin of each queue.
    _GHOSTS, _MARGIN = 1.5, 0.125

    def __init__(self) -> None:
        super().__init__()
        self._share = self._SHARE_START
        self._capacity = 0  # the bytes at which the cache was last full; 0: it never was
        self._has_grown = True
        self._ghosts = Ghosts()
        self._margins = (Ghosts(), Ghosts())

    def add(self, key: bytes, size: int) -> None:
        keys, now = self._keys, self._now
        if not self._capacity:  # there is room for all, but those that are never read will go first
            keys.push(_PROTECTED, key, size, _time_of(0), _time_of(0))
        elif used := self._ghosts.take(key, now):
            keys.push(self._queue_on_return(key, size, used), key, size, now, now)
        else:
            keys.push(_PROBATION, key, size, now, now)
        self._count(_READS_AN_ADD)
        self._has_grown = True

    def adopt(self, key: bytes, size: int, age: float) -> None:
        self._keys.push(_PROTECTED, key, size, _time_of(age), _time_of(age))
        self._has_grown = True

    def overwrite(self, keys: Sequence[bytes]) -> None:
        """Does not end a probation: loaders write a marker first, and then the value."""
        self._count(len(keys))
        self._keys.set_but_lowest_bit(keys, self._now)

    def step(self) -> bytes | None:
        keys = self._keys
        if self._has_grown:
            self._capacity, self._has_grown = sum(keys.sizes), False
        is_full = not keys.sizes[_PROBATION] or not self._has_room(0)
        # Even if no protected key has to go, the first one must be the oldest: `add` compares with it.
        queue, oldest = _PROTECTED, keys.first_rank(_PROTECTED)
        found = keys.pop(queue, only_changed=not is_full)
        if found is None and not is_full and keys.first_rank(_PROTECTED) == oldest:
            queue, found = _PROBATION, keys.pop(_PROBATION)
        if found is None:
            return None
        key, size, rank, number = found
        if number > rank:
            is_proven = number & _READ or (queue == _PROTECTED and rank >= _START)
            keys.push(_PROTECTED if is_proven else _PROBATION, key, size, number, number)
            return None
        self._ghosts.add(key, number, int(self._GHOSTS * keys.count))
        self._margins[queue].add(key, number, int(self._MARGIN * keys.count))
        return key

    def _queue_on_return(self, key: bytes, size: int, used: int) -> int:
        """Where an evicted key belongs that was last used at `used`. Adapts the probation to the miss."""
        is_frequent = used > self._keys.first_rank(_PROTECTED)
        one_key = 1 / (len(self) + 1)
        if self._margins[_PROBATION].take(key, self._now) and is_frequent:
            self._share = min(self._share + self._STEP_KEYS * one_key, self._SHARE_MAX)
        elif self._margins[_PROTECTED].take(key, self._now):
            least = max(self._SHARE_MIN, min(self._KEYS_MIN * one_key, self._SHARE_FOR_KEYS_MAX))
            self._share = max(self._share - self._STEP_KEYS * one_key, least)
        return _PROTECTED if is_frequent or self._has_room(size) else _PROBATION

    def _has_room(self, size: int) -> bool:
        """Whether so many more bytes may be protected."""
        return self._keys.sizes[_PROTECTED] + size <= (1 - self._share) * self._capacity


def _time_of(age: float) -> int:
    """The time of a write before the policy's start."""
    return max(2, _START - 2 - 2 * int(age * _TICKS))


DEFAULT: Final = "adaptive"
POLICIES: Final[dict[str, type[Lru]]] = {
    DEFAULT: Adaptive,
    "lru": Lru,
    "lfu": Lfu,
    "slru": Slru,
    "lru-k": LruK,
    "fifo": Fifo,
    "random": Random,
}
