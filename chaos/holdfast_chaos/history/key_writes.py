"""The writes of keys that have one writer each, for judging a copy of them: a table, or another region.

A writer sends the writes of a key one after another, and none after one whose outcome is unknown. So their
order is known. Times are ms of the wall clock. A writer notes the start of a call before it and the answer
after it, so a slow harness can miss a fault but cannot invent one.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple


class Write(NamedTuple):
    """A write that was not refused.

    Attributes:
        value: unique among all writes; None: it removes the key.
        acked_ms: infinite if its outcome is unknown.
    """

    value: str | None
    began_ms: float
    acked_ms: float = math.inf


def last_acknowledged(writes: Sequence[Write], before_ms: float = math.inf) -> int:
    """The position of the last write that was acknowledged before a time; -1: none."""
    return max((at for at, write in enumerate(writes) if write.acked_ms < before_ms), default=-1)


def source_of(
    writes: Sequence[Write], value: str | None, first: int, seen_ms: float = math.inf
) -> int | None:
    """The earliest write, from position `first` on, that explains a value seen in a copy, if any.

    Position -1 means the time before the first write, when the key was absent.
    """
    if first < 0 and value is None:
        return -1
    for at in range(max(first, 0), len(writes)):
        if writes[at].value == value and writes[at].began_ms <= seen_ms:
            return at
    return None
