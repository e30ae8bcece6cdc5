"""Limits how fast a shard's leader adds records for writes with idempotency keys.

A record stays for RECORD_S, so a burst that filled the table would stop these writes for that long. Therefore
half of the table is for bursts, and the other half is handed out evenly over RECORD_S, at the *floor* rate.

Invariant: the records of the last n seconds take at most half of the table plus n seconds of the floor rate,
for every n up to RECORD_S. There is thus always capacity for the floor rate, and a steady rate may fill the
table. A small margin is taken from the burst.

The budget only advises the leader; `apply` enforces the table's limit. Bytes of unknown age are treated as
new. See docs/internals/state-machine.md#pacing.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from typing import Final

from holdfast_node import limits
from holdfast_node.cache.op import Op
from holdfast_node.cache.state import State
from holdfast_node.limits import REPEAT_RECORD_BYTES, REPEAT_SESSION_BYTES, REPEAT_VALUE_BYTES_MAX
from holdfast_node.shard.context import ShardContext

TABLE_BYTES: Final = limits.IDEMPOTENCY_TABLE_BYTES_MAX
RECORD_S: Final = limits.IDEMPOTENCY_RECORD_MS / 1000
REVIEW_S_MIN, REVIEW_S_MAX = 0.01, 1.0
"""The intervals at which the credit is recomputed when it runs short, and when it does not."""
SAVED_S: Final = 2.0
"""How many seconds of the floor rate can be saved up. This covers a gateway's largest frame."""
MARGIN_S: Final = 1.0
"""Seconds of the floor rate that stay free in the table, for writes that are proposed and not applied."""
DROP_S: Final = 1.0
"""How long an expired record may stay before it is dropped."""
UNAPPLIED_S: Final = 5.0
"""How long an admitted write may take to reach the table."""
GAP_S: Final = limits.IDEMPOTENCY_STEP_MS_MAX / 1000
"""The time without a review after which the history is rebuilt from the table.

By then another leader may have added records, or a pause may have kept them from ageing.
"""
SAMPLE_RECORDS: Final = 64
"""The sampling interval, in records, for rebuilding the history from the table."""


def record_bytes(state: State, session_id: bytes, ops: Sequence[Op]) -> int:
    """Returns the bytes of idempotency records that these writes would add. A retry adds nothing."""
    session = state.sessions.table.get(session_id)
    total = REPEAT_SESSION_BYTES if session is None else 0
    for op in ops:
        if session is None or op.sequence not in session.applied:
            total += REPEAT_RECORD_BYTES
            if op.return_previous or op.txn:
                answer_bytes = state.answer_bytes(op)
                total += answer_bytes if answer_bytes <= REPEAT_VALUE_BYTES_MAX else 0
    return total


class RecordBudget:
    """Limits the rate at which a shard's leader adds records for writes with idempotency keys."""

    def __init__(self, shard: ShardContext) -> None:
        self._shard = shard
        self._floor_bytes_per_s = TABLE_BYTES / 2 / RECORD_S
        self._burst_bytes = TABLE_BYTES / 2 - (MARGIN_S + DROP_S) * self._floor_bytes_per_s
        self._saved_bytes_max = SAVED_S * self._floor_bytes_per_s
        self._credit = 0.0
        self._spent = 0  # since the last review
        self._reviewed_at = -math.inf
        self._history: Counter[int] = Counter()  # bytes, by the monotonic second before which they were added

    def spend(self, size_bytes: int) -> bool:
        """Charges new idempotency records to the budget. Returns False if it lacks the credit so far."""
        now = self._shard.clock.monotonic()
        if now - self._reviewed_at >= (REVIEW_S_MAX if size_bytes <= self._credit else REVIEW_S_MIN):
            self._review(now)
        if size_bytes > self._credit and self._credit < self._saved_bytes_max:  # large sizes leave a debt
            return False
        self._credit -= size_bytes
        self._spent += size_bytes
        return True

    def _review(self, now: float) -> None:
        if now - self._reviewed_at > GAP_S:
            self._history = self._read_history(now)
        elif self._spent:
            self._history[math.ceil(min(now, self._reviewed_at + REVIEW_S_MAX))] += self._spent
        for second in [second for second in self._history if second + RECORD_S <= now]:
            del self._history[second]
        held = self._shard.state.sessions.byte_count + self._spent  # the latest may not be applied yet
        # The floor rate is safe even if the ages are unknown, because earlier leaders have left room for it.
        earned = (now - self._reviewed_at) * self._floor_bytes_per_s
        saved = min(self._credit + earned, self._saved_bytes_max)
        free = TABLE_BYTES - held - MARGIN_S * self._floor_bytes_per_s
        self._credit = min(max(saved, self._capacity(held, now)), free)
        self._spent = 0
        self._reviewed_at = now

    def _capacity(self, held: int, now: float) -> float:
        """Returns how many bytes of idempotency records may be added now to a table of `held` bytes."""
        history = self._history
        # Writes that failed are in the history, but not in the table.
        most = held + sum(size for second, size in history.items() if second + UNAPPLIED_S > now)
        newer = max(0, held - history.total())  # at first, the bytes of unknown age
        capacity = self._burst_bytes - newer
        for second in sorted(history, reverse=True):
            newer = min(newer + history[second], most)
            age_s = max(0.0, now - second)
            capacity = min(capacity, self._burst_bytes + age_s * self._floor_bytes_per_s - newer)
        return capacity

    def _read_history(self, now: float) -> Counter[int]:
        """Estimates the bytes of idempotency records added in each second, from a sample of them.

        Values, sessions and request ids are left out, so their age is unknown.
        """
        history: Counter[int] = Counter()
        now_ms = self._shard.state.stamp_ms  # the time since then may not count for the records
        for end_ms in self._shard.state.sessions.sampled_ends_ms(SAMPLE_RECORDS):
            age_s = max(0.0, RECORD_S - (end_ms - now_ms) / 1000)
            history[math.ceil(now - age_s)] += SAMPLE_RECORDS * REPEAT_RECORD_BYTES
        return history
