"""What a restarted replica knows about its commit index and its state's age before it has a leader.

The previous process recorded an entry that it had applied (wal/committed_index.py). The log up to that entry
is committed, so it is applied immediately, and reads of level ANY are served without a majority. A replica
without such a record cannot tell which entries after its snapshot are committed, so it applies none of them.
Until a leader proves more, its state must not be read, because it could lack keys that were acknowledged long
ago.

Invariant: a record never covers less than the state that this replica may be read from, and never combines an
age with an earlier entry than the one it was proven for. Otherwise a process that ends while it catches up
would leave a record from which the next process serves a state without entries that this replica had before.

Across a restart the age is measured by the wall clock. It may be reported to a caller but proves nothing.
Reads with a staleness bound use staleness.py.
"""

from __future__ import annotations

import math

from holdfast_raft.consensus.log import Journal
from holdfast_raft.platform.clock import Clock
from holdfast_raft.wal.committed_index import CommittedIndexes

HEARD_WITHIN_MS = 60_000
"""The oldest proof that is accepted. A leader confirmed longer ago may lack acknowledged entries."""


class Recall:
    """Carries one replica's commit index and the age of its state across restarts.

    Attributes:
        reads_from: Until this index is applied, the state may lack entries that it had before the restart.
        recorded_index: The latest index that has been recorded.
        record_up_to: The highest index that may be recorded for now.
    """

    __slots__ = (
        "_clock",
        "_committed_indexes",
        "_complete_at",
        "_complete_ms",
        "_group",
        "_record_from",
        "reads_from",
        "record_up_to",
        "recorded_index",
    )  # fmt: skip

    def __init__(self, group: int, notes: CommittedIndexes, clock: Clock) -> None:
        """Initializes the state of a new, readable replica. For a reopened one, also call `committed`."""
        self.reads_from = 0
        self._group = group
        self._committed_indexes = notes
        self._clock = clock
        self.recorded_index = 0
        self.record_up_to = math.inf
        self._record_from = 0  # the first index that may be recorded
        # The state has everything that was acknowledged by then: monotonic seconds, and wall clock in ms.
        self._complete_at: float | None = None
        self._complete_ms = 0

    def committed(self, journal: Journal, known: int, *, alone: bool) -> int:
        """Returns the index up to which the log is known to be committed after a restart.

        Args:
            journal: The log that was recovered from the WAL.
            known: An index up to which another source shows the log to be committed.
            alone: Whether the group has no other member, so that every durable entry is committed.
        """
        last, note = journal.last_index, self._committed_indexes.get(self._group)
        if note is not None and (
            note.index <= journal.base_index or journal.term_at(note.index) == note.term
        ):
            known = max(known, note.index)
            ago_ms = self._clock.wall_ms() - note.complete_at_ms
            if note.complete_at_ms and ago_ms >= 0:  # else the clock was set back, and the age is not known
                self._complete_ms = note.complete_at_ms
                self._complete_at = self._clock.monotonic() - ago_ms / 1000
            self.reads_from = known
        else:
            self.reads_from = last
        if alone:
            known = self.reads_from = last
        self._record_from = self.reads_from
        return min(known, last)

    @property
    def is_ageless(self) -> bool:
        """Whether the age of the state is unknown."""
        return self._complete_at is None

    def applied(self, journal: Journal, applied_index: int) -> None:
        """Records the last entry that is both applied and durable. This is called for every write."""
        index = min(journal.durable_index, applied_index)
        if index > self.recorded_index and index >= self._record_from:
            self._record(journal, index)

    def _record(self, journal: Journal, index: int) -> None:
        term = journal.term_at(index)
        if term is not None and index <= self.record_up_to:
            self.recorded_index = index
            self._committed_indexes.record(self._group, index, term, self._complete_ms)

    def proven(self, age_ms: int, journal: Journal, applied_index: int) -> None:
        """Records, for the next restart, that the state has all writes acknowledged over `age_ms` ago."""
        if age_ms > HEARD_WITHIN_MS:
            return
        self.reads_from = 0
        self._complete_at = self._clock.monotonic() - age_ms / 1000
        self._complete_ms = self._clock.wall_ms() - age_ms
        self._record_from = applied_index  # an earlier entry does not cover this state
        if journal.durable_index >= applied_index:
            self._record(journal, applied_index)

    def age_ms(self) -> int | None:
        """Returns the state's age, counted from the last proof, or None if it is unknown."""
        if self._complete_at is None:
            return None
        return int((self._clock.monotonic() - self._complete_at) * 1000) + 1
