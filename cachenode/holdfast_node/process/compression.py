"""Trains dictionaries, and compresses each shard with one that makes its values clearly smaller.

A page keeps its dictionary through writes, splits and snapshots. A shard is examined again once enough writes
may have changed the form of its values: about one per key after it was recompressed, or `UNCHANGED_ROUNDS`
per key otherwise. `_is_due` has the exceptions.

Invariants:
- A dictionary is used only in the namespace on whose values it was trained, and only from feature level 7.
- A shard that was recompressed gets a snapshot. Otherwise a restart would load its old pages.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from holdfast._shared.threads import in_new_thread

from holdfast_node.cache.keyspace.dictionary import KEPT_SHARE_MAX, VALUE_BYTES, Dictionary, train
from holdfast_node.feature_levels import PAGES_LEVEL
from holdfast_node.limits import MIB
from holdfast_node.node.node import NodeCore
from holdfast_node.quotas.memory import HIGH_SHARE
from holdfast_node.run_in_slices import collect_in_slices
from holdfast_node.shard.shard import Shard

CHECK_S: Final = 1.0
SHARD_BYTES_MIN: Final = MIB
WRITTEN_BYTES_MIN: Final = 4 * MIB
"""The minimum number of bytes written to a shard between two examinations."""
UNCHANGED_ROUNDS: Final = 4
"""The writes per key to wait for after an examination that changed nothing."""
KEY_BYTES: Final = 64
"""The approximate memory of a key without its value, which counts when a gain is judged."""
SAMPLE_PAGES, SAMPLE_BYTES = 64, MIB // 2
TRIAL_STEP: Final = 4
"""The stride at which values are held out of the training, to test the dictionary on."""


class _Examination(NamedTuple):
    """The record of when a shard was last checked for a better compression dictionary.

    Attributes:
        progress: The value of `_progress` at that time.
        writes: The number of writes until the next examination.
    """

    progress: int
    writes: int
    was_compressed: bool


class Compression:
    """The background task that trains dictionaries and recompresses the local shards."""

    def __init__(self, core: NodeCore) -> None:
        self._core = core
        self._examined: WeakKeyDictionary[Shard, _Examination] = WeakKeyDictionary()

    async def run(self) -> None:
        """Periodically checks whether each local shard needs recompressing, until cancelled."""
        while True:
            await asyncio.sleep(CHECK_S)
            for shard in self._core.local_replicas.shards.values():
                await self._check(shard)

    async def _check(self, shard: Shard) -> None:
        state, space = shard.state, self._core.namespaces.get(shard.entry.namespace)
        if space is None or state.level < PAGES_LEVEL or not self._serves(shard):
            return
        if space.uncompressed:
            self._examined.pop(shard, None)
            if state.pages.compressed_count and self._has_spare_memory():
                await self._pack(shard, None)
        elif state.byte_count >= SHARD_BYTES_MIN and self._is_due(shard):
            if dictionary := await self._better_dictionary(shard):
                await self._pack(shard, dictionary)
            writes = state.key_count * (1 if dictionary else UNCHANGED_ROUNDS)
            self._examined[shard] = _Examination(_progress(shard), writes, state.pages.compressed_count > 0)

    def _is_due(self, shard: Shard) -> bool:
        """Returns whether the shard has had enough writes to look for a better dictionary again.

        It is due early if it has lost its dictionary, or if the node is full and may accept no more writes.
        """
        state, last = shard.state, self._examined.get(shard)
        if last is None or (last.was_compressed and not state.pages.compressed_count):
            return True
        writes = state.key_count // 2 if self._core.agent.memory.is_full else last.writes
        least_writes = WRITTEN_BYTES_MIN * state.key_count // state.byte_count
        return _progress(shard) - last.progress >= max(writes, least_writes)

    def _serves(self, shard: Shard) -> bool:
        return (
            self._core.local_replicas.replicas.get(shard.entry.group) is shard and shard.state.sealed is None
        )

    def _has_spare_memory(self) -> bool:
        memory = self._core.agent.memory
        return not memory.is_full and memory.used_bytes <= HIGH_SHARE * memory.limit_bytes

    async def _better_dictionary(self, shard: Shard) -> Dictionary | None:
        """Returns a dictionary that would make the shard clearly smaller, or None.

        One that the namespace already uses is preferred, because each dictionary takes memory and CPU cache.
        """
        sampled = await collect_in_slices(shard.state.pages.sample(SAMPLE_PAGES, SAMPLE_BYTES))
        sampled = [(value, size) for value, size in sampled if len(value) in VALUE_BYTES]
        if not (trial := sampled[::TRIAL_STEP]):
            return None
        values = [value for at, (value, _) in enumerate(sampled) if at % TRIAL_STEP]
        trained = await in_new_thread(lambda: train(values))
        best, best_bytes = None, sum(KEY_BYTES + size for _, size in trial)
        for candidate in filter(None, (self._used_in(shard.entry.namespace), trained)):
            if (size_bytes := await _compressed_bytes(candidate, trial)) <= KEPT_SHARE_MAX * best_bytes:
                best, best_bytes = candidate, size_bytes
        return best

    def _used_in(self, namespace: str) -> Dictionary | None:
        """Returns a dictionary that a local shard of the namespace uses, or None.

        Only shards in the map count, because replicas of a deleted namespace with this name may still be
        here.
        """
        groups = {entry.group for entry in self._core.routing.map.shards if entry.namespace == namespace}
        shards = self._core.local_replicas.shards
        used = (shard.state.pages.first_dictionary() for n, shard in shards.items() if n in groups)
        return next(filter(None, used), None)

    async def _pack(self, shard: Shard, dictionary: Dictionary | None) -> None:
        await collect_in_slices(self._pack_steps(shard, dictionary))
        while self._serves(shard):
            snapshots = self._core.driver.groups[shard.entry.group].snapshots
            if not snapshots.is_taking:
                snapshots.replace()
                return
            await asyncio.sleep(CHECK_S / 10)

    def _pack_steps(self, shard: Shard, dictionary: Dictionary | None) -> Iterator[None]:
        start: bytes | None = b""
        while start is not None and self._serves(shard) and (dictionary or self._has_spare_memory()):
            start = shard.state.pages.recompress(start, dictionary)
            yield


def _progress(shard: Shard) -> int:
    """Returns a counter that grows with each write.

    It includes the key count, because a restore adds keys without revisions.
    """
    return shard.state.revision + shard.state.key_count


async def _compressed_bytes(dictionary: Dictionary, trial: Sequence[tuple[bytes, int]]) -> int:
    sizes = (KEY_BYTES + min(len(value), len(dictionary.compress(value))) for value, _ in trial)
    return sum(await collect_in_slices(sizes))
