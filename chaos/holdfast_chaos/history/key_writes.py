"""The history of single-writer keys, used to check a copy in a table or in another region.

A writer sends the writes of a key one at a time and stops after an unknown outcome, so their order is known.
Times are wall-clock milliseconds. A writer records the start time before the call and the end time after it,
so a slow harness can miss a violation but cannot invent one.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple


class Write(NamedTuple):
    """A write that was not refused.

    Attributes:
        value: A value that is unique among all writes, or None if the write removes the key.
        acked_ms: The time of the acknowledgement, or infinity if the outcome is unknown.
    """

    value: str | None
    began_ms: float
    acked_ms: float = math.inf


def last_acknowledged(writes: Sequence[Write], before_ms: float = math.inf) -> int:
    """Returns the position of the last write acknowledged before a time, or -1 if there is none."""
    return max((at for at, write in enumerate(writes) if write.acked_ms < before_ms), default=-1)


def source_of(
    writes: Sequence[Write], value: str | None, first: int, seen_ms: float = math.inf
) -> int | None:
    """Returns the position of the earliest write from `first` on that explains a value, or None.

    Position -1 means the time before the first write, when the key was absent.
    """
    if first < 0 and value is None:
        return -1
    for at in range(max(first, 0), len(writes)):
        if writes[at].value == value and writes[at].began_ms <= seen_ms:
            return at
    return None
