"""Remembers which removals, inserts and increments are applied, while the queue may redeliver them.

Applied twice, a removal would delete the new row, and a counter would be refused for its own first value.
A later write also inherits a removal or an increment that was refused, which must then not be applied.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from holdfast.changes import Change


class Mark(NamedTuple):
    """Identifies a queued removal, insert or series of increments, so that it is not applied twice.

    Its revision comes from `removed_at` or `assumed_at`.
    """

    key: bytes
    revision: int

    def refused(self) -> Mark:
        """Returns a copy of this mark that records its change as refused instead of applied.

        Position rows store only pairs, so a negative revision encodes that.
        """
        return Mark(self.key, -abs(self.revision))


def removed_at(change: Change) -> int:
    return change.revision if change.value is None else change.removed_at


def assumed_at(change: Change) -> int:
    """Returns the revision of a change's first increment or insert, or 0 if it has neither.

    These are the writes that assume something about the table row.
    """
    return change.counted_at or change.inserted_at


def marks_of(changes: Iterable[Change]) -> set[Mark]:
    """Returns the marks that identify the removals, inserts and increments in these changes.

    Each mark is included in both its applied and its refused form.
    """
    marks = {Mark(each.key, at) for each in changes for at in (removed_at(each), assumed_at(each)) if at}
    return marks | {mark.refused() for mark in marks}


class Sweep:
    """Finds the marks that can be forgotten because their changes have left the queue.

    A change moves between the queue and the refused ones. So a mark is gone only if it is missing in a scan
    of the refused changes, then in a round, and then in another scan.
    """

    def __init__(self) -> None:
        self._unseen: set[Mark] = set()
        self._scanned_ms = self._tried_ms = 0

    def saw(self, changes: Iterable[Change]) -> None:
        if self._unseen:
            self._unseen -= marks_of(changes)

    def begin_scan(self, applied: Iterable[Mark], tried_ms: int) -> None:
        """Begins a scan of the refused changes, in search of marks that can be forgotten.

        Every queued change from before `tried_ms` has been tried.
        """
        if not self._unseen:
            self._unseen, self._scanned_ms = set(applied), 0
        self._tried_ms = tried_ms

    def end_scan(self, complete_ms: int) -> set[Mark]:
        """Ends a scan of the refused changes, and returns the marks whose changes have left the queue.

        `complete_ms` is the time of the last page.
        """
        self._scanned_ms = self._scanned_ms or complete_ms
        if self._tried_ms <= self._scanned_ms:
            return set()
        gone, self._unseen = self._unseen, set()
        return gone
