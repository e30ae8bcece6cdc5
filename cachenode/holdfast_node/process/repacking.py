"""Repacks the local shards, so that their memory depends on their keys and not on how these were written.

The order of writes leaves pages more or less empty, and values drift away from their dictionary. So a shard
that has changed is examined again (repack_trial.py), and repacked if that saves enough. The fuller the node,
the smaller the changes and savings that count.

Invariants:
- A shard that has grown is examined at once. Other changes wait for a quiet moment or for their turn, so that
  overwrites cost only a small share of the CPU.
- A dictionary is used only in the namespace on whose values it was trained.
- A shard that was repacked gets a snapshot. Otherwise a restart would load its old pages.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final
from weakref import WeakKeyDictionary, WeakSet

from holdfast._shared import system

from holdfast_node.cache.keyspace.dictionary import Dictionary
from holdfast_node.limits import KEPT_SHARE, MIB
from holdfast_node.node.node import NodeCore
from holdfast_node.process.repack_trial import Trial
from holdfast_node.quotas.memory import BUFFER_SHARE, HIGH_SHARE, PINNED_SHARE
from holdfast_node.run_in_slices import Slices
from holdfast_node.shard.shard import Shard

CHECK_S: Final = 1.0
SHARD_BYTES_MIN, SHARD_BYTES_MIN_WHEN_SHORT = MIB, MIB // 16
"""Smaller shards are left as they are. The second size applies once half of the node's memory is taken."""
GROWTH_MIN, GROWTH_MAX = 1 / 64, 1 / 4
"""The growth of a shard's memory that has it examined at once, on a full and on an empty node."""
SAVING_MIN, SAVING_MAX = 0.02, 0.06
"""The share of a shard's memory that a repack must save, on a full and on an empty node."""
WRITTEN_SHARE_MIN: Final = 1 / 32
"""The writes per key after which a shard is examined again, even if it has not grown."""
REST_FACTOR: Final = 50
"""The rest after such an examination on a busy node, as a multiple of its duration."""
REST_S_MAX: Final = 600.0


@dataclass(slots=True)
class _Examined:
    """A shard's state at its last examination.

    Attributes:
        progress: The value of `_progress` at that time.
        least_bytes: The least memory that the shard has taken since then.
        packed_at: When the shard was last repacked, on the monotonic clock.
        unpacked_until: Where its unpacking has stopped for lack of memory.
    """

    progress: tuple[int, int] = (0, 0)
    least_bytes: int = 0
    packed_at: float = float("-inf")
    unpacked_until: bytes = b""


class Repacking:
    """The background task that trains dictionaries and repacks the local shards."""

    def __init__(self, core: NodeCore) -> None:
        self._core = core
        self._examined: WeakKeyDictionary[Shard, _Examined] = WeakKeyDictionary()
        self._without_snapshot: WeakSet[Shard] = WeakSet()
        self._progress: list[tuple[int, int]] = []  # of all shards, at the last check
        self._rests_until = 0.0

    async def run(self) -> None:
        """Periodically repacks the shards that need it, until cancelled."""
        while True:
            await asyncio.sleep(CHECK_S)
            await self._check()

    async def _check(self) -> None:
        shards = [shard for shard in self._core.local_replicas.shards.values() if self._may_pack(shard)]
        progress = list(map(_progress, shards))
        is_quiet, self._progress = progress == self._progress, progress
        for shard in shards:
            if self._must_unpack(shard):
                last = self._examined.setdefault(shard, _Examined())
                last.unpacked_until = await self._pack(shard, None, last.unpacked_until) or b""
            elif self._has_grown(shard):
                await self._examine(shard)
        if is_quiet or system.monotonic() >= self._rests_until:
            await self._examine_written(shards, is_quiet=is_quiet)
        self._request_snapshots()

    # ---- when to examine -------------------------------------------------------------------------------

    def _serves(self, shard: Shard) -> bool:
        return (
            self._core.local_replicas.replicas.get(shard.entry.group) is shard and shard.state.sealed is None
        )

    def _may_pack(self, shard: Shard) -> bool:
        is_known = shard.entry.namespace in self._core.namespaces
        return is_known and self._serves(shard)

    def _is_uncompressed(self, shard: Shard) -> bool:
        space = self._core.namespaces.get(shard.entry.namespace)
        return space is None or space.uncompressed

    def _must_unpack(self, shard: Shard) -> bool:
        is_wanted = shard.state.pages.compressed_count > 0 and self._is_uncompressed(shard)
        return is_wanted and self._has_spare_memory()

    def _has_spare_memory(self) -> bool:
        memory = self._core.agent.memory
        return not memory.is_full and memory.used_bytes <= HIGH_SHARE * memory.limit_bytes

    def _by_room(self, shard: Shard, when_full: float, when_empty: float) -> float:
        """Returns a threshold that falls as the second half of the node's memory fills up.

        A cache is always full and makes room by itself, so its thresholds stay high.
        """
        memory = self._core.agent.memory
        if 2 * shard.state.sizes.kept_share < 1 or not memory.limit_bytes:
            return when_empty
        free_share = 1 - memory.kept_bytes / (KEPT_SHARE * memory.keys_bytes_max)
        return min(when_empty, max(when_full, 2 * free_share * when_empty))

    def _is_large(self, shard: Shard) -> bool:
        memory = self._core.agent.memory
        is_short = 2 * memory.keys_bytes > memory.keys_bytes_max > 0
        return shard.state.byte_count >= (SHARD_BYTES_MIN_WHEN_SHORT if is_short else SHARD_BYTES_MIN)

    def _has_grown(self, shard: Shard) -> bool:
        last, size_bytes = self._examined.setdefault(shard, _Examined()), _memory_bytes(shard)
        last.least_bytes = min(last.least_bytes, size_bytes)
        growth = self._by_room(shard, GROWTH_MIN, GROWTH_MAX)
        return size_bytes > (1 + growth) * last.least_bytes and self._is_large(shard)

    def _written_share(self, shard: Shard) -> float:
        state, (revision, key_count) = shard.state, self._examined.get(shard, _Examined()).progress
        return max(abs(state.revision - revision), abs(state.key_count - key_count)) / max(1, state.key_count)

    async def _examine_written(self, shards: list[Shard], *, is_quiet: bool) -> None:
        """Examines the shard that has had the most writes per key, or on a quiet node all that are due."""
        due = [s for s in shards if self._is_large(s) and self._written_share(s) >= WRITTEN_SHARE_MIN]
        due.sort(key=self._written_share, reverse=True)
        for shard in due if is_quiet else due[:1]:
            began = system.monotonic()
            await self._examine(shard)
            ended = system.monotonic()
            self._rests_until = ended + min(REST_S_MAX, REST_FACTOR * (ended - began))

    # ---- examining and repacking -----------------------------------------------------------------------

    async def _examine(self, shard: Shard) -> None:
        """Repacks the shard if that saves enough.

        Dictionaries that are in use are preferred, because each takes memory and CPU cache.
        """
        pages, last = shard.state.pages, self._examined.setdefault(shard, _Examined())
        if not self._serves(shard) or (pages.compressed_count and self._is_uncompressed(shard)):
            return  # it waits for room to be unpacked
        last.progress = _progress(shard)
        last.least_bytes = _memory_bytes(shard)
        counted_bytes = pages.byte_count
        trial, candidates = Trial(pages), [pages.first_dictionary()]
        if not self._is_uncompressed(shard):
            candidates += filter(None, (self._latest_in(shard.entry.namespace), await trial.train()))
        kept_share = 1 - self._by_room(shard, SAVING_MIN, SAVING_MAX)
        best, best_share = None, 1.0
        for candidate in dict.fromkeys(candidates):
            if (share := await trial.share_after_repack(candidate)) <= kept_share * best_share:
                best, best_share = candidate, share
        if best_share < 1:
            await self._pack(shard, best)
            examined_share = counted_bytes / max(1, pages.byte_count)  # keys that came meanwhile are growth
            last.least_bytes = round(examined_share * _memory_bytes(shard))
            last.packed_at = system.monotonic()

    def _latest_in(self, namespace: str) -> Dictionary | None:
        """Returns the dictionary of the namespace's most recently repacked shard, or None.

        Only shards in the map count, because replicas of a deleted namespace with this name may still be
        here.
        """
        groups = {entry.group for entry in self._core.routing.map.shards if entry.namespace == namespace}
        shards = [shard for group, shard in self._core.local_replicas.shards.items() if group in groups]
        shards.sort(key=lambda shard: self._examined.get(shard, _Examined()).packed_at, reverse=True)
        return next(filter(None, (shard.state.pages.first_dictionary() for shard in shards)), None)

    async def _pack(self, shard: Shard, dictionary: Dictionary | None, first: bytes = b"") -> bytes | None:
        """Repacks the pages from `first` on. Returns where it had to stop, or None at the end."""
        unpacks = dictionary is None and shard.state.pages.compressed_count > 0
        slices = Slices(system.monotonic)
        start: bytes | None = first
        while start is not None and self._serves(shard) and (not unpacks or self._has_spare_memory()):
            if self._pins_too_much(shard):
                await asyncio.sleep(CHECK_S / 10)
            else:  # the lazy call lets the slice measure it
                (start,) = await slices.collect(
                    map(shard.state.pages.repack, [start], [dictionary], strict=False)
                )
        self._without_snapshot.add(shard)
        self._request_snapshots()
        return start

    def _pins_too_much(self, shard: Shard) -> bool:
        """Returns whether memory is short while a snapshot or backup holds on to the replaced pages."""
        memory = self._core.agent.memory
        is_short = memory.used_bytes > (HIGH_SHARE - BUFFER_SHARE) * memory.limit_bytes > 0
        return is_short and shard.state.pinned_bytes > PINNED_SHARE * memory.limit_bytes

    def _request_snapshots(self) -> None:
        """Requests a snapshot of each repacked shard. One that is under way may still have the old pages."""
        for shard in list(self._without_snapshot):
            if self._serves(shard):
                snapshots = self._core.driver.groups[shard.entry.group].snapshots
                if snapshots.is_taking:
                    continue
                snapshots.replace()
            self._without_snapshot.discard(shard)


def _memory_bytes(shard: Shard) -> int:
    return shard.state.pages.stored_bytes


def _progress(shard: Shard) -> tuple[int, int]:
    """Returns the revision and the number of keys, because a restore adds keys without revisions."""
    return shard.state.revision, shard.state.key_count
