"""Decides from revisions alone whether a key or its row is newer. See docs/internals/write-behind.md."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Flag
from typing import Final

from holdfast.changes import Change
from holdfast.keys import KeyRange

from holdfast_worker.write_behind.reach import START, UNBOUNDED, Reach

RENUMBERED: Final = 2**31
"""Revisions this far apart have a restore, recovery or promotion between them."""


class Current(Flag):
    """Which of a cached key and its table row is known to be at least as new as the other."""

    NEITHER = 0
    KEY = 1
    ROW = 2
    BOTH = 3


def are_related(revision: int, other: int) -> bool:
    return abs(revision - other) < RENUMBERED


@dataclass(frozen=True, kw_only=True)
class Ages:
    """The evidence for deciding whether cached keys or their table rows are newer.

    The defaults assume nothing.

    Attributes:
        reach: The table's reach, if it uses the same revision numbering as `ranges` or the queue.
        ranges: The start of each range, and the revision as of which it has its keys, or None if that is
            unknown.
        is_own: The keys have kept their revisions, so none is older than its row.
        is_confirmed: The table has received every write that is not queued.
        is_level: The table had every write at a planned promotion, and has received no other since.
        is_queue_newer: Every queued change is newer than its row.
        promoted: Keys above this revision were written after a promotion.
        has_removals: Since the promotion, a key was removed while no job existed to store that.
        is_whole: The table has received all keys.
        copies: Keys that the table has never received are to be stored too.
    """

    reach: Reach = Reach()  # noqa: RUF009 - frozen
    ranges: Sequence[tuple[bytes, int | None]] = ((b"", None),)
    is_own: bool = False
    is_confirmed: bool = False
    is_level: bool = False
    is_queue_newer: bool = False
    promoted: int = UNBOUNDED
    has_removals: bool = False
    is_whole: bool = False
    copies: bool = False

    def of_queued(self, place: bytes, change: Change) -> Current:
        _, low, high = self.reach.at(place)
        if self.is_queue_newer or change.revision >= high:
            return Current.KEY
        return Current.ROW if change.revision <= low and self._has(change.key) else Current.NEITHER

    def of_key(self, place: bytes, key: Change) -> Current:
        """Returns whether a cached key, its table row, both or neither are known to be up to date.

        It applies to keys that have no queued change.
        """
        _, low, high = self.reach.at(place)
        if key.revision > self.promoted or (self.is_own and key.revision > low):
            return Current.KEY
        if not self._has(key.key):
            return Current.NEITHER
        current = Current.BOTH if self.is_own else self._of_range(place, low, high)
        if current is Current.BOTH and not self.copies:  # the former job would have left it too
            return current
        if not (self.is_whole or key.ttl_ms):
            current &= ~Current.ROW
        if current is Current.KEY and not (self.is_whole or self.copies):
            return Current.NEITHER
        return current

    def may_be_stale(self, place: bytes, newer: Change) -> bool:
        """Returns whether a write may have been derived from a key that was older than its row."""
        _, low, high = self.reach.at(place)
        if self.is_own or (self.is_confirmed and are_related(newer.revision, high)):
            return False
        return Current.KEY not in self._of_range(place, low, high)

    def may_be_removed(self, place: bytes, key: bytes) -> bool:
        """Returns whether the table may have missed a removal of the key."""
        return self._is_ahead(place) or not (self.is_confirmed or self._has(key))

    def may_have_removals(self, span: KeyRange) -> bool:
        """Returns whether `may_be_removed` can be true for any place in a key range.

        Only a result of False is certain.
        """
        starts = [span.start, *map(START, self.ranges), *map(START, self.reach.parts)]
        return self.reach.lacks != () or any(self._is_ahead(start) for start in starts if start in span)

    def _is_ahead(self, place: bytes) -> bool:
        return self.has_removals or Current.ROW not in self._of_range(place, *self.reach.at(place)[1:])

    def _of_range(self, place: bytes, low: int, high: int) -> Current:
        if self.is_level:
            return Current.BOTH
        if self.is_confirmed:
            return Current.ROW
        revision = self.ranges[bisect_right(self.ranges, place, key=START) - 1][1]
        if revision is None or not are_related(revision, high):
            return Current.NEITHER
        current = Current.NEITHER
        if high <= revision:
            current |= Current.KEY
        if low >= revision:
            current |= Current.ROW
        return current

    def _has(self, key: bytes) -> bool:
        return self.is_level or (self.reach.lacks is not None and key not in self.reach.lacks)
