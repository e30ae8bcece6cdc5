"""Decides from revisions alone whether a key or its row is newer. See docs/design/positions.md."""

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
"""Revisions so far apart have a restore, recovery or promotion between them."""


class Current(Flag):
    """The sides that are known to be at least as new as the other."""

    NEITHER = 0
    KEY = 1
    ROW = 2
    BOTH = 3


def are_related(revision: int, other: int) -> bool:
    return abs(revision - other) < RENUMBERED


@dataclass(frozen=True, kw_only=True)
class Ages:
    """The facts about both sides. By default there are none.

    Attributes:
        reach: of the table, if it counts in the same revisions as `ranges` or the queue.
        ranges: where each begins, and the revision as of which it has its keys. None: it is not known.
        is_own: the keys have kept their revisions, so none is older than its row.
        is_confirmed: the table has had every write that is not queued.
        is_level: at a planned promotion the table had every write, and it has had no other since.
        is_queue_newer: every queued change is newer than its row.
        promoted: keys above this revision were written after a promotion.
        has_removals: since then, a removal has found no job.
        is_whole: the table has had all keys.
        copies: also keys that it has never had are to be stored.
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
        """For a key without a queued change."""
        _, low, high = self.reach.at(place)
        if key.revision > self.promoted or (self.is_own and key.revision > low):
            return Current.KEY
        if not self._has(key.key):
            return Current.NEITHER
        found = Current.BOTH if self.is_own else self._of_range(place, low, high)
        if found is Current.BOTH and not self.copies:  # the former job would have left it too
            return found
        if not (self.is_whole or key.ttl_ms):
            found &= ~Current.ROW
        if found is Current.KEY and not (self.is_whole or self.copies):
            return Current.NEITHER
        return found

    def may_be_stale(self, place: bytes, newer: Change) -> bool:
        """Whether a write may have been made from a key that was older than its row."""
        _, low, high = self.reach.at(place)
        if self.is_own or (self.is_confirmed and are_related(newer.revision, high)):
            return False
        return Current.KEY not in self._of_range(place, low, high)

    def may_be_removed(self, place: bytes, key: bytes) -> bool:
        """Whether the table may have missed a removal of the key."""
        return self._is_ahead(place) or not (self.is_confirmed or self._has(key))

    def may_have_removals(self, span: KeyRange) -> bool:
        """False: `may_be_removed` is false for all of these places."""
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
        return Current((high <= revision) * Current.KEY.value + (low >= revision) * Current.ROW.value)

    def _has(self, key: bytes) -> bool:
        return self.is_level or (self.reach.lacks is not None and key not in self.reach.lacks)
