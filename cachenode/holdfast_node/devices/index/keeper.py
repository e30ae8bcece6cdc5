"""Builds an index for each local replica that has devices, and drops indexes when memory is short.

Invariants:
- Every replica builds its own, so a new leader has one already.
- A replica without documents has no index, and its writes do no work for one.
- Indexes take only the memory that keys which are never evicted leave free. They never make a node full.
- On each node, a namespace's keys and indexes together stay within its quota of bytes. An index can be far
  larger than its documents, so that is checked with each change.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Iterator
from functools import partial
from typing import Final

from holdfast._shared.device_prefixes import DEFLATED, PLAIN
from holdfast._shared.indexed_paths import paths_in
from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.text import count_text
from holdfast.v1.placement_pb2 import IndexFigures

from holdfast_node.cache.keyspace.record import HEADER_BYTES
from holdfast_node.devices.index.searcher import RolloutExaminer, Searcher
from holdfast_node.devices.index.shard_index import ShardIndex
from holdfast_node.limits import KEPT_SHARE
from holdfast_node.node.indexes import Indexes
from holdfast_node.node.node import NodeCore
from holdfast_node.quotas.memory import HIGH_SHARE
from holdfast_node.run_in_slices import Slices
from holdfast_node.shard.shard import Shard

CHECK_S: Final = 0.5
BUILD_SLICE_S: Final = 0.004
SAMPLE_PAGES: Final = 8
"""A shard is sampled for documents by the first value of a few pages."""
KEY_BYTES_GUESS: Final = 40
"""The memory that an index is assumed to need for each key, until one has been dropped."""
REBUILD_SHARE: Final = 0.95
"""A dropped index comes back only if it fits with this margin, so that it is not dropped again at once."""

log = logging.getLogger(__name__)


class IndexKeeper(Indexes):
    """The searchers of this node's replicas."""

    def __init__(self, core: NodeCore, rollout_examiner: RolloutExaminer) -> None:
        self._core = core
        self._rollout_examiner = rollout_examiner
        self._searchers: dict[Shard, Searcher] = {}
        self._sampled: dict[Shard, tuple[int, int]] = {}  # its revision and key count at the last sample
        self._key_bytes: dict[str, float] = {}  # by namespace, what its last dropped index took for each key
        self._quota_left: dict[str, float] = {}  # by namespace with a quota, the bytes that indexes may add

    def attach(self, shard: Shard) -> Shard:
        """Lets a new shard serve searches, and returns it."""
        searcher = self._searchers[shard] = Searcher(shard, self._rollout_examiner)
        shard.search = searcher.search
        return shard

    # ---- figures ----

    def size_bytes(self) -> int:
        return sum([each.index.size_bytes for each in self._searchers.values() if each.index])

    def figures(self, namespace: str, /) -> IndexFigures | None:
        figures = IndexFigures()
        for searcher in self._searchers.values():
            if searcher.shard.entry.namespace == namespace and self._needs_index(searcher):
                index = searcher.index
                is_ready = index is not None and index.unbuilt is None
                if index:
                    figures.memory_bytes += index.size_bytes
                if is_ready:
                    figures.ready += 1
                if searcher.lacks_memory:
                    figures.dropped += 1
                elif not is_ready:
                    figures.building += 1
        if not figures.ListFields():
            return None
        return figures

    def problems(self) -> list[str]:
        lacking = [each for each in self._searchers.values() if each.lacks_memory]
        if not lacking:
            return []
        shards = f"{count_text(len(lacking), 'shard')} of {_names_text(lacking)}"
        text = f"node {self._core.node} has no memory for the index of {shards}, so searches there must scan"
        limited = [each for each in lacking if each.exceeds_quota]
        if limited:
            text += f". The index would exceed the quota (--max-bytes) of {_names_text(limited)}"
        return [text]

    # ---- building and dropping ----

    async def run(self) -> None:
        slices = Slices(self._core.driver.clock.monotonic, slice_s=BUILD_SLICE_S)
        while True:
            await asyncio.sleep(CHECK_S)
            await slices.collect(self._steps())

    def _steps(self) -> Iterator[None]:
        """Reviews all replicas, and builds for a while. Leaders come first, because searches go to them."""
        clock = self._core.driver.clock
        while True:
            self._measure_quotas()
            free_bytes = self._free_bytes(REBUILD_SHARE)
            spare = {name: REBUILD_SHARE * left_bytes for name, left_bytes in self._quota_left.items()}
            for searcher in list(self._searchers.values()):
                name = searcher.shard.entry.namespace
                needed_bytes = self._review(searcher, free_bytes, spare.setdefault(name, math.inf))
                free_bytes -= needed_bytes
                spare[name] -= needed_bytes
                yield
            self._fit_memory()
            unbuilt = list(filter(self._unbuilt, self._searchers.values()))
            review_at = clock.monotonic() + CHECK_S
            for searcher in sorted(unbuilt, key=lambda each: not each.shard.is_leader):
                while clock.monotonic() < review_at and (index := self._unbuilt(searcher)):
                    index.build_step()
                    yield
            if not any(map(self._unbuilt, unbuilt)):
                return

    def _unbuilt(self, searcher: Searcher) -> ShardIndex | None:
        index = searcher.index
        if index and index.unbuilt is not None and self._is_here(searcher.shard):
            return index
        return None

    def _is_here(self, shard: Shard) -> bool:
        """A replica can be removed between any two steps, and its keys are then freed."""
        return self._core.local_replicas.replicas.get(shard.entry.group) is shard

    def _needs_index(self, searcher: Searcher) -> bool:
        state = searcher.shard.state
        if not searcher.has_devices or state.policy.eviction.evicts or not self._is_here(searcher.shard):
            return False
        return state.sealed is None or not state.sealed.decides

    def _review(self, searcher: Searcher, free_bytes: float, quota_bytes: float) -> float:
        """Begins or ends a replica's index, given what its node and its quota have left.

        Returns the memory that a new one will need.
        """
        shard = searcher.shard
        space = self._core.namespaces.get(shard.entry.namespace)
        if not self._is_here(shard):
            del self._searchers[shard]
            self._sampled.pop(shard, None)
        elif space and not (searcher.has_devices or space.eviction.evicts or space.name == JOBS_NAMESPACE):
            searcher.has_devices = self._sample_has_document(shard)
        if space is None or not self._needs_index(searcher):
            searcher.replace_index(None)
            searcher.lacks_memory = False
            return 0
        paths = paths_in(space.indexed_paths)
        needed_bytes = 0.0
        if searcher.index is None:
            needed_bytes = shard.state.key_count * self._key_bytes.get(space.name, KEY_BYTES_GUESS)
            searcher.exceeds_quota = needed_bytes > quota_bytes
            searcher.lacks_memory = searcher.exceeds_quota or needed_bytes > free_bytes
        if searcher.lacks_memory:
            assert searcher.index is None, "an index without memory was dropped or never begun"
            return 0
        if searcher.index is None or searcher.index.paths != paths:
            if searcher.index:
                self._count(searcher, -searcher.index.size_bytes)
            searcher.replace_index(partial(ShardIndex, shard.state, shard.entry.units, paths))
        index = searcher.index
        if index:
            index.resized = partial(self._resized, searcher) if space.limits.bytes else None
        return needed_bytes

    def _sample_has_document(self, shard: Shard) -> bool:
        assert self._is_here(shard), "the keys of a removed replica are freed"
        state = shard.state
        progress = state.revision, state.key_count
        if self._sampled.get(shard, (0, 0)) == progress:
            return False
        self._sampled[shard] = progress
        records = (page.record_of(page.cells()[0]) for page in state.pages.sample(SAMPLE_PAGES))
        return any(record.startswith((PLAIN, DEFLATED), HEADER_BYTES) for record in records)

    def _free_bytes(self, share: float) -> float:
        """Returns the memory that is left for indexes, if only `share` of the node's bounds may be used."""
        memory = self._core.agent.memory
        if not memory.limit_bytes:
            return math.inf
        beside_keys = share * KEPT_SHARE * memory.keys_bytes_max - memory.kept_bytes - self.size_bytes()
        return min(beside_keys, share * HIGH_SHARE * memory.limit_bytes - memory.used_bytes)

    def _fit_memory(self) -> None:
        """Drops indexes until the rest fit the node and their quotas, those of followers first."""
        free_bytes = self._free_bytes(1)
        for searcher in sorted(self._searchers.values(), key=lambda each: each.shard.is_leader):
            if free_bytes < 0 or self._is_over_quota(searcher):
                free_bytes += self._drop(searcher)

    def _drop(self, searcher: Searcher) -> int:
        """Drops a replica's index, if it has one. Returns the bytes that this frees."""
        index = searcher.index
        if index is None:
            return 0
        entry = searcher.shard.entry
        size_bytes = index.size_bytes
        self._key_bytes[entry.namespace] = size_bytes / max(1, index.counters.devices)
        searcher.lacks_memory = True
        searcher.exceeds_quota = self._is_over_quota(searcher)
        searcher.replace_index(None)
        self._count(searcher, -size_bytes)
        log.warning("devices.index_dropped namespace=%s group=%d", entry.namespace, entry.group)
        return size_bytes

    # ---- quotas ----

    def _measure_quotas(self) -> None:
        """Subtracts from each quota the memory of the namespace's keys and indexes on this node."""
        spaces = self._core.namespaces.values()
        self._quota_left = {space.name: space.limits.bytes for space in spaces if space.limits.bytes}
        for shard, searcher in self._searchers.items():
            if shard.entry.namespace in self._quota_left and self._is_here(shard):
                state = shard.state
                index = searcher.index
                # The targets of a split, merge or move count the keys of their source.
                if not state.sealed:
                    self._count(searcher, min(state.sizes.memory_bytes, state.byte_count))
                if index:
                    self._count(searcher, index.size_bytes)

    def _count(self, searcher: Searcher, more_bytes: int) -> None:
        name = searcher.shard.entry.namespace
        if name in self._quota_left:
            self._quota_left[name] -= more_bytes

    def _is_over_quota(self, searcher: Searcher) -> bool:
        return self._quota_left.get(searcher.shard.entry.namespace, 0) < 0

    def _resized(self, searcher: Searcher, more_bytes: int) -> None:
        self._count(searcher, more_bytes)
        if self._is_over_quota(searcher):
            self._drop(searcher)


def _names_text(searchers: list[Searcher]) -> str:
    return ", ".join(sorted({each.shard.entry.namespace for each in searchers}))
