"""The marker `LOADING`, which is stored in a key while it has no value.

`cached_values` defines its three forms: a claim, an open marker and a placeholder. All prove that the key has
not been invalidated since they were written.

A caller whose transaction is older than the marker may have read an old row, so it stores nothing and leaves
a placeholder. The next transaction begins after the placeholder was written, and can therefore store its
value.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from typing import Final

from holdfast._shared import cached_values
from holdfast._shared.cached_values import LOADING, PLACEHOLDER_MS
from holdfast._shared.system import elapsed_ms
from holdfast.types import Reading

REMEMBERED_MAX: Final = 10_000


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
