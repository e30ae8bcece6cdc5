"""Stores the eviction order of keys, their access times or counts, and recently evicted keys.

A key costs its own bytes in a chunk of its queue, and a cell of about 12 bytes in a hash table.

A read only changes the number in the key's cell. The policy moves the key when it comes first in its queue.

Invariants:
- A key is known exactly if it has a cell. The cell names the chunk in which the key is queued; references in
  other chunks are left over, and are dropped when they come first or become too many.
- Two keys with the same 32-bit hash count as one. Apart from that, no result depends on `hash()`, which is
  used because clients cannot make it collide.
- No call takes time in proportion to the number of keys.
"""

from __future__ import annotations

import struct
from array import array
from bisect import bisect_left
from collections.abc import Iterable
from heapq import heapify, heappop, heappush
from itertools import count
from zlib import crc32

_QUEUES = 3
_SERIALS_IN_LABELS = 256 // _QUEUES
_CHUNK_KEYS_MAX, _CHUNK_BYTES_MAX = 256, 4096
_REMOVALS_PER_CLEANUP = 16
# Larger groups of cells take longer to search, smaller ones more memory.
_GROUP_CELLS_MAX = 64
_HASH = struct.Struct("<I")
_HASH_MASK = 2**32 - 1
# A cell holds the hash, the label of the key's chunk, the key's size as an index of _SIZES, and the number.
_LABEL_AT, _SIZE_AT, _NUMBER_AT = 4, 5, 6
_SIZES = tuple(round(2 ** (index / 8)) for index in range(256))
_packed = _HASH.pack

# A chunk holds a rank, a serial number, a label and length-prefixed keys. The label modulo _QUEUES is the
# queue.
_Chunk = tuple[int, int, int, bytearray]


def _sized(key: bytes) -> bytes:
    return len(key).to_bytes(2) + key


def _first(keys: bytearray) -> bytes:
    return bytes(keys[2 : 2 + (keys[0] << 8 | keys[1])])


class Queues:
    """Keys in three queues, 0 to 2. Each is ordered by rank, and within a rank by arrival.

    Attributes:
        count: The number of keys in all queues.
        sizes: The total size of the keys in each queue. Each size is rounded up by at most 9 %.
    """

    def __init__(self, number_format: str = "I") -> None:
        """Creates empty queues. `number_format` is the `struct` format of each key's number."""
        self.count = 0
        self.sizes = [0] * _QUEUES
        self._cell = struct.Struct(f"<4sBB{number_format}")
        self._number = struct.Struct(f"<{number_format}")
        self._width = self._cell.size
        # Extendible hashing (Fagin 1979): the low bits of a hash select a group; several may share one.
        self._groups = [bytearray()]
        self._mask = 0
        self._heaps: list[list[_Chunk]] = [[] for _ in range(_QUEUES)]
        self._last: list[dict[int, _Chunk]] = [{} for _ in range(_QUEUES)]  # by rank
        self._serials = count()
        self._left_over = 0
        self._untidy: list[_Chunk] = []

    def get(self, key: bytes) -> int | None:
        """Returns the number that the policy has stored for the key, or None if the key is not known."""
        group, at = self._find(key)
        return None if at < 0 else self._number.unpack_from(group, at + _NUMBER_AT)[0]

    def size_in(self, queue: int, key: bytes) -> int:
        """Returns the key's size, or 0 if it is not in this queue."""
        group, at = self._find(key)
        return _SIZES[group[at + _SIZE_AT]] if at >= 0 and group[at + _LABEL_AT] % _QUEUES == queue else 0

    def set(self, keys: Iterable[bytes], number: int) -> None:
        """Stores `number` as the access time or count of each key. Unknown keys are ignored."""
        groups, mask, width, packed = self._groups, self._mask, self._width, self._number.pack(number)
        for hashed in map(hash, keys):  # `_find` is repeated here, because this runs for every read
            group = groups[hashed & mask]
            at = group.find(_packed(hashed & _HASH_MASK))
            if not at % width:
                group[at + _NUMBER_AT : at + width] = packed

    def set_but_lowest_bit(self, keys: Iterable[bytes], even: int) -> None:
        """Stores `even` as the access time of each known key, keeping the stored lowest bit."""
        packed = self._number.pack(even), self._number.pack(even + 1)
        groups, mask, width = self._groups, self._mask, self._width
        for hashed in map(hash, keys):
            group = groups[hashed & mask]
            at = group.find(_packed(hashed & _HASH_MASK))
            if not at % width:
                group[at + _NUMBER_AT : at + width] = packed[group[at + _NUMBER_AT] & 1]

    def resize(self, key: bytes, size: int) -> None:
        """Changes the size of a key, if it is known."""
        group, at = self._find(key)
        if at >= 0:
            index = bisect_left(_SIZES, size)
            self.sizes[group[at + _LABEL_AT] % _QUEUES] += _SIZES[index] - _SIZES[group[at + _SIZE_AT]]
            group[at + _SIZE_AT] = index

    def push(self, queue: int, key: bytes, size: int, rank: int, number: int) -> None:
        """Adds a key to a queue, behind the others of its rank. A known key is ignored."""
        hashed = hash(key) & _HASH_MASK
        group, name = self._groups[hashed & self._mask], _packed(hashed)
        if not group.find(name) % self._width:
            return
        chunk = self._last[queue].get(rank)
        if chunk is None or len(chunk[3]) >= _CHUNK_BYTES_MAX:
            serial = next(self._serials)
            chunk = self._last[queue][rank] = (
                rank,
                serial,
                serial % _SERIALS_IN_LABELS * _QUEUES + queue,
                bytearray(),
            )
            heappush(self._heaps[queue], chunk)
        chunk[3].extend(_sized(key))
        index = bisect_left(_SIZES, size)
        self.count += 1
        self.sizes[queue] += _SIZES[index]
        group += self._cell.pack(name, chunk[2], index, number)
        if len(group) > _GROUP_CELLS_MAX * self._width:
            self._split(hashed & self._mask)

    def pop(self, queue: int, *, only_changed: bool = False) -> tuple[bytes, int, int, int] | None:
        """Removes the first key of a queue, and returns it with its size, rank and number.

        With `only_changed`, the key is removed only if its number is above its rank. Returns None if no key
        was removed, in which case another call may still find one.
        """
        heap = self._heaps[queue]
        if not heap:
            return None
        rank, _, label, keys = chunk = heap[0]
        while keys:
            group, at = self._find(key := _first(keys))
            if at >= 0 and group[at + _LABEL_AT] == label:
                _, _, index, number = self._cell.unpack_from(group, at)
                if only_changed and number <= rank:
                    return None
                del group[at : at + self._width]
                self.count -= 1
                self.sizes[queue] -= _SIZES[index]
                del keys[: 2 + len(key)]
                return key, _SIZES[index], rank, number
            del keys[: 2 + len(key)]
            self._left_over -= 1
        heappop(heap)
        if self._last[queue].get(rank) is chunk:
            del self._last[queue][rank]
        return None

    def first_rank(self, queue: int) -> int:
        """Returns a lower bound on the ranks of the keys in a queue."""
        heap = self._heaps[queue]
        return heap[0][0] if heap else 0

    def remove(self, key: bytes) -> None:
        """Forgets a key, if it is known."""
        group, at = self._find(key)
        if at < 0:
            return
        self.count -= 1
        self.sizes[group[at + _LABEL_AT] % _QUEUES] -= _SIZES[group[at + _SIZE_AT]]
        del group[at : at + self._width]
        self._left_over += 1
        if (
            self._left_over > _CHUNK_KEYS_MAX + self.count // 8
            and not self._left_over % _REMOVALS_PER_CLEANUP
        ):
            visited = 0
            while visited < _CHUNK_KEYS_MAX and self._left_over:
                visited += 1 + self._tidy()

    def _find(self, key: bytes) -> tuple[bytearray, int]:
        """Returns the key's hash bucket and its offset there, which is -1 if the key is unknown."""
        hashed = hash(key)
        group = self._groups[hashed & self._mask]
        at = group.find(_packed(hashed & _HASH_MASK))
        return group, -1 if at % self._width else at

    def _split(self, index: int) -> None:
        """Splits a bucket of the hash table in two, by the next bit of its keys' hashes."""
        groups, width = self._groups, self._width
        group, bit = groups[index], len(groups)
        while bit > 1 and groups[index ^ (bit // 2)] is group:
            bit //= 2
        if bit == len(groups):
            groups *= 2
            self._mask = len(groups) - 1
        halves = bytearray(), bytearray()
        for at in range(0, len(group), width):
            halves[bool(_HASH.unpack_from(group, at)[0] & bit)].extend(group[at : at + width])
        for each in range(index % bit, len(groups), bit):
            groups[each] = halves[bool(each & bit)]

    def _tidy(self) -> int:
        """Drops the stale copies of removed or moved keys from one chunk, to free their memory.

        Returns how many keys it has looked up.
        """
        if not self._untidy:
            for heap, last in zip(self._heaps, self._last, strict=True):
                heap[:] = [chunk for chunk in heap if chunk[3]]
                heapify(heap)
                for rank in [rank for rank, chunk in last.items() if not chunk[3]]:
                    del last[rank]
                self._untidy += heap
        _, _, label, packed = self._untidy.pop()
        keys = []
        while packed:
            keys.append(_first(packed))
            del packed[: 2 + len(keys[-1])]
        cells = {key: self._find(key) for key in keys}
        kept = [key for key, (group, at) in cells.items() if at >= 0 and group[at + _LABEL_AT] == label]
        self._left_over -= len(keys) - len(kept)
        packed.extend(b"".join(map(_sized, kept)))
        return len(cells)


class Ghosts:
    """Remembers a time for each recently evicted key, in 4 bytes. A later key may displace an earlier one."""

    _TIME_BITS = 18
    _TIME_MASK = 2**_TIME_BITS - 1

    def __init__(self) -> None:
        self._cells = array("I", [0])

    def add(self, key: bytes, time: int, capacity: int) -> None:
        """Remembers an evicted key with a time. It forgets all other keys if `capacity` has changed much."""
        if not 0.75 * capacity <= len(self._cells) <= 1.25 * capacity + 1:
            self._cells = array("I", [0]) * (capacity | 1)
        hashed = crc32(key)
        self._cells[hashed % len(self._cells)] = hashed & ~self._TIME_MASK | time & self._TIME_MASK

    def pop(self, key: bytes, now: int) -> int:
        """Forgets an evicted key, and returns the time recorded for it, or 0 if it is unknown."""
        hashed = crc32(key)
        at = hashed % len(self._cells)
        cell = self._cells[at]
        if not cell or (cell ^ hashed) > self._TIME_MASK:
            return 0
        self._cells[at] = 0
        age: int = (now - cell) & self._TIME_MASK
        return max(0, now - age)
