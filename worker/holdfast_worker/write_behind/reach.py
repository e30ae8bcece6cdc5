"""Tracks which revisions a table has received in each key range. See docs/internals/write-behind.md."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from operator import itemgetter
from typing import Final, NamedTuple

import msgspec
from holdfast.keys import KeyRange

UNBOUNDED: Final = 2**63 - 1
PARTS_MAX: Final = 256
"""The maximum number of parts. Beyond it, neighbours are merged, which only widens their bounds."""
START: Final = itemgetter(0)


class Part(NamedTuple):
    """The bounds on the revisions that a table has received for one key range.

    The range extends from the place `start` to the next part. In it, the table has all changes up to revision
    `low`, and none after `high`.
    """

    start: bytes = b""
    low: int = 0
    high: int = UNBOUNDED


class Heir(NamedTuple):
    """Identifies the queue that takes over a table, and the table position at which it does so."""

    incarnation: int
    consumer_id: int
    position: int


class Reach(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The revisions that a table has received in each range of keys.

    The first five fields identify the job and the queue to which the revisions belong.

    Attributes:
        whole: The job's `State.whole`.
        lacks: The keys that are set aside, for which `low` does not hold, or None if there are too many to
            list.
        heir: The queue whose job has compared, and now stores rows that `parts` does not reflect. The parts
            are then valid for no other queue.
    """

    term: str = ""
    incarnation: int = 0
    consumer_id: int = 0
    namespace: str = ""
    prefix: str = ""
    whole: int = 0
    lacks: tuple[bytes, ...] | None = ()
    parts: tuple[Part, ...] = (Part(),)
    heir: Heir | None = None

    def at(self, place: bytes) -> Part:
        return self.parts[bisect_right(self.parts, place, key=START) - 1]

    def offered(self, span: KeyRange, revision: int, newest: int) -> Reach:
        """Returns a copy that records that the table may have revisions up to `newest` in a key range.

        Record it before storing the page whose highest revision is `newest`.
        """
        return self._with(span, lambda low, high: (low, revision if high == UNBOUNDED else max(high, newest)))

    def stored(self, span: KeyRange, revision: int) -> Reach:
        """Returns a copy that records that the table has a key range's changes up to `revision`.

        Record it after storing a page, even an empty one.
        """
        return self._with(
            span, lambda low, high: (max(low, revision), revision if high == UNBOUNDED else high)
        )

    def _with(self, span: KeyRange, change: Callable[[int, int], tuple[int, int]]) -> Reach:
        parts = list(self.parts)
        for bound in span:
            if (part := self.at(bound)).start != bound:
                parts.insert(bisect_left(parts, bound, key=START), part._replace(start=bound))
        first = bisect_left(parts, span.start, key=START)
        end = bisect_left(parts, span.end, key=START) if span.end else len(parts)
        parts[first:end] = [Part(start, *change(low, high)) for start, low, high in parts[first:end]]
        for at in reversed(range(max(first, 1), min(end + 1, len(parts)))):
            if (parts[at].low, parts[at].high) == (parts[at - 1].low, parts[at - 1].high):
                del parts[at]
        if len(parts) > PARTS_MAX:
            pairs = zip(parts[::2], [*parts[1::2], parts[-1]], strict=False)
            parts = [Part(a.start, min(a.low, b.low), max(a.high, b.high)) for a, b in pairs]
        return msgspec.structs.replace(self, parts=tuple(parts))
