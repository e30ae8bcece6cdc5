"""The marker `LOADING`, which is stored in a key while it has no value.

`cached_values` defines its three forms: a claim, an open marker and a placeholder. All prove that the key has
not been invalidated since they were written.

A caller whose transaction is older than the marker may have read an old row, so it stores nothing and leaves
a placeholder. The next transaction begins after the placeholder was written, and can therefore store its
value.
"""

from __future__ import annotations

import asyncio
import itertools
import math
from collections import OrderedDict
from typing import Final

from holdfast._shared import cached_values
from holdfast._shared.cached_values import LOADING, PLACEHOLDER_MS
from holdfast._shared.system import elapsed_ms
from holdfast.patterns._outages.cluster import Cluster
from holdfast.types import Reading

REMEMBERED_MAX: Final = 10_000
PLACEHOLDERS_MAX: Final = 100_000
DELETES_MAX: Final = 64


def is_claim(reading: Reading | None) -> bool:
    return reading is not None and cached_values.is_claim(reading.value, reading.ttl_ms)


def is_loading(reading: Reading) -> bool:
    return cached_values.is_loading(reading.value, reading.ttl_ms)


def is_placeholder(reading: Reading) -> bool:
    return reading.value == LOADING and not is_loading(reading)


def placeholder_ms(unchanged_ms: float) -> int:
    """Returns a placeholder's time to live, which tells others how long the key has been unchanged."""
    age_ms = 0 if unchanged_ms == math.inf else int(elapsed_ms() - unchanged_ms)
    return PLACEHOLDER_MS - min(age_ms, PLACEHOLDER_MS // 2)


class Ages:
    """Tracks how long each key is known to have been unchanged."""

    def __init__(self) -> None:
        self._seen: OrderedDict[tuple[bytes, int], float] = OrderedDict()

    def saw(self, key: bytes, revision: int, age_ms: int = 0) -> float:
        """Records that the key had this revision `age_ms` ago, and returns the earliest such time known."""
        since_ms = min(elapsed_ms() - age_ms, self._seen.get((key, revision), math.inf))
        self._seen[key, revision] = since_ms
        if len(self._seen) > REMEMBERED_MAX:
            self._seen.popitem(last=False)
        return since_ms

    def read(self, key: bytes, reading: Reading, full_ttl_ms: int) -> float:
        """Returns the earliest known time at which the key had the revision in `reading`.

        It derives the revision's age from how much of `full_ttl_ms` has elapsed, and records it with `saw`.
        """
        age_ms = full_ttl_ms - reading.ttl_ms - 1 if reading.ttl_ms else 0
        return self.saw(key, reading.revision, max(0, age_ms))


class Placeholders:
    """Deletes the placeholders that a cache has left, once a value would have expired.

    They cannot simply get a shorter time to live. Readers of every release take what is missing from
    PLACEHOLDER_MS for the placeholder's age, and would then store the rows of older transactions.
    """

    def __init__(self, cluster: Cluster, lifetime_ms: int) -> None:
        self._cluster, self._lifetime_ms = cluster, lifetime_ms
        self._left: OrderedDict[bytes, tuple[int, float]] = OrderedDict()  # revision and due time
        self._deleting: asyncio.Task[None] | None = None

    def add(self, key: bytes, revision: int) -> None:
        """Schedules the deletion. A placeholder that does not fit the list is left to expire."""
        self.forget(key)
        if revision and self._lifetime_ms < PLACEHOLDER_MS and len(self._left) < PLACEHOLDERS_MAX:
            self._left[key] = revision, asyncio.get_running_loop().time() + self._lifetime_ms / 1000
            if self._deleting is None or self._deleting.done():
                self._deleting = self._cluster.shards.start_background(self._delete_when_due())

    def forget(self, key: bytes) -> None:
        self._left.pop(key, None)

    async def _delete_when_due(self) -> None:
        clock, delete = asyncio.get_running_loop().time, self._cluster.client.delete
        while oldest := list(itertools.islice(self._left.items(), DELETES_MAX)):
            if due := [key for key, (_, due_s) in oldest if due_s <= clock()]:
                deletes = [delete(key, if_revision=self._left.pop(key)[0]) for key in due]
                await asyncio.gather(*deletes, return_exceptions=True)  # most have been replaced
            else:
                await asyncio.sleep(min(due_s for _, (_, due_s) in oldest) - clock())
