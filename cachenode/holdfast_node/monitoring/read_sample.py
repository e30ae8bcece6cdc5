"""A bounded record of what happens to a sample of a namespace's keys, for `holdfast namespace advise`.

A key is in the sample if its fingerprint, a CRC-32, modulo MODULUS is below a threshold. So all nodes choose
the same keys, and see each use of them. The threshold lets about KEYS keys of a full cache pass.
The node only records. The command line runs the simulation (holdfast_cli/namespace/simulation.py).

Invariants:
- No key and no value is kept.
- A shard below a quarter of its capacity is not sampled: even half the capacity would hold its keys.
- A namespace keeps at most BYTES_MAX. Once it has used up MINUTE_WORK_MAX, sampling pauses until the next
  full minute, as the other nodes do. So the busiest namespace costs about 1 % of a core.

Revisions order the events of different nodes. Times are those of the group's clock, in ms.
Source: Waldspurger et al., "Efficient MRC construction with SHARDS" (2015).
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol
from zlib import crc32

from holdfast_node.cache.op import COMPARE_AND_SET, DELETE, GET, INCREMENT, PUT, TOUCH, Op, operation_count
from holdfast_node.cache.results import OpResult
from holdfast_node.limits import KEY_OVERHEAD_BYTES, MIB

KEYS: Final = 4000
SHARD_KEYS_MIN: Final = 250
"""The minimum number of keys to sample per shard, because simulating fewer proves little."""
MODULUS: Final = 65_521
"""The modulus of fingerprints.

It is prime because a CRC is linear, so the CRC's own bits are biased for keys that differ in a few digits.
"""
BYTES_MAX: Final = 5 * MIB
AGE_MS_MAX: Final = 24 * 3_600_000
MINUTE_WORK_MAX: Final = 5_500_000
"""The work budget per minute, where each key checked and each byte recorded counts as 1."""
CHUNK_WORK: Final = 80_000
_OVERHEAD_BYTES: Final = 300  # per chunk, and per shard in it
_MINUTE_MS: Final = 60_000
_TTL_S_MAX: Final = 65_000  # a longer TTL does not fit into an event, and is recorded as no TTL

EVENT: Final = struct.Struct("<IIHeII")
"""The binary layout of one event. See SampleChunk.events in placement.proto."""
WRITE, REMOVAL, MISS, HIT = range(4)
_Use = tuple[int, bytes, int, int]
"""One use of a key: its kind, the key, the value's size (-1 if unknown), and the TTL in ms."""


class Content(Protocol):
    """The interface through which sampling reads a shard's size, capacity and revision."""

    @property
    def key_count(self) -> int: ...
    @property
    def byte_count(self) -> int: ...
    @property
    def capacity_bytes(self) -> int: ...
    @property
    def revision(self) -> int: ...


def is_sampled(content: Content) -> bool:
    """Returns whether a shard is full enough to be sampled."""
    return 0 < content.capacity_bytes <= 4 * content.byte_count


class SampledShard(NamedTuple):
    """A shard's size and sampling threshold at the time it first appears in a chunk of the sample."""

    threshold: int
    keys: int
    bytes: int
    capacity_bytes: int
    revision: int


@dataclass(slots=True)
class Chunk:
    """Up to one minute of sampled key accesses. See SampleChunk in placement.proto."""

    began_ms: int
    ended_ms: int
    is_paused: bool = False
    hits: int = 0
    misses: int = 0
    shards: dict[int, SampledShard] = field(default_factory=dict)
    events: bytearray = field(default_factory=bytearray)

    @property
    def size_bytes(self) -> int:
        return len(self.events) + _OVERHEAD_BYTES * (1 + len(self.shards))


class ReadSample:
    """The recorded reads and writes of one namespace's sampled keys.

    Attributes:
        chunks: The chunks, oldest first. The last one is still growing.
        size_bytes: The size of all chunks except the last.
        is_cut: Whether older chunks have been dropped.
    """

    def __init__(self) -> None:
        self.chunks: deque[Chunk] = deque()
        self.size_bytes = 0
        self.is_cut = False
        self._minute_ends_ms = 0
        self._minute_work = self._chunk_work = 0
        self._shard_keys = KEYS

    def record_reads(
        self, group: int, content: Content, now_ms: int, ops: Sequence[Op], results: Sequence[object],
        keys: int,
    ) -> None:  # fmt: skip
        """Records reads that a shard has served, which looked up `keys` keys in total."""
        if threshold := self._threshold(self._chunk_at(now_ms), group, content):
            self._record(group, content, now_ms, keys, _reads(ops, results, threshold))

    def count(self, now_ms: int, hits: int, misses: int) -> None:
        """Adds read hits and misses to the current chunk, whether or not their shard is sampled."""
        chunk = self._chunk_at(now_ms)
        chunk.hits += hits
        chunk.misses += misses

    def record_writes(
        self, group: int, content: Content, now_ms: int, ops: Sequence[Op], results: Sequence[object]
    ) -> None:
        """Records writes that a shard has applied."""
        chunk = self._chunk_at(now_ms)
        if threshold := self._threshold(chunk, group, content):
            self._record(group, content, now_ms, operation_count(ops), _writes(ops, results, threshold))

    def drop_oldest(self) -> int:
        """Drops the oldest chunk and returns its size. There must be at least two chunks."""
        size_bytes = self.chunks.popleft().size_bytes
        self.size_bytes -= size_bytes
        self.is_cut = True
        return size_bytes

    def _chunk_at(self, now_ms: int) -> Chunk:
        if now_ms >= self._minute_ends_ms or self._chunk_work >= CHUNK_WORK:
            self._begin_chunk(now_ms)
        chunk = self.chunks[-1]
        if now_ms > chunk.ended_ms:  # noqa: PLR1730 - `max` takes longer
            chunk.ended_ms = now_ms
        return chunk

    def _begin_chunk(self, now_ms: int) -> None:
        if self.chunks:
            last = self.chunks[-1]
            self.size_bytes += last.size_bytes
            self._shard_keys = max(SHARD_KEYS_MIN, KEYS // max(1, len(last.shards)))
        self._minute_work, self._chunk_work = self._minute_work + self._chunk_work, 0
        if now_ms >= self._minute_ends_ms:
            self._minute_ends_ms, self._minute_work = (now_ms // _MINUTE_MS + 1) * _MINUTE_MS, 0
        self.chunks.append(Chunk(now_ms, now_ms, is_paused=self._minute_work >= MINUTE_WORK_MAX))
        while self.size_bytes > BYTES_MAX or self.chunks[0].ended_ms < now_ms - AGE_MS_MAX:
            self.drop_oldest()

    def _threshold(self, chunk: Chunk, group: int, content: Content) -> int:
        """Returns the shard's sampling threshold in this chunk, or 0 if the shard is not sampled."""
        if (known := chunk.shards.get(group)) is not None:
            return known.threshold
        if chunk.is_paused or not is_sampled(content):
            return 0
        size_bytes, capacity = content.byte_count, content.capacity_bytes
        keys_when_full = max(1, content.key_count * capacity // size_bytes)
        threshold = min(MODULUS, 1 + MODULUS * self._shard_keys // keys_when_full)
        chunk.shards[group] = SampledShard(
            threshold, content.key_count, size_bytes, capacity, content.revision
        )
        return threshold

    def _record(self, group: int, content: Content, now_ms: int, keys: int, uses: Iterable[_Use]) -> None:
        """Appends key accesses to the sample, and charges the check of `keys` keys to its work budget."""
        chunk = self.chunks[-1]
        before = len(chunk.events)
        at_ms = (now_ms - chunk.began_ms) & 0xFFFFFFFF
        revision = (content.revision - chunk.shards[group].revision) & 0xFFFFFFFF
        for kind, key, value_bytes, ttl_ms in uses:
            size = 0 if value_bytes < 0 else len(key) + value_bytes + KEY_OVERHEAD_BYTES
            ttl_s = ttl_ms / 1000 if ttl_ms < 1000 * _TTL_S_MAX else 0
            chunk.events += EVENT.pack(at_ms, revision, group & 0xFFFF, ttl_s, crc32(key), size << 2 | kind)
        self._chunk_work += keys + len(chunk.events) - before


def _sampled_keys(keys: Sequence[bytes], threshold: int) -> Iterator[tuple[int, bytes]]:
    """Yields the position and key of each sampled key.

    Few keys are sampled, so searching for their positions is cheaper than enumerating all keys.
    """
    at = -1
    for key in [key for key in keys if crc32(key) % MODULUS < threshold]:
        at = keys.index(key, at + 1)
        yield at, key


def _reads(ops: Sequence[Op], results: Sequence[object], threshold: int) -> Iterator[_Use]:
    for op, result in zip(ops, results, strict=True):
        # A columnar operation has an empty key, whose fingerprint of 0 always passes.
        if crc32(op.key) % MODULUS >= threshold or not isinstance(result, OpResult):
            continue
        if op.kind == GET:
            value = result.value
            yield (MISS, op.key, -1, 0) if value is None else (HIT, op.key, len(value), result.ttl_ms)
        elif op.many is not None and result.many is not None:
            revisions, values, ttls, _ = result.many
            for at, key in _sampled_keys(op.many.keys[: len(revisions)], threshold):
                yield (HIT, key, len(values[at]), ttls[at]) if revisions[at] else (MISS, key, -1, 0)


def _writes(ops: Sequence[Op], results: Sequence[object], threshold: int) -> Iterator[_Use]:
    """Yields the successful writes of sampled keys. Range deletes name no keys, so they are skipped."""
    for at, op in enumerate(ops):
        if (
            crc32(op.key) % MODULUS >= threshold
            or not isinstance(result := results[at], OpResult)
            or result.error
        ):
            continue
        if op.kind in (PUT, COMPARE_AND_SET, INCREMENT):
            yield WRITE, op.key, len(op.value), op.ttl_ms
        elif op.kind == TOUCH:
            yield WRITE, op.key, -1, op.ttl_ms
        elif op.kind == DELETE and op.key:
            yield REMOVAL, op.key, -1, 0
        elif op.txn is not None and result.txn is not None:
            steps = op.txn.then if result.txn.succeeded else op.txn.otherwise
            yield from _writes(steps, result.txn.results, threshold)
        elif op.many is not None and result.many is not None:
            for position, key in _sampled_keys(op.many.keys, threshold):
                if result.many.revisions[position]:
                    yield (
                        WRITE,
                        key,
                        len(op.many.values[position]),
                        op.many.ttls[position] if op.many.ttls else 0,
                    )
