"""Measures how busy this node and its shards are.

A shard samples its load by keeping the first key of each of its last SAMPLES frames (shard/shard.py). The
samples yield the key that halves the load, or a hot key, which takes most of the load on its own.

placement/policies/planner.py uses these stats to balance and split shards.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary

from holdfast_node.shard.shard import Shard

HOT_SHARE = 0.5
"""The share of the samples above which a key is hot. No split can spread such a key's load."""
SAMPLES_MIN = 100
REFRESH_EVERY = 2.0
"""Seconds for which the statistics of a shard are reused."""
CHANGE_SHARE = 0.1
"""The relative change in key count or size above which the middle key is recomputed early."""


class LoadStats:
    """Provides the load stats that the placement agent reports."""

    def __init__(
        self,
        monotonic: Callable[[], float],
        spare_cpu: Callable[[float], int | None],
        cpu_seconds: Callable[[], float],
    ) -> None:
        """Starts measuring the load. `spare_cpu(now)` returns the spare CPU since its previous call."""
        self._spare_cpu = spare_cpu
        self._monotonic = monotonic
        self._cpu_seconds = cpu_seconds
        self._at = monotonic()
        self._cpu = cpu_seconds()
        self._busy = 0
        self._spare: int | None = None
        # (time, operations at that time). Weak keys: both tables forget removed replicas.
        self._seen: WeakKeyDictionary[Shard, tuple[float, int]] = WeakKeyDictionary()
        self._cached: WeakKeyDictionary[Shard, tuple[float, int, int, dict[str, Any]]] = WeakKeyDictionary()

    def busy_percent(self) -> int:
        """Returns the event loop's use of its one core over about the last second."""
        self._measure()
        return self._busy

    def spare_cpu_percent(self) -> int | None:
        """Returns how much more of a core the node could have used lately, or None if unknown."""
        self._measure()
        return self._spare

    def _measure(self) -> None:
        now = self._monotonic()
        if now - self._at >= 1.0:
            cpu = self._cpu_seconds()
            self._busy = min(100, int(100 * (cpu - self._cpu) / (now - self._at)))
            self._at, self._cpu = now, cpu
            self._spare = self._spare_cpu(now)

    def shard_load(self, shard: Shard) -> dict[str, Any]:
        """Returns the operation rate, the split keys and the hot key of a shard that this node leads."""
        now, keys, size = self._monotonic(), shard.state.key_count, shard.state.byte_count
        known = self._cached.get(shard)
        if known is not None and now - known[0] < REFRESH_EVERY:
            at, old_keys, old_size, load = known
            if abs(keys - old_keys) > CHANGE_SHARE * keys or abs(size - old_size) > CHANGE_SHARE * size:
                load = load | {"middle": shard.state.middle_key() or b""}
                self._cached[shard] = at, keys, size, load
            return load
        before = self._seen.get(shard)
        self._seen[shard] = now, shard.operations
        rate = 0
        if before is not None and now > before[0]:
            rate = max(0, int((shard.operations - before[1]) / (now - before[0])))
        by_load, hot = _halves(shard)
        load = {
            "operations_per_s": rate,
            "middle": shard.state.middle_key() or b"",
            "middle_by_load": by_load,
            "hot_key": hot,
        }
        self._cached[shard] = now, keys, size, load
        return load


def _halves(shard: Shard) -> tuple[bytes, bytes]:
    """Returns (the key that splits the shard's load in half, its hot key), each b'' if there is none."""
    samples = sorted(shard.sampled)
    if len(samples) < SAMPLES_MIN:
        return b"", b""
    middle = samples[len(samples) // 2]
    cuts = first, end = bisect_left(samples, middle), bisect_right(samples, middle)
    if end - first > HOT_SHARE * len(samples):  # a key with more than half of the samples is the middle one
        return b"", middle
    # The middle key may be a frequent one. It goes to the side that leaves the halves more even.
    return samples[min(cuts, key=lambda cut: abs(2 * cut - len(samples)))], b""
