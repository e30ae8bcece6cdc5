"""Stores a sequence of a shard's change events, compressing all but the oldest and newest."""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from operator import attrgetter
from typing import Final, cast

import zstandard
from msgspec import Struct, msgpack

Change = tuple[int, bytes, int, bytes | None, bytes | None, int, *tuple[tuple[str, int], ...]]
"""An event as it is stored: the fields of history.Event, then its size against history_bytes.

If the author is kept, a last field holds the author and the entry's stamp.
"""

BLOCK_EVENTS = 128
BLOCK_BYTES_MAX: Final = 256 << 10
"""The size above which a block stays uncompressed. Objects add little to such large values."""

_compress: Final = zstandard.ZstdCompressor(level=-1).compress
_decompress: Final = zstandard.ZstdDecompressor().decompress
_decode: Final = msgpack.Decoder(list[tuple[int | bytes | tuple[str, int] | None, ...]]).decode


class Block(Struct, frozen=True, gc=False):
    """Consecutive events, with their count, their accounted size and the last event's revision."""

    content: bytes | tuple[Change, ...]
    count: int
    counted_bytes: int
    revision: int

    @staticmethod
    def of(events: Sequence[Change]) -> Block:
        if (counted_bytes := sum([event[5] for event in events])) > BLOCK_BYTES_MAX:
            return Block(tuple(events), len(events), counted_bytes, events[-1][2])
        # Copy the result, because the compressor allocates more memory than the result's length.
        data = bytes(memoryview(_compress(msgpack.encode(events))))
        return Block(data, len(events), counted_bytes, events[-1][2])

    def events(self) -> Sequence[Change]:
        content = self.content
        return cast("list[Change]", _decode(_decompress(content))) if isinstance(content, bytes) else content


class EventLog:
    """An ordered sequence of events. Callers append to `newest`, and call `pack` from time to time."""

    __slots__ = ("_blocks", "_oldest", "_packed_count", "newest")

    def __init__(self) -> None:
        self._oldest: deque[Change] = deque()
        self._blocks: deque[Block] = deque()
        self._packed_count = 0
        self.newest: list[Change] = []

    def __len__(self) -> int:
        return len(self._oldest) + self._packed_count + len(self.newest)

    def __iter__(self) -> Iterator[Change]:
        yield from self._oldest
        for block in self._blocks:
            yield from block.events()
        yield from self.newest

    def __reversed__(self) -> Iterator[Change]:
        yield from reversed(self.newest)
        for block in reversed(self._blocks):
            yield from reversed(block.events())
        yield from reversed(self._oldest)

    def after(self, revision: int) -> Iterator[Change]:
        """Yields the events after `revision`, decompressing each block only when it is reached."""
        first = bisect_right(self._blocks, revision, key=attrgetter("revision"))
        packed = chain.from_iterable(map(Block.events, islice(self._blocks, first, None)))
        return (event for event in chain(self._oldest, packed, self.newest) if event[2] > revision)

    def pack(self) -> None:
        """Compresses the newest events into as many full blocks as possible."""
        while len(self.newest) >= BLOCK_EVENTS:
            self._append(Block.of(self.newest[:BLOCK_EVENTS]))
            del self.newest[:BLOCK_EVENTS]

    def _append(self, block: Block) -> None:
        self._blocks.append(block)
        self._packed_count += block.count

    def add_block(self, block: Block) -> None:
        """Adds events that are newer than all others."""
        if self.newest:
            self._append(Block.of(self.newest))
            self.newest.clear()
        self._append(block)

    def pop_compressed(self) -> Block | None:
        """Removes and returns the first events, if they are a compressed block."""
        if self._oldest or not self._blocks or not isinstance(self._blocks[0].content, bytes):
            return None
        self._packed_count -= self._blocks[0].count
        return self._blocks.popleft()

    def oldest(self) -> deque[Change]:
        """Returns some of the oldest events, which the caller may pop from the left.

        The result is empty only if the log is empty.
        """
        if not self._oldest and self._blocks:
            block = self._blocks.popleft()
            self._packed_count -= block.count
            self._oldest.extend(block.events())
        elif not self._oldest:
            self._oldest.extend(self.newest)
            self.newest.clear()
        return self._oldest

    def copy(self) -> EventLog:
        """Returns a copy of the log that shares its blocks."""
        other = EventLog()
        other._oldest, other._blocks, other.newest = (
            self._oldest.copy(),
            self._blocks.copy(),
            self.newest.copy(),
        )
        other._packed_count = self._packed_count
        return other

    def extend(self, later: EventLog) -> None:
        if between := [*self.newest, *later._oldest]:
            self._append(Block.of(between))
        self._blocks += later._blocks
        self._packed_count += later._packed_count
        self.newest = later.newest.copy()

    def free(self, count: int) -> int:
        """Drops about `count` events of a log that is no longer used. Returns what is left of `count`."""
        self._oldest.clear()
        self.newest.clear()
        while self._blocks and count > 0:
            dropped = self._blocks.pop().count
            self._packed_count -= dropped
            count -= dropped
        return count
