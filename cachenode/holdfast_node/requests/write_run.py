"""Keeps consecutive writes of one key in their order, through all their attempts in the gateway.

A shard applies the writes of one batch in order. So a run needs no round trip for each write: those that are
due travel together, and the others wait for the outcome of that batch.

Invariants:
- At most one batch has writes of the run, and no earlier write is waiting outside it.
- A write gets no further attempt once the shard has decided about a later one. It fails instead. So does a
  refused write while a later one is in doubt, because that one may have taken effect.
- A write that has ended with an unknown outcome has no place in the order.

A shard keeps no record of a failure. If the answer to a batch is lost, its retry could therefore apply a
write that had failed, after a later one that had succeeded. So a run must have only writes that succeed or
fail together: rpc/cache/key_order.py chooses them. Even those can fail alone, as in a full namespace.
The revisions then show the wrong order, and one of the two writes ends as unknown.
"""

from __future__ import annotations

import itertools
from bisect import bisect_left, insort
from collections.abc import Hashable
from typing import Final, Protocol

from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

VERDICTS: Final = frozenset((Reason.CONDITION_FAILED, Reason.WRONG_TYPE, Reason.PREVIOUS_NOT_KEPT))
"""The errors that, like a success, depend on the state of the key."""


class OpenBatch(Protocol):
    """The interface that a `WriteRun` needs from a batch of requests."""

    def has_capacity(self) -> bool:
        """Returns whether another operation can join the batch."""


class WriteRun[W: Hashable, B: OpenBatch]:
    """The unfinished writes of one key, which must take effect in order.

    Attributes:
        batch: The batch with the writes that are being attempted, or None if there are none.
        refusal: If set, the error with which all further writes fail instead of being attempted.
    """

    __slots__ = (
        "_decided", "_doubted", "_due", "_in_doubt", "_numbers", "_positions", "_revisions", "_sent",
        "_waiting", "batch", "refusal",
    )  # fmt: skip

    def __init__(self) -> None:
        self.batch: B | None = None
        self.refusal: HoldfastError | None = None
        self._numbers = itertools.count()
        self._positions: dict[W, int] = {}
        self._waiting: list[W] = []  # in order
        self._due: set[W] = set()  # The waiting writes that only need their turn.
        self._sent: set[W] = set()
        self._decided = -1  # the latest position that has a success or a verdict
        self._in_doubt: set[W] = set()
        self._revisions: dict[int, int] = {}  # by position, of successes that were in doubt together
        self._doubted = -1  # the latest position that has had an unknown outcome

    def add(self, write: W) -> None:
        """Appends a write to the key's waiting list."""
        self._positions[write] = next(self._numbers)
        self._waiting.append(write)

    def mark_due(self, write: W) -> None:
        """Marks a write as ready, because it has passed its queue or its backoff is over."""
        self._due.add(write)

    @property
    def has_next(self) -> bool:
        """Whether the earliest waiting write may have an attempt now."""
        if not self._waiting or self._waiting[0] not in self._due:
            return False
        return self.batch is None or self.batch.has_capacity()

    def pop_next(self) -> W:
        """Removes and returns the earliest waiting write. The caller must then send it or end it."""
        write = self._waiting.pop(0)
        self._due.remove(write)
        return write

    def refusal_of(self, write: W) -> HoldfastError | None:
        """Returns the error that forbids another attempt of the write, if there is one."""
        position = self._positions[write]
        if position < self._decided or (position < self._doubted and write not in self._in_doubt):
            return error(
                Reason.BUSY, "a later write of this key has overtaken this one, which is not retried"
            )
        return self.refusal

    def mark_sent(self, write: W, batch: B) -> None:
        """Records that the write has joined the batch."""
        self._sent.add(write)
        self.batch = batch

    def mark_decided(self, write: W) -> None:
        """Records that the write has succeeded, or has failed with one of the VERDICTS."""
        self._decided = max(self._decided, self._positions[write])

    def accept_success(self, write: W, revision: int) -> bool:
        """Returns False if a retried write's revision shows that it took effect out of order.

        If the write had an unknown outcome and is in order, its revision is kept for later comparisons.
        """
        if write not in self._in_doubt:
            return True
        position = self._positions[write]
        for other_position, other_revision in self._revisions.items():
            was_sent_earlier = other_position < position
            was_applied_earlier = other_revision < revision
            if was_sent_earlier != was_applied_earlier:
                return False
        self._revisions[position] = revision
        return True

    def mark_failed(self, write: W, failure: HoldfastError) -> None:
        """Returns a write to the waiting list after a failed attempt. It is not due yet."""
        if failure.outcome is not Outcome.REFUSED:
            self._in_doubt.add(write)
            self._doubted = max(self._doubted, self._positions[write])
        self._leave_batch(write)
        insort(self._waiting, write, key=self._positions.__getitem__)

    def remove(self, write: W) -> None:
        """Removes a write that has ended."""
        at = bisect_left(self._waiting, self._positions[write], key=self._positions.__getitem__)
        if write in self._waiting[at : at + 1]:
            del self._waiting[at]
        del self._positions[write]
        self._due.discard(write)
        self._in_doubt.discard(write)
        if not self._in_doubt:
            self._revisions.clear()
        self._leave_batch(write)

    def _leave_batch(self, write: W) -> None:
        self._sent.discard(write)
        if not self._sent:
            self.batch = None
