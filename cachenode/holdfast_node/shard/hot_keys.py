"""Finds the keys that one replica is asked for most.

One operation in SAMPLE_EVERY is counted, in a table of bounded size (Misra and Gries, 1982), for WINDOW_S at
a time. Every key with more than 1 / COUNTERS of the samples stays in the table. So a key that becomes hot is
known after at most two windows. One window has too few samples of a less busy key, so its rate is a moving
average. The module reads no clock: `now` is monotonic seconds.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final, NamedTuple

from holdfast_node.cache.op import Op

SAMPLE_EVERY: Final = 16
COUNTERS: Final = 128
WINDOW_S: Final = 0.4
SAMPLES_MIN: Final = 3  # fewer samples may be chance
SAMPLES_ENOUGH: Final = 12  # with so many, one window gives the rate
DECAY: Final = 0.9  # the weight that a moving average keeps from one window to the next
FORGET_S: Final = 1.5  # a key without a sample for so long has cooled down
HOT_PER_S: Final = 500
"""The read rate from which a key is reported to clients as hot."""


class _Average(NamedTuple):
    """The samples of a key and the time in which they were taken, both with decay."""

    samples: float
    seconds: float
    sampled_at: float


class HotKeys:
    """Tracks the most frequent keys, given as places, among a replica's reads or writes.

    Attributes:
        hot: The keys that reached HOT_PER_S in the last window.
    """

    def __init__(self) -> None:
        self.hot: frozenset[bytes] = frozenset()
        self._rates: dict[bytes, int] = {}
        self._counts: dict[bytes, int] = {}
        self._averages: dict[bytes, _Average] = {}
        self._began = 0.0
        self._skip = 0
        self._random = random.Random(0)  # a fixed step could always miss a key in a repeating pattern

    def count(self, keys: Sequence[bytes], now: float) -> None:
        """Counts a random sample of the accessed keys, as listed by `item_keys`, to find hot keys."""
        if now - self._began >= WINDOW_S:
            self._end_window(now)
        while self._skip < len(keys):
            self._add(keys[self._skip])
            self._skip += 1 + int(self._random.random() * (2 * SAMPLE_EVERY - 1))
        self._skip -= len(keys)

    def _add(self, key: bytes) -> None:
        counts = self._counts
        if key in counts or len(counts) < COUNTERS:
            counts[key] = counts.get(key, 0) + 1
        else:
            self._counts = {other: count - 1 for other, count in counts.items() if count > 1}

    def rates(self, now: float) -> dict[bytes, int]:
        """Returns each key's estimated operations per second."""
        self._end_window(now)
        return self._rates

    def _end_window(self, now: float) -> None:
        elapsed = now - self._began
        if elapsed < WINDOW_S:
            return
        counts, self._counts, self._began = self._counts, {}, now
        counts.pop(b"", None)
        if elapsed >= 2 * WINDOW_S:
            counts, self._averages = {}, {}
        busy = {key: int(n * SAMPLE_EVERY / elapsed) for key, n in counts.items() if n >= SAMPLES_ENOUGH}
        self.hot = frozenset(key for key, rate in busy.items() if rate >= HOT_PER_S)
        self._update_averages(counts, elapsed, now)
        averaged = {
            key: int(average.samples * SAMPLE_EVERY / average.seconds)
            for key, average in self._averages.items()
            if average.samples >= SAMPLES_MIN
        }
        self._rates = averaged | busy

    def _update_averages(self, counts: dict[bytes, int], elapsed: float, now: float) -> None:
        """Adds a window to the moving averages."""
        earlier, self._averages = self._averages, {}
        unseen = _Average(0.0, FORGET_S, now)  # or a few samples by chance would look like a high rate
        for key in earlier | counts:
            count = counts.get(key, 0)
            samples, seconds, sampled_at = earlier.get(key, unseen)
            if count >= SAMPLES_ENOUGH:  # a peak must not linger
                self._averages[key] = _Average(SAMPLES_ENOUGH, elapsed, now)
            elif count:
                self._averages[key] = _Average(DECAY * samples + count, DECAY * seconds + elapsed, now)
            elif now - sampled_at < FORGET_S:
                self._averages[key] = _Average(DECAY * samples, DECAY * seconds + elapsed, sampled_at)


def item_keys(ops: Sequence[Op]) -> list[bytes]:
    """Returns one key per operation, except that a bulk operation contributes all its keys.

    A transaction contributes its first key, and a range contributes b''.
    """
    keys: list[bytes] = []
    for op in ops:
        if op.key:
            keys.append(op.key)
        elif op.many is not None:
            keys += op.many.keys
        else:
            keys.append(b"" if op.txn is None else op.keys()[0])
    return keys
