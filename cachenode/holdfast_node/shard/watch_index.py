"""Finds the watchers of a key without testing every watcher.

There are three structures, by the kind of the watched range:
- A single key: a dict by key.
- A prefix, also the empty one: a dict by prefix. It is asked once for each length of prefix in use.
- Any other range: blocks of neighbouring ranges. Each block knows its furthest end, so most blocks are
  skipped with one comparison.

Invariant: `match` returns each watcher of a key exactly once. The index knows nothing about events or
delivery.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable

from holdfast.keys import KeyRange
from sortedcontainers import SortedDict, SortedList

BLOCK_RANGES_MAX = 128


class _Block:
    """A block of watched key ranges that are neighbours when sorted by start key."""

    __slots__ = ("endless", "furthest", "ranges", "start")

    def __init__(self, ranges: Iterable[KeyRange]) -> None:
        self.ranges = SortedList(ranges)
        self.refresh()

    def refresh(self) -> None:
        """Recomputes the lowest start and highest end of the block's key ranges. It must not be empty."""
        self.start: bytes = self.ranges[0].start
        self.endless = any(not keys.end for keys in self.ranges)
        self.furthest = max(keys.end for keys in self.ranges)


class WatchIndex[W]:
    """An index of watchers by the range that they watch."""

    def __init__(self) -> None:
        self._exact: dict[bytes, dict[W, None]] = {}
        self._prefixes: dict[bytes, dict[W, None]] = {}
        # The number of prefixes by length. A thousand watches may end in one turn, so removing one must not
        # search through the others.
        self._lengths = SortedDict()
        self._ranges: dict[KeyRange, dict[W, None]] = {}
        self._blocks: list[_Block] = []
        self.size = 0

    def __len__(self) -> int:
        return self.size

    def add(self, keys: KeyRange, watcher: W) -> None:
        """Indexes a watcher under the key range that it watches. Add each watcher only once."""
        self.size += 1
        if _is_exact(keys):
            self._exact.setdefault(keys.start, {})[watcher] = None
        elif _is_prefix(keys):
            if keys.start not in self._prefixes:
                self._count_length(len(keys.start), 1)
            self._prefixes.setdefault(keys.start, {})[watcher] = None
        else:
            if keys not in self._ranges:
                self._add_range(keys)
            self._ranges.setdefault(keys, {})[watcher] = None

    def remove(self, keys: KeyRange, watcher: W) -> None:
        """Removes a watcher that was added with the same range."""
        self.size -= 1
        if _is_exact(keys):
            _drop(self._exact, keys.start, watcher)
        elif _is_prefix(keys):
            if _drop(self._prefixes, keys.start, watcher):
                self._count_length(len(keys.start), -1)
        elif _drop(self._ranges, keys, watcher):
            self._remove_range(keys)

    def match(self, key: bytes) -> list[W]:
        """Returns all watchers of the key."""
        matches: list[W] = []
        exact = self._exact.get(key)
        if exact is not None:
            matches += exact
        for length in self._lengths:
            if length > len(key):
                break
            watchers = self._prefixes.get(key[:length])
            if watchers is not None:
                matches += watchers
        for block in self._blocks:
            if block.start > key:
                break
            if block.endless or key < block.furthest:
                for keys in block.ranges:
                    if key in keys:
                        matches += self._ranges[keys]
        return matches

    def _count_length(self, length: int, by: int) -> None:
        if count := self._lengths.get(length, 0) + by:
            self._lengths[length] = count
        else:
            del self._lengths[length]

    def _add_range(self, keys: KeyRange) -> None:
        if not self._blocks:
            self._blocks.append(_Block([keys]))
            return
        at = max(0, bisect_right(self._blocks, keys.start, key=lambda block: block.start) - 1)
        block = self._blocks[at]
        block.ranges.add(keys)
        if len(block.ranges) > BLOCK_RANGES_MAX:
            half = len(block.ranges) // 2
            self._blocks.insert(at + 1, _Block(block.ranges[half:]))
            del block.ranges[half:]
        block.refresh()

    def _remove_range(self, keys: KeyRange) -> None:
        at = bisect_right(self._blocks, keys.start, key=lambda block: block.start) - 1
        # Ranges with the same start may be spread over several blocks.
        while keys not in self._blocks[at].ranges:
            at -= 1
        block = self._blocks[at]
        block.ranges.remove(keys)
        if block.ranges:
            block.refresh()
        else:
            del self._blocks[at]


def _is_exact(keys: KeyRange) -> bool:
    return keys.end == keys.start + b"\0"


def _is_prefix(keys: KeyRange) -> bool:
    return keys == KeyRange.of_prefix(keys.start)


def _drop[K, W](table: dict[K, dict[W, None]], key: K, watcher: W) -> bool:
    """Removes a watcher from a table. Returns True if it was the last watcher of its key."""
    watchers = table[key]
    del watchers[watcher]
    if watchers:
        return False
    del table[key]
    return True
