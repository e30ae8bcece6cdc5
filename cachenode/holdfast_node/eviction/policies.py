"""The eviction policies, by name.

A policy learns what happens to keys, and names the next victim. It knows neither the shard nor its budget,
reads no clock, and gives the same victims for the same calls:

    policy.read(keys)          # hits
    policy.miss(keys)
    policy.add(key, size)      # a new key was stored
    while too_full:
        victim = policy.step()     # None: no victim yet

Invariants:
- A key is a victim at most once for each `add`, and never after `remove`.
- While a policy has keys, repeated steps find a victim. A step's cost does not grow with their number.

evictor.py connects a policy to a shard.
"""

from __future__ import annotations

import math
from collections import OrderedDict, deque
from collections.abc import Sequence
from typing import Final

from holdfast_node.eviction.queues import Ghosts, Queues

# A policy measures time in accesses. Its clock ticks this many times while as many keys are added as it
# holds.
_TICKS = 128
_READS_PER_ADD = 8
_START = 1024
_TIME_MAX = 2**31
# Times are even. In a key's number the lowest bit means that it has been read.
_READ = 1
_PROBATION, _PROTECTED, _WAITING = 0, 1, 2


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
        """Whether the policy must be replaced, because its access clock is about to overflow."""
        return self._now > _TIME_MAX

    def add(self, key: bytes, size: int) -> None:
        """Adds a newly stored key of `size` bytes. A key that is already known is ignored."""
        self._keys.push(_PROBATION, key, size, self._now, self._now)
        self._count(_READS_PER_ADD)

    def adopt(self, key: bytes, size: int, age: float) -> None:
        """Adds a key that is older than the policy.

        `age` is the number of writes since the key was written, divided by the number of keys.
        """
        self._keys.push(_PROBATION, key, size, _time_of(age), _time_of(age))

    def read(self, keys: Sequence[bytes]) -> None:
        """Records that keys were read. Unknown keys are ignored."""
        self._count(len(keys))
        self._keys.set(keys, self._now | _READ)

    def miss(self, keys: Sequence[bytes]) -> None:
        """Records that keys were not found. Some of them may have been added since."""

    def overwrite(self, keys: Sequence[bytes]) -> None:
        """Records that keys were written again. Unknown keys are ignored."""
        self.read(keys)

    def resize(self, key: bytes, size: int) -> None:
        """Records a key's new size. An unknown key is ignored."""
        self._keys.resize(key, size)

    def remove(self, key: bytes) -> None:
        """Forgets a key that was removed. An unknown key is ignored."""
        self._keys.remove(key)

    def step(self) -> bytes | None:
        """Examines one key. If it is the next victim, the policy forgets it and returns it."""
        if (head := self._keys.pop(_PROBATION)) is None:
            return None
        key, size, rank, number = head
        if self._rank(number) <= rank:
            return key
        self._keys.push(_PROBATION, key, size, self._rank(number), number)
        return None

    def _rank(self, number: int) -> int:
        """Returns a key's eviction rank, given the access time or count that is stored for it.

        The lowest rank is evicted first, and accesses may only raise a rank.
        """
        return number

    def _count(self, accesses: int) -> None:
        self._accesses += accesses
        if self._accesses * _TICKS >= _READS_PER_ADD * self._keys.count:
            self._accesses = 0
            self._now += 2


class Fifo(Lru):
    """Evicts the key that was added first."""

    def read(self, keys: Sequence[bytes]) -> None:
        """Ignores reads, which do not affect the order."""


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
        if (head := self._keys.pop(_PROBATION)) is None:
            return None
        key, _, self._now, _ = head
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
    """Segmented LRU (Karedla 1994): protects keys that are used again, up to 80 % of the cache."""

    _PROTECTED_SHARE = 0.8

    def step(self) -> bytes | None:
        keys = self._keys
        is_full = keys.sizes[_PROTECTED] > self._PROTECTED_SHARE * sum(keys.sizes)
        if (head := keys.pop(_PROTECTED if is_full else _PROBATION)) is None:
            return None
        key, size, rank, number = head
        if number > rank:
            keys.push(_PROTECTED, key, size, number, number)
        elif is_full:
            keys.push(_PROBATION, key, size, self._now, self._now)
        else:
            return key
        return None


class Adaptive(Lru):
    """LIRS (Jiang and Zhang 2002), with a probation whose size follows the load as in ARC (Megiddo 2003).

    A key that is stored after a miss is on probation. It becomes protected if it is read there, or if it
    returns after its eviction and was last used more recently than the oldest protected key. Therefore
    neither a scan nor a loop that is larger than the cache displaces protected keys.

    A miss that a slightly larger probation would have avoided enlarges the probation, and likewise for the
    protected keys. With the largest probation, the policy is nearly LRU. The probation grows much faster if
    the missed key is not stored again, because the key was then not a loaded row but, for instance, a result
    that a client polled for.

    A key that nobody has missed, such as a one-time code, has yet to be used and cannot be loaded again. It
    waits for its first read as long as it would under LRU. Only when waiting keys exceed their share are they
    evicted ahead of older keys that were read. One miss of such a key doubles the share, which shrinks slowly
    while they are evicted unread. Writes that are never read therefore do not empty the cache.
    """

    # The probation's share of the bytes. A few keys always fit: a client may be about to use what it wrote.
    _SHARE_MIN, _SHARE_START, _SHARE_MAX = 0.01, 0.05, 0.9
    _KEYS_MIN, _SHARE_FOR_KEYS_MAX = 24, 0.25
    _STEP_KEYS, _STEP_KEYS_IF_LOST = 2, 32
    # The minimum share of the waiting keys, and how much it shrinks while a full cache's worth is evicted
    # unread.
    _WAITING_MIN, _WAITING_LOSS = 0.125, 0.03
    # How many evicted keys are remembered per cached key: in total, and in the margin of each queue.
    _GHOSTS, _MARGINS = 1.5, (0.125, 0.125, 0.5)
    # How many misses are remembered until their keys are stored: a base number, plus a number per key.
    _MISSES, _MISSES_PER_KEY = 1024, 1 / 128
    _LOAD_TIME = 16  # After this time, a missed key that was not stored counts as lost.

    def __init__(self) -> None:
        super().__init__()
        self._share = self._SHARE_START
        self._waiting_share = self._WAITING_MIN
        self._capacity = 0  # The size in bytes at which the cache was last full, or 0 if it never was.
        self._has_grown = True
        self._ghosts = Ghosts()
        self._margins = (Ghosts(), Ghosts(), Ghosts())
        # Maps a missed key's hash to its last use before it was evicted, or to 0.
        self._misses: OrderedDict[int, int] = OrderedDict()
        # The time and hash of each miss that LRU would have hit.
        self._loading: deque[tuple[int, int]] = deque(maxlen=self._MISSES)

    def add(self, key: bytes, size: int) -> None:
        if (used := self._misses.pop(hash(key), None)) is not None:
            self._add_missed(key, size, used)
        else:
            self._keys.push(_WAITING, key, size, self._now, self._now)
        self._count(_READS_PER_ADD)
        self._has_grown = True

    def adopt(self, key: bytes, size: int, age: float) -> None:
        self._keys.push(_PROTECTED, key, size, _time_of(age), _time_of(age))
        self._has_grown = True

    def miss(self, keys: Sequence[bytes]) -> None:
        misses, loading, now = self._misses, self._loading, self._now
        for key in keys:
            if hash(key) in misses:
                continue
            used = self._ghosts.pop(key, now)
            if self._margins[_WAITING].pop(key, now):
                self._waiting_share = min(2 * self._waiting_share, 1.0)
            if (number := self._keys.get(key)) is None:
                misses[hash(key)] = used
                if used > self._keys.first_rank(_PROTECTED):
                    loading.append((now, hash(key)))
            elif not number & _READ and (size := self._keys.size_in(_WAITING, key)):
                self._keys.remove(key)  # the write has overtaken a follower's report
                self._add_missed(key, size, used)
        while loading and loading[0][0] < now - self._LOAD_TIME:
            if misses.get(loading.popleft()[1]):
                self._enlarge_probation(self._STEP_KEYS_IF_LOST)
        while len(misses) > self._MISSES + self._MISSES_PER_KEY * len(self):
            misses.popitem(last=False)

    def overwrite(self, keys: Sequence[bytes]) -> None:
        """Records that keys were overwritten, without ending their probation.

        The reason is that loaders write a marker before the value.
        """
        self._count(len(keys))
        self._keys.set_but_lowest_bit(keys, self._now)

    def step(self) -> bytes | None:
        keys = self._keys
        if self._has_grown:
            self._capacity, self._has_grown = sum(keys.sizes), False
        queue, oldest = self._next_queue(), keys.first_rank(_PROTECTED)
        # Even if no protected key has to go, the first one must be the oldest: `add` compares with it.
        head = keys.pop(_PROTECTED, only_changed=queue != _PROTECTED)
        if head is not None:
            queue = _PROTECTED
        elif queue != _PROTECTED and keys.first_rank(_PROTECTED) == oldest:
            head = keys.pop(queue)
        if head is None:
            return None
        key, size, rank, number = head
        if number > rank:
            if number & _READ:
                queue = _PROTECTED
            elif rank < _START:
                queue = _PROBATION
            keys.push(queue, key, size, number, number)
            return None
        if queue == _WAITING:
            loss = self._WAITING_LOSS * size / self._capacity
            self._waiting_share = max(self._waiting_share - loss, self._WAITING_MIN)
        else:
            self._ghosts.add(key, number, int(self._GHOSTS * keys.count))
        self._margins[queue].add(key, number, int(self._MARGINS[queue] * keys.count))
        return key

    def _next_queue(self) -> int:
        """Returns the queue to evict from: the probation if it is full, or else the oldest key's queue."""
        sizes, first_rank = self._keys.sizes, self._keys.first_rank
        if sizes[_PROBATION] and self._has_capacity(0):
            return _PROBATION
        # Protected keys from before _START are not known to have been read.
        spares_protected = (
            sizes[_WAITING] > self._waiting_share * self._capacity and first_rank(_PROTECTED) >= _START
        )
        queues = (_PROBATION, _WAITING) if spares_protected else (_PROBATION, _PROTECTED, _WAITING)
        return min((queue for queue in queues if sizes[queue]), key=first_rank, default=_PROTECTED)

    def _add_missed(self, key: bytes, size: int, used: int) -> None:
        """Adds a key that was stored after a miss.

        `used` is the time of its last use before it was evicted, or 0 if that is unknown.
        """
        keys, now = self._keys, self._now
        if not self._capacity:  # All keys still fit, but keys that are never read will be evicted first.
            keys.push(_PROTECTED, key, size, _time_of(0), _time_of(0))
            return
        keys.push(self._queue_on_return(key, size, used) if used else _PROBATION, key, size, now, now)

    def _queue_on_return(self, key: bytes, size: int, used: int) -> int:
        """Chooses the queue for an evicted key that is stored again, and resizes the probation queue.

        `used` is the time of the key's last use.
        """
        is_frequent = used > self._keys.first_rank(_PROTECTED)
        one_key = 1 / (len(self) + 1)
        if self._margins[_PROBATION].pop(key, self._now) and is_frequent:
            self._enlarge_probation(self._STEP_KEYS)
        elif self._margins[_PROTECTED].pop(key, self._now):
            least = max(self._SHARE_MIN, min(self._KEYS_MIN * one_key, self._SHARE_FOR_KEYS_MAX))
            self._share = max(self._share - self._STEP_KEYS * one_key, least)
        return _PROTECTED if is_frequent or self._has_capacity(size) else _PROBATION

    def _enlarge_probation(self, keys: int) -> None:
        self._share = min(self._share + keys / (len(self) + 1), self._SHARE_MAX)

    def _has_capacity(self, size: int) -> bool:
        """Returns whether `size` more bytes fit in the protected and waiting queues."""
        sizes = self._keys.sizes
        return sizes[_PROTECTED] + sizes[_WAITING] + size <= (1 - self._share) * self._capacity


def _time_of(age: float) -> int:
    """Returns an access time before the policy's start for an existing key of this age."""
    return max(2, _START - 2 - 2 * int(age * _TICKS))


POLICIES: Final[dict[str, type[Lru]]] = {
    "adaptive": Adaptive,
    "lru": Lru,
    "lfu": Lfu,
    "slru": Slru,
    "lru-k": LruK,
    "fifo": Fifo,
    "random": Random,
}
